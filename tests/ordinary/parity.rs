//! What works over TCP works over `auto://`. Each case runs the same [programs] under one [condition](conditions), and must pass
//! over both, also with a concurrent server.
//!
//! A condition strikes when the connections are open. It first holds for a server, then for the client, and then for both.

mod conditions;
mod programs;
mod system;

use ucrpc::Server;

use self::{
    conditions::Condition,
    programs::{Mirror, Session},
};
use crate::{
    buffers::status_bytes,
    case::{CONCURRENT_SHM, CONCURRENT_TCP, Case, Over, Peer, SHM, TCP, cases, echo_server::EchoServer, parent_line},
};

const BOTH: &[Over] = &[TCP, SHM, CONCURRENT_TCP, CONCURRENT_SHM];

pub const CASES: &[Case] = cases![
    parity_without_descriptors: BOTH,
    parity_with_few_descriptors: BOTH,
    parity_with_few_mappings: BOTH,
    parity_under_a_memory_limit: BOTH,
    parity_under_a_cpu_quota: BOTH,
    parity_under_a_limit_on_files: BOTH,
    parity_without_fallocate: BOTH,
    parity_without_pages_for_shared_memory: BOTH,
    parity_without_any_call_for_shared_memory: BOTH,
    parity_during_forks: BOTH,
    parity_with_many_clients: BOTH,
    mirror: &[],
];

/// The second process: a server that imposes the condition which its parent names.
async fn mirror(over: &Over) {
    let server = (over.server)(Server::builder()).service(EchoServer::new(Mirror::default()));
    let server = server.listen(over.listen).start().unwrap();
    println!("{}", server.address());
    while let Some(name) = parent_line() {
        Condition::named(&name).impose();
        println!("imposed");
    }
}

/// A server in another process, and a connection to it.
struct Remote {
    process: Peer,
    session: Session,
}

impl Remote {
    async fn start(over: &Over) -> Self {
        let mut process = Peer::spawn(over, "mirror");
        let session = Session::open(process.read_line()).await;
        session.wait_for(over.transport).await;
        Self { process, session }
    }

    fn impose(&mut self, condition: Condition) {
        self.process.write_line(&format!("{condition:?}"));
        assert_eq!(self.process.read_line(), "imposed");
    }

    /// Runs the programs on the open connection, and on a new one if TCP can open one.
    async fn run(&self, condition: Condition, whose: &str) {
        println!("{condition:?} for {whose}");
        self.session.run_all().await;
        if condition.allows_connecting() {
            self.session.another().await.run_sizes().await;
        }
    }
}

async fn compare(over: &Over, condition: Condition) -> [Remote; 2] {
    let mut limited = Remote::start(over).await;
    let free = Remote::start(over).await;
    limited.impose(condition);
    limited.run(condition, "the server").await;
    condition.impose();
    free.run(condition, "the client").await;
    limited.run(condition, "both").await;
    for remote in [&limited, &free] {
        remote.session.assert_unbroken(over.transport);
    }
    [limited, free]
}

async fn parity_without_descriptors(over: &Over) {
    compare(over, Condition::NoDescriptors).await;
}

async fn parity_with_few_descriptors(over: &Over) {
    compare(over, Condition::FewDescriptors).await;
}

async fn parity_with_few_mappings(over: &Over) {
    compare(over, Condition::FewMappings).await;
}

/// Making a control group takes privileges. Its limit would end a process at about the peak that this case reads afterwards.
async fn parity_under_a_memory_limit(over: &Over) {
    const LIMIT: usize = 256 << 20;
    let [limited, _] = compare(over, Condition::AddressSpace).await;
    limited.session.run_crowd(24, 8 << 20, 1).await;
    for pid in [limited.process.pid(), std::process::id()] {
        let peak = status_bytes(pid, "VmHWM");
        assert!(peak < LIMIT, "{peak} bytes");
    }
}

async fn parity_under_a_cpu_quota(over: &Over) {
    let remote = Remote::start(over).await;
    let _quota = system::Throttle::start(remote.process.pid());
    Condition::OneCore.impose();
    remote.run(Condition::OneCore, "the client of a throttled server").await;
    remote.session.assert_unbroken(over.transport);
}

async fn parity_under_a_limit_on_files(over: &Over) {
    compare(over, Condition::ShortFiles).await;
}

async fn parity_without_fallocate(over: &Over) {
    compare(over, Condition::NoFallocate).await;
}

async fn parity_without_pages_for_shared_memory(over: &Over) {
    compare(over, Condition::NoSharedPages).await;
}

async fn parity_without_any_call_for_shared_memory(over: &Over) {
    compare(over, Condition::NoSharedMemory).await;
}

async fn parity_during_forks(over: &Over) {
    compare(over, Condition::Forks).await;
}

/// Ten times the 32 clients of a large host, within the usual `ulimit -n`.
async fn parity_with_many_clients(over: &Over) {
    let mut remote = Remote::start(over).await;
    remote.impose(Condition::UsualDescriptors);
    Condition::UsualDescriptors.impose();
    remote.session.run_crowd(320, 200_000, 320).await;
    remote.session.assert_unbroken(over.transport);
}
