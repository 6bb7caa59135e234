//! A server in another process that `auto://` takes for another host, its clients, and limits on locked memory.

use std::{ops::Deref, sync::Mutex, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use ucrpc::{
    Bytes, CallContext, Channel, ConnectionInfo, Dispatcher, DispatcherConfig, Dispatchers, Server, Status, Streaming,
    Transport, WaitPolicy,
    transport::{ConnectionConfig, ListenConfig, Placement},
};

use crate::case::{
    EchoRequest, EchoResponse, Over, Peer,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
    parent_line,
};

pub const MIB: usize = 1 << 20;

/// An emulated guest on a busy host is very slow.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A field of a process's status.
pub fn status(process: u32, name: &str) -> String {
    let text = std::fs::read_to_string(format!("/proc/{process}/status")).expect("procfs");
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()).expect("the field").to_owned()
}

/// Sets the limit of this process, MiB. UCX must not have started yet.
pub fn limit_locked_memory(mib: Option<u64>) {
    let Some(mib) = mib else { return };
    let capabilities = u64::from_str_radix(&status(std::process::id(), "CapEff:"), 16).expect("a mask");
    assert_eq!(capabilities >> 14 & 1, 0, "CAP_IPC_LOCK lifts the limit: use setpriv --bounding-set=-ipc_lock");
    let limit = Rlimit { current: Some(mib << 20), ..getrlimit(Resource::Memlock) };
    setrlimit(Resource::Memlock, limit).expect("the hard limit allows it");
}

/// The bytes that this process has pinned.
pub fn pinned() -> usize {
    pinned_by(std::process::id())
}

fn pinned_by(process: u32) -> usize {
    status(process, "VmPin:").parse::<usize>().expect("KiB") << 10
}

/// How many messages the guest's devices have sent. RDMA reads do not count.
pub fn device_sends() -> u64 {
    let devices = std::fs::read_dir("/sys/class/infiniband").expect("rdma devices").flatten();
    let counters = devices.map(|device| std::fs::read_to_string(device.path().join("ports/1/hw_counters/rdma_sends")));
    counters.map(|text| text.expect("a counter of Soft-RoCE").trim().parse::<u64>().expect("a number")).sum()
}

/// Bytes in which a misplaced fragment shows: their period is a prime.
pub fn pattern(len: usize, seed: u64) -> Bytes {
    let mut period = [0; 4099];
    fastrand::Rng::with_seed(seed).fill(&mut period);
    Bytes::from(period.repeat(len.div_ceil(period.len()))).slice(..len)
}

/// Without shared memory, `auto://` treats the peer as another host.
pub fn config() -> DispatcherConfig {
    DispatcherConfig::default().shared_memory(false).wait(WaitPolicy::Event)
}

pub fn far() -> Dispatcher {
    Dispatcher::spawn(config()).expect("a dispatcher")
}

pub fn patient() -> ConnectionConfig {
    let mut config = ConnectionConfig::default();
    (config.connect_timeout, config.prove_timeout) = (PATIENCE, PATIENCE / 2);
    (config.keepalive, config.frame_timeout) = (None, PATIENCE);
    config
}

pub async fn connect(address: &str, on: &Dispatcher) -> Channel {
    let channel = Channel::builder(address).on(on).transport(patient()).timeout(PATIENCE).connect().await;
    let channel = channel.expect("a connection");
    channel.connected().await.expect("a connection");
    channel
}

/// A request that tells the [`Store`] what to do with its attachment.
pub fn ask(command: &'static str) -> EchoRequest {
    EchoRequest { payload: command.into(), ..EchoRequest::default() }
}

/// Sends attachments back, unless the payload is `keep`, `return` or `drop`.
#[derive(Default)]
pub struct Store {
    kept: Mutex<Vec<Bytes>>,
    next: Option<EchoClient>,
}

