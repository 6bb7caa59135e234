//! Channels to many servers. `tests/simulation` has the bars of their rule.

mod ages;
mod choice;
mod consul;
mod dns;
mod election;
mod etcd;
mod failover;
mod listeners;
mod lists;
mod long;
mod many;
mod outages;
mod outside;
mod partitions;
mod processes;
mod restarts;
mod services;
mod troubles;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use libtest_mimic::Trial;
use testkit::{
    child,
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, echo_server},
    relay::{Pass, Relay},
    wait::{CALL_TIMEOUT, eventually, holds},
};
use ucrpc::cluster::Endpoint;
use ucrpc::raw::client::{Call, RawCaller};
use ucrpc::{CallContext, Channel, ChannelBuilder, Code, Dispatcher, Server, Status};

use crate::bed::{BACKENDS, Bed, Case, RunsOver};

const TABLE: &[(&[&[Case]], RunsOver)] = &[
    (&[partitions::CASES, election::failovers::CASES, election::CASES], |at| at.name == "tcp"),
    (&[election::blocked::CASES, election::operation::CASES], |at| at.name == "tcp"),
    (&[choice::ON_UCX], |at| at.name == "auto-ucx"),
    (&[choice::CASES, lists::CASES, many::CASES, services::CASES, etcd::CASES, troubles::CASES], |at| at.name == "tcp"),
    (&[long::EVERY_HANDSHAKE], |at| ["tcp", "auto-shm"].contains(&at.name)),
    (&[failover::CASES, long::CASES], |at| at.name == "tcp"),
    (&[choice::EVERYWHERE, processes::EVERYWHERE], |_| true),
    (&[restarts::ROLLING], |at| ["tcp", "auto-shm"].contains(&at.name)),
    (&[restarts::PLAIN], |at| ["tcp", "unix"].contains(&at.name)),
    (&[restarts::ON_TCP], |at| at.name == "tcp"),
    (&[listeners::ON_PORTS], |at| ["tcp", "auto-shm", "auto-ucx"].contains(&at.name)),
    (&[listeners::BETWEEN, ages::WITH_SIDES], |at| ["tcp", "auto-shm"].contains(&at.name)),
    (&[listeners::ON_TCP, ages::ON_TCP], |at| at.name == "tcp"),
    (&[ages::CASES], |at| ["tcp", "auto-shm", "ucx-posix"].contains(&at.name)),
    (&[processes::BETWEEN], |at| at.name != "mem"),
    (&[processes::ON_SHARED_MEMORY], |at| at.name == "auto-shm"),
    (&[consul::CASES, dns::CASES, services::ISOLATED, outages::CASES], |at| at.name == "tcp"),
    (&[processes::CHILDREN, election::failovers::CHILDREN, listeners::CHILDREN], |_| false),
];

pub fn cases() -> impl Iterator<Item = &'static [Case]> {
    TABLE.iter().flat_map(|(cases, _)| *cases).copied()
}

/// Those that need etcd, other real servers, namespaces or half a minute run with `--ignored`.
pub fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    // The guests with RDMA are too slow for these cases.
    for (cases, runs_over) in TABLE.iter().filter(|_| !testkit::backends::in_guest()) {
        for backend in BACKENDS.iter().filter(|backend| runs_over(backend)) {
            trials.extend(cases.iter().copied().flatten().map(|(case, _)| {
                let trial = child::trial(format!("cluster/{}/{case}", backend.name), backend.environment);
                trial.with_ignored_flag(["etcd_", "real_", "slow_turns"].iter().any(|start| case.starts_with(start)))
            }));
        }
    }
    trials
}

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// How soon a channel follows a change of its list on a busy machine. On an idle one it takes less than a second.
const SOON: Duration = Duration::from_secs(4);

/// A service that answers with its name, as payload and as attachment. Tests change its mood while it runs.
#[derive(Default)]
struct Mood {
    name: String,
    runs: AtomicU64,
    hangs: AtomicBool,
    fails_with: AtomicI32,
    /// How long it works on a call. It works on one at a time.
    millis: AtomicU64,
    busy_until: Mutex<Option<Instant>>,
}

