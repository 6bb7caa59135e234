//! All attacks at the same time on one server. Its honest clients must not lose a call.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::{
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::channel,
    },
    time::{Duration, Instant},
};

use libtest_mimic::Trial;
use testkit::{
    echo::{EchoClient, EchoRequest},
    raw::{CLOSES, Raw},
};
use ucrpc::{
    Channel, Code,
    raw::{
        __private::wire::{RequestMeta, RpcMeta},
        codec::CompressType,
        wire::{Limits, MessageBuf},
    },
    transport::{Dispatcher, DispatcherConfig, spawn_local},
};

use super::{frames, hellos, mutations};
use crate::{
    Outcome,
    negotiation::NO_UCX,
    process::{Env, Peer},
};

/// How long the attack takes, and how long the quiet time before it.
const WHILE: Duration = Duration::from_secs(4);
/// 99 of 100 honest calls must take less than this, even on a busy machine.
const BOUND: Duration = Duration::from_secs(2);
/// How much memory the server may use for unfinished frames, KiB: half of its quota, and a little for everything else.
const HELD: u64 = 600 << 10;
/// How many clients connect during the attack.
const NEWCOMERS: u64 = 200;
const ENV: Env<'static> = &[NO_UCX];
/// A busy machine may not run a process for longer than the keepalive's deadline.
const PATIENT: &str = "keepalive=off";

pub(super) fn trials() -> Vec<Trial> {
    vec![Trial::test("hostile/together", together)]
}

/// The server's port, whether the attack is over, and how often something was done to the server.
struct Target {
    port: String,
    over: AtomicBool,
    done: AtomicU64,
}