impl Store {
    pub fn forwarding_to(next: &EchoClient) -> Self {
        Self { next: Some(next.clone()), ..Self::default() }
    }
}

impl Echo for Store {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let attachment = context.take_attachment();
        match (&self.next, &request.payload[..]) {
            (Some(next), _) => {
                context.set_attachment(next.echo(ask("")).attachment(attachment).await?.attachment().clone())
            }
            (None, b"keep") => self.kept.lock().expect("no panic").push(attachment),
            (None, b"return") => context.set_attachment(self.kept.lock().expect("no panic").pop().expect("a body")),
            (None, b"drop") => {}
            (None, _) => context.set_attachment(attachment),
        }
        Ok(EchoResponse { payload: request.payload })
    }

    async fn chat(&self, _: &mut CallContext, _: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        unreachable!("no case opens a stream")
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        unreachable!("no case opens a stream")
    }

    async fn join(&self, _: &mut CallContext, _: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        unreachable!("no case opens a stream")
    }
}

/// The process of a [`Far`]. It reads its limit and the number of its dispatchers, and prints its address.
pub async fn server(over: &'static Over) {
    limit_locked_memory(parent_line().expect("a limit").parse().ok());
    let count = parent_line().expect("a number").parse().expect("a number");
    let on = Dispatchers::spawn(count, &config(), Placement::default()).expect("dispatchers");
    let mut listen = ListenConfig::default();
    listen.connection = patient();
    let server = Server::builder().service(EchoServer::new(Store::default())).on(on).transport(listen);
    let server = server.listen(over.listen).start().expect("a server");
    println!("{}", server.address());
    tokio::task::spawn_blocking(parent_line).await.expect("no panic");
}

/// A server in another process. Dropping it kills the process.
pub struct Far {
    process: Peer,
    address: String,
}

impl Far {
    /// Without a limit, MiB, the server has that of this process.
    pub fn start(over: &Over, limit: Option<u64>, dispatchers: usize) -> Self {
        let mut process = Peer::start(over.name, "server");
        process.write_line(&limit.map_or_else(String::new, |mib| mib.to_string()));
        process.write_line(&dispatchers.to_string());
        Self { address: process.read_line(), process }
    }

    pub fn pinned(&self) -> usize {
        pinned_by(self.process.pid())
    }

    pub async fn connect(&self, on: &Dispatcher) -> Client {
        let channel = connect(&self.address, on).await;
        let info = channel.connection_infos().pop().expect("a connection");
        Client { stub: EchoClient::new(channel.clone()), channel, info }
    }

    pub async fn connect_over_ucx(&self, on: &Dispatcher) -> Client {
        let client = self.connect(on).await;
        assert_eq!(client.fallback_reason(), None);
        client
    }
}

pub struct Client {
    stub: EchoClient,
    channel: Channel,
    /// The first connection.
    info: ConnectionInfo,
}

impl Client {
    /// Why the connection does not use UCX. `None` if it does.
    pub fn fallback_reason(&self) -> Option<String> {
        let reason = || self.info.fallback_reason.as_ref().map_or_else(String::new, ToString::to_string);
        (!matches!(self.info.transport, Transport::Ucx(_))).then(reason)
    }

    pub async fn echo_intact(&self, sent: &Bytes) {
        let response = self.echo(ask("")).attachment(sent.clone()).await;
        let response = response.unwrap_or_else(|status| panic!("{} bytes: {status}", sent.len()));
        assert!(response.attachment() == sent, "{} bytes have changed", sent.len());
    }

    /// Checks that the first connection is still open, so that no retry has hidden its end.
    pub fn assert_one_connection(&self) {
        let open: Vec<_> = self.channel.connection_infos().into_iter().map(|info| info.local).collect();
        assert_eq!(open, std::slice::from_ref(&self.info.local));
    }
}

impl Deref for Client {
    type Target = EchoClient;

    fn deref(&self) -> &EchoClient {
        &self.stub
    }
}