impl echo_server::Echo for Mood {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.runs.fetch_add(1, SeqCst);
        if self.hangs.load(SeqCst) {
            std::future::pending::<()>().await;
        }
        if let code @ 1.. = self.fails_with.load(SeqCst) {
            return Err(Code::from_wire(code).into());
        }
        let done = {
            let mut busy_until = self.busy_until.lock().unwrap();
            let start = (*busy_until).max(Some(Instant::now())).unwrap();
            *busy_until.insert(start + Duration::from_millis(self.millis.load(SeqCst)))
        };
        Dispatcher::current().unwrap().sleep_until(done + MS * request.sleep_ms).await;
        if context.protocol() != "grpc" {
            context.set_attachment(self.name.clone().into_bytes());
        }
        Ok(EchoResponse { payload: self.name.clone().into() })
    }
}

struct Replica {
    server: Server,
    mood: Arc<Mood>,
}

impl Replica {
    fn at(bed: &Bed, address: impl ucrpc::raw::IntoAddress, name: &str) -> Self {
        let mood = Arc::new(Mood { name: name.to_owned(), ..Mood::default() });
        let server = Server::builder().service(EchoServer::from_arc(mood.clone())).on(&bed.server).listen(address);
        Self { server: server.start().unwrap(), mood }
    }

    fn entry(&self, tag: &str) -> Endpoint {
        Endpoint::parse(&self.to_string(), tag).unwrap()
    }

    fn port(&self) -> u16 {
        self.server.address().host_port().unwrap().port
    }

    fn runs(&self) -> u64 {
        self.mood.runs.load(SeqCst)
    }
}

impl std::fmt::Display for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.server.address().fmt(f)
    }
}

/// Servers with the names a, b, c and so on.
fn replicas<const N: usize>(bed: &Bed) -> [Replica; N] {
    std::array::from_fn(|number| Replica::at(bed, bed.address(), &char::from(b'a' + number as u8).to_string()))
}

fn lazy(bed: &Bed, builder: ChannelBuilder) -> Channel {
    builder.on(&bed.client).timeout(CALL_TIMEOUT).connect_lazy().unwrap()
}

/// A channel whose calls can go to all of its servers.
fn open(bed: &Bed, builder: ChannelBuilder) -> Channel {
    let channel = lazy(bed, builder);
    eventually("all servers are open", || {
        channel.block_on(channel.connected()).unwrap();
        channel.health().chunk_by(|a, b| a.address == b.address).all(|lanes| lanes[0].is_open)
    });
    // The table follows a moment later, on this dispatcher.
    (0..2).for_each(|_| channel.block_on(bed.client.sleep_until(Instant::now() + 60 * MS)));
    channel
}

fn call<C: RawCaller>(caller: &C) -> Call<C, EchoRequest, EchoResponse> {
    slow_call(caller, 0)
}

fn slow_call<C: RawCaller>(caller: &C, sleep_ms: u32) -> Call<C, EchoRequest, EchoResponse> {
    EchoClient::new(caller.clone()).echo(EchoRequest { sleep_ms, ..EchoRequest::default() })
}

/// Who answers a call.
#[track_caller]
fn who<C: RawCaller>(call: Call<C, EchoRequest, EchoResponse>) -> String {
    String::from_utf8(call.blocking().unwrap().attachment().to_vec()).unwrap()
}

/// How often each server answers.
fn tally(answers: impl Iterator<Item = String>) -> BTreeMap<String, usize> {
    let mut tally = BTreeMap::new();
    answers.for_each(|name| *tally.entry(name).or_default() += 1);
    tally
}

/// Waits until the channel's servers are those with these names, while all calls succeed. Returns how long that took.
#[track_caller]
fn comes_to(channel: &Channel, names: &str) -> Duration {
    let start = Instant::now();
    eventually(&format!("the servers are {names}"), || {
        call(channel).blocking().unwrap();
        let mut found =
            call(&channel.all().keep_last_values()).blocking().map_or(Vec::new(), |all| all.attachment().to_vec());
        found.sort_unstable();
        found == names.as_bytes()
    });
    start.elapsed()
}

/// Waits until the channel has refused a list for this reason.
#[track_caller]
fn refuses(channel: &Channel, why: &str) {
    let error = || channel.resolve_error().map(|error| error.to_string());
    eventually(&format!("the error says {why:?}"), || holds(error().is_some_and(|error| error.contains(why)), error));
}

/// Passes each connection on to `target`. `see` gets all bytes before they go on.
fn proxy(target: String, see: fn(&str)) -> SocketAddr {
    let show = move |bytes: &[u8]| {
        see(&String::from_utf8_lossy(bytes));
        Pass::All
    };
    Relay::start(target, move |link| link.forward_through(show, show)).detach().parse().unwrap()
}