impl Target {
    /// Repeats an attack until the time is over.
    fn attack(&self, mut attack: impl FnMut()) {
        while !self.over.load(Ordering::Acquire) {
            attack();
            self.done.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Opens many connections that send `begin`, and another byte now and then.
    fn drip(&self, connections: usize, begin: &[u8]) {
        let mut all: Vec<_> = (0..connections).map(|_| Raw::connect(&self.port)).collect();
        all.iter_mut().for_each(|raw| raw.write(begin));
        for _ in 0..10 {
            all.iter_mut().for_each(|raw| raw.write(b"x"));
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

type Attack = fn(&Target);

const ATTACKS: &[(&str, Attack)] = &[
    ("changed hellos", |target| {
        let (mut random, corpus) = (fastrand::Rng::with_seed(1), mutations::corpus());
        target.attack(|| {
            mutations::talk(&target.port, &mut random, &corpus, false);
        });
    }),
    ("garbage", |target| {
        let mut beginnings = hellos::bad_beginnings().into_iter().cycle();
        target.attack(|| {
            let (what, bytes) = beginnings.next().expect("without end");
            let mut raw = Raw::connect(&target.port);
            raw.write(&bytes);
            raw.finish();
            raw.expect_closed(what);
        });
    }),
    ("broken frames", |target| {
        let mut attacks = frames::ATTACKS.iter().cycle();
        target.attack(|| {
            let (what, _, attack) = attacks.next().expect("without end");
            let mut raw = Raw::open(&target.port);
            attack(&mut raw);
            raw.finish();
            raw.expect_closed(what);
        });
    }),
    ("unfinished frames", |target| target.attack(|| target.drip(48, &call(b"", CompressType::None, 8 << 20)))),
    ("slow lorises", |target| target.attack(|| target.drip(100, b"UCR"))),
    ("bombs", |target| {
        let zeros = MessageBuf::copy_from_slice(&vec![0; 256 << 10], 0);
        let bomb = CompressType::Gzip.compress(zeros, 0).expect("zeros");
        let bombs = call(&bomb.freeze(), CompressType::Gzip, 0).repeat(4);
        target.attack(|| {
            let mut stream = TcpStream::connect(&target.port).expect("the server listens");
            stream.set_read_timeout(Some(CLOSES)).expect("a timeout");
            stream.write_all(&bombs).expect("the server reads");
            stream.read_exact(&mut [0; 4]).expect("the server answers");
        });
    }),
    ("deadlines", |target| {
        let on = Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher");
        let channel = Channel::builder(format!("tcp://{}", target.port)).on(&on).connect_lazy().expect("an address");
        target.attack(|| time_out(&on, &EchoClient::new(channel.clone())));
        drop(channel);
        on.shutdown();
    }),
];

/// A frame in brpc's format, without its attachment.
fn call(message: &[u8], how: CompressType, attachment: usize) -> Vec<u8> {
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: "Echo", ..RequestMeta::default() };
    let compress_type = how.to_wire();
    let meta = RpcMeta { request: Some(request), correlation_id: 1, compress_type, ..RpcMeta::default() };
    let head = MessageBuf::copy_from_slice(message, 200).into_head(&meta, attachment, &Limits::DEFAULT);
    head.expect("within the limits").bytes.to_vec()
}

/// Makes a thousand calls that time out before their handlers end.
fn time_out(on: &Dispatcher, client: &EchoClient) {
    let (tell, ended) = channel();
    let client = client.clone();
    on.spawn_task(move || async move {
        for n in 0..1000 {
            let call = client.echo(EchoRequest { sleep_ms: 60_000, ..EchoRequest::default() });
            let (call, tell) = (call.timeout(Duration::from_millis(50 + n % 50)).into_future(), tell.clone());
            spawn_local(async move { drop(tell.send(call.await.map_err(|status| status.code()))) })
                .expect("a dispatcher");
        }
    });
    for result in ended {
        // The server refuses those that wait for half of their time until their handlers start.
        std::assert_matches!(result, Err(Code::ERPCTIMEDOUT | Code::ELIMIT));
    }
}

/// Makes honest calls all the time. Returns the 99th percentile of their latency.
fn served(address: &str, during: impl FnOnce()) -> Duration {
    let mut clients = Peer::start("clients", ENV);
    clients.say(&format!("storm {address} size=100 {PATIENT}"));
    clients.expect("calls-well");
    during();
    let done = clients.ask("calm", "calm");
    println!(
        "{} good calls, half within {} µs, 99 of 100 within {} µs",
        done.get("well"),
        done.get("p50"),
        done.get("p99")
    );
    assert_eq!((done.get("failed"), done.get("strange")), ("0", ""), "good clients lost calls: {done:?}");
    clients.check_balance();
    clients.quit();
    Duration::from_micros(done.number("p99"))
}

/// Lets all attackers attack the server at `port`, and newcomers connect to `address`.
fn attack_together(port: &str, address: &str) {
    let mut newcomers = Peer::start("newcomers", ENV);
    let target = |_| Target { port: port.to_owned(), over: false.into(), done: 0.into() };
    let targets: Vec<Target> = ATTACKS.iter().map(target).collect();
    std::thread::scope(|scope| {
        for (target, (_, attack)) in targets.iter().zip(ATTACKS) {
            scope.spawn(|| {
                // The attackers have a low priority, because only their effect on the server counts.
                rustix::process::nice(19).expect("nice");
                attack(target);
            });
        }
        let start = Instant::now();
        newcomers.say(&format!("crowd {address} count={NEWCOMERS}"));
        println!("{NEWCOMERS} newcomers were served within {} ms", newcomers.expect("crowd").get("ms"));
        std::thread::sleep(WHILE.saturating_sub(start.elapsed()));
        for (target, (name, _)) in targets.iter().zip(ATTACKS) {
            println!("{name}: {}", target.done.load(Ordering::Acquire));
            target.over.store(true, Ordering::Release);
        }
    });
    newcomers.quit();
}

fn together() -> Outcome {
    let mut server = Peer::start("server", ENV);
    let mut other = Peer::start("another server", ENV);
    let [address, other_address] = [&mut server, &mut other]
        .map(|server| server.ask(&format!("serve auto://127.0.0.1:0 {PATIENT}"), "serving").get("addr").to_owned());
    let port = |address: &str| address.split_once("://").expect("an address").1.to_owned();
    let quiet = served(&address, || std::thread::sleep(WHILE));
    // The attackers take processor time wherever they attack.
    let busy = served(&address, || attack_together(&port(&other_address), &address));
    let before = server.stat("peak_kb");
    let attacked = served(&address, || attack_together(&port(&address), &address));
    let grown = server.stat("peak_kb").saturating_sub(before);
    println!(
        "99th percentile: {quiet:?}, with an attack on another server {busy:?}, attacked {attacked:?}; the server grew \
         by {grown} KiB"
    );
    assert!(attacked < BOUND, "good clients wait {attacked:?}");
    assert!(grown < HELD, "the server grew by {grown} KiB");
    for mut server in [server, other] {
        server.ask("unserve", "unserved");
        server.check_balance_within(20_000);
        server.quit();
    }
    Ok(())
}
