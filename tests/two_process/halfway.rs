//! A peer dies while it writes into a process's shared-memory receive queue, which all its peers use. The others must
//! be able to connect again.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    time::Duration,
};

use libtest_mimic::Trial;

use crate::{
    Outcome,
    death::{BACKENDS, Backend, PATIENT},
    needs,
    process::{Env, Line, Peer, now_us, soon},
    table,
};

/// How long new connections may take. They have to wait until the process knows that the queue is blocked.
const BLOCKED: Duration = Duration::from_secs(2);

/// Where a UCX 1.13 with assertions, such as Debian's, aborts if a peer ends while it uses the tcp lanes.
const KNOWN_ASSERTIONS: [&str; 2] = ["tcp_ep.c:939", "uct_iface.h:884"];

/// Who the survivor is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Survivor {
    Client,
    Server,
}

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for backend in BACKENDS.iter().filter(|backend| ["ucx-posix", "ucx-sysv"].contains(&backend.name)) {
        for (survivor, victim) in [(Survivor::Client, "server"), (Survivor::Server, "client")] {
            for (company, others) in [("alone", false), ("among-others", true)] {
                let name = format!("kill/halfway-{victim}-{company}/{}", backend.name);
                trials.push(Trial::test(name, move || dies_halfway(backend, survivor, others)));
            }
        }
    }
    trials.push(Trial::test("kill/halfway-beside-tcp", beside_tcp));
    trials.push(Trial::test("kill/halfway-many-times", many_times));
    trials.push(Trial::test("kill/halfway-end-under-load/expected-failure-ucx-may-abort-the-peer", ends_under_load));
    trials.extend(needs::without_assertions("kill/halfway-end-is-noticed", end_is_noticed));
    trials.push(Trial::test("kill/looks-halfway", looks_like_it));
    trials
}

/// The survivor and another process: one of them listens.
struct Pair<'a> {
    backend: &'a Backend,
    survivor: Survivor,
    address: String,
}

impl Pair<'_> {
    /// The ids of their connection, at the survivor and at the other process.
    fn connect(&self, here: &mut Peer, there: &mut Peer) -> (String, String) {
        self.connect_in("idle", here, there)
    }

    fn connect_in(&self, mode: &str, here: &mut Peer, there: &mut Peer) -> (String, String) {
        let ask = format!("{} mode={mode} {PATIENT}", self.address);
        let id = |line: &Line| {
            assert!(line.get("transport").starts_with(self.backend.lane), "{line:?}");
            line.get("id").to_owned()
        };
        if self.survivor == Survivor::Client {
            (id(&here.connect(&ask)), id(&there.expect("accepted")))
        } else {
            let there = id(&there.connect(&ask));
            (id(&here.expect("accepted")), there)
        }
    }
}

fn dies_halfway(backend: &Backend, survivor: Survivor, others: bool) -> Outcome {
    let listens = format!("ucx://127.0.0.1:0 mode=idle {PATIENT}");
    let mut here = Peer::start("survivor", backend.env);
    let own = if survivor == Survivor::Server { here.listen(&listens) } else { String::new() };
    let start = |name| {
        // Otherwise UCX would print a long report about the signal.
        let env: Vec<_> = backend.env.iter().copied().chain([("UCX_HANDLE_ERRORS", "none")]).collect();
        let mut peer = Peer::start(name, &env);
        let address = if survivor == Survivor::Client { peer.listen(&listens) } else { own.clone() };
        (peer, Pair { backend, survivor, address })
    };
    let (mut bystander, bystanders) = start("bystander");
    let (mut victim, victims) = start("victim");
    let before = others.then(|| bystanders.connect(&mut here, &mut bystander));
    let (id, at_victim) = victims.connect(&mut here, &mut victim);

    let since = now_us();
    victim.say(&format!("perish {at_victim}"));
    let ended = here.expect_of("ended", &id);
    table::check("dies while it writes, idle", backend.name, since, &ended);
    assert_eq!(ended.get("kind"), "Reset", "{ended:?}");

    // New clients can connect even before the process knows that the queue is blocked.
    let (again, there) = bystanders.connect(&mut here, &mut bystander);
    let took = Duration::from_micros(now_us() - ended.number("at"));
    assert!(took < BLOCKED, "new connections came to nothing for {took:?}");
    for (peer, id) in [(&mut here, &again), (&mut bystander, &there)] {
        peer.say(&format!("bodies {id} count=20 size=100000"));
        assert_eq!(peer.expect_of("sent", id).get("ok"), "20");
    }
    assert_eq!(here.stat("ucx_blocked_workers"), 1, "the worker was given up for another reason, or not at all");

    if let Some((here_id, there_id)) = before {
        // Nothing arrives on the bystander's connection.
        let lost = here.expect_of("ended", &here_id);
        table::check("another died while it wrote, idle", backend.name, since, &lost);
        assert_eq!(bystander.expect_of("ended", &there_id).get("pending"), "");
    }
    here.say(&format!("abort {again}"));
    for (peer, id) in [(&mut here, &again), (&mut bystander, &there)] {
        assert_eq!(peer.expect_of("ended", id).get("pending"), "");
        peer.check_balance();
    }
    here.quit();
    bystander.quit();
    Ok(())
}

const BOTH: &Backend =
    &Backend { name: "ucx-posix,tcp", env: &[("UCX_TLS", "posix,tcp")], scheme: "ucx", lane: "ucx (posix" };
const TCP: &Backend = &Backend { name: "ucx-tcp", env: &[("UCX_TLS", "tcp")], scheme: "ucx", lane: "ucx (tcp" };
const CM: &Backend = &Backend { lane: "ucx (cm+tcp", ..*TCP };

/// A listener that receives over shared memory and tcp, and another process that uses tcp.
struct Mixed {
    here: Peer,
    address: String,
    other: Peer,
    /// Chooses the UCX of all processes. It is empty for the installed one.
    library: Env<'static>,
}

impl Mixed {
    fn new(library: Env<'static>) -> Self {
        let mut here = Peer::start("survivor", &[BOTH.env, library].concat());
        let address = here.listen(&format!("ucx://127.0.0.1:0 mode=idle {PATIENT}"));
        Self { here, address, other: Peer::start("over tcp", &[TCP.env, library].concat()), library }
    }

    /// The ids of a connection over tcp, at both ends.
    fn connect(&mut self, backend: &Backend, address: &str) -> (String, String) {
        let pair = Pair { backend, survivor: Survivor::Server, address: address.to_owned() };
        pair.connect(&mut self.here, &mut self.other)
    }

    /// Another process, and a connection over tcp to it, with frames of all sizes on the way in both directions.
    fn load(&mut self) -> (Peer, String, String) {
        let address = self.here.listen(&format!("ucx://127.0.0.1:0 mode=load {PATIENT}"));
        let pair = Pair { backend: TCP, survivor: Survivor::Server, address };
        let mut loaded = Peer::start("loaded", &[TCP.env, self.library].concat());
        let (here, there) = pair.connect_in("load", &mut self.here, &mut loaded);
        loaded.ask(&format!("loaded {there}"), "loaded");
        (loaded, here, there)
    }

    /// A process blocks the receive queue, so that the worker is retired, for the `nth` time.
    fn block(&mut self, nth: u64) {
        let mut victim = Peer::start("victim", &[BOTH.env, self.library, &[("UCX_HANDLE_ERRORS", "none")]].concat());
        let pair = Pair { backend: BOTH, survivor: Survivor::Server, address: self.address.clone() };
        let (id, at_victim) = pair.connect(&mut self.here, &mut victim);
        victim.say(&format!("perish {at_victim}"));
        self.here.expect_of("ended", &id);
        soon().blocking("the worker is given up", || self.here.stat("ucx_blocked_workers") >= nth);
    }

    /// Bodies still travel in both directions.
    fn use_it(&mut self, (id, there): &(String, String)) {
        for (peer, id) in [(&mut self.here, id), (&mut self.other, there)] {
            peer.say(&format!("bodies {id} count=20 size=100000"));
            assert_eq!(peer.expect_of("sent", id).get("ok"), "20");
        }
    }

    /// The listener's worker is retired under load, and its process must exit with success. Returns the peer under load.
    fn quit_under_load(mut self) -> (Peer, String) {
        let (loaded, _, there) = self.load();
        self.block(1);
        std::thread::sleep(Duration::from_millis(300));
        self.here.quit();
        (loaded, there)
    }

    /// Ends the remaining connections, all of which must still work.
    fn finish(mut self, ids: &[(String, String)]) {
        assert!(!self.here.has_said("ended"), "a connection over tcp has ended: {}", self.here.log());
        for (id, _) in ids {
            self.here.say(&format!("abort {id}"));
            self.here.expect_of("ended", id);
        }
        self.here.check_balance();
        self.here.quit();
    }
}

/// The blocked worker's connections over other transports continue, and its listeners of UCX's connection manager
/// accept clients again.
fn beside_tcp() -> Outcome {
    let mut mixed = Mixed::new(&[]);
    let cm = mixed.here.listen(&format!("ucx+cm://127.0.0.1:0 mode=idle {PATIENT}"));
    let address = mixed.address.clone();
    let before = mixed.connect(TCP, &address);
    mixed.block(1);
    let knocked = mixed.connect(CM, &cm);
    mixed.use_it(&knocked);
    // After this time, connections over shared memory have ended.
    for _ in 0..4 {
        mixed.use_it(&before);
        std::thread::sleep(Duration::from_millis(800));
    }
    mixed.finish(&[before, knocked]);
    Ok(())
}

/// Sends that wait for a dead peer look like a blocked queue. Connections that are only idle must not end because of
/// that.
fn looks_like_it() -> Outcome {
    const POSIX: &Backend =
        &Backend { name: "ucx-posix", env: &[("UCX_TLS", "posix")], scheme: "ucx", lane: "ucx (posix" };
    let mut here = Peer::start("survivor", POSIX.env);
    let mut silent = Peer::start("silent", POSIX.env);
    let address = silent.listen(&format!("ucx://127.0.0.1:0 mode=idle keepalive=off {PATIENT}"));
    let pair = Pair { backend: POSIX, survivor: Survivor::Client, address: format!("{address} keepalive=off") };
    let (id, there) = pair.connect(&mut here, &mut silent);
    let mut victim = Peer::start("victim", POSIX.env);
    let address = victim.listen(&format!("ucx://127.0.0.1:0 mode=idle {PATIENT}"));
    let pair = Pair { backend: POSIX, survivor: Survivor::Client, address };
    let (victims, _) = pair.connect(&mut here, &mut victim);
    // The peer does not read, so its queue fills up. It does not write either, so it cannot block ours.
    victim.stop();
    here.say(&format!("bodies {victims} count=1000 size=4000"));
    testkit::wait::eventually("a send waits", || here.stat("ucx_inflight") > 0);
    std::thread::sleep(Duration::from_millis(300));
    victim.kill();
    here.expect_of("ended", &victims);
    assert_ne!(here.expect_of("sent", &victims).get("ok"), "1000");
    // This is longer than a silent connection may take to answer.
    std::thread::sleep(Duration::from_secs(4));
    assert!(!here.has_said("ended"), "a healthy connection was ended: {}", here.log());
    for (peer, id) in [(&mut here, &id), (&mut silent, &there)] {
        peer.say(&format!("bodies {id} count=20 size=100000"));
        assert_eq!(peer.expect_of("sent", id).get("ok"), "20");
    }
    // Otherwise the waiting sends would prove nothing.
    assert_eq!(here.stat("ucx_blocked_workers"), 1);
    here.say(&format!("abort {id}"));
    here.expect_of("ended", &id);
    here.check_balance();
    here.quit();
    silent.check_balance();
    silent.quit();
    Ok(())
}

/// A process whose worker was retired can end in an orderly way, even with large bodies on the way over tcp.
///
/// Its peer should notice that as in [`end_is_noticed`]. The expected failure is that the installed UCX aborts the peer at one of
/// the [`KNOWN_ASSERTIONS`], which it does only in some runs. Any other end of the peer fails the test.
fn ends_under_load() -> Outcome {
    let (mut loaded, there) = Mixed::new(&[]).quit_under_load();
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| notices_the_end(&mut loaded, &there))) else { return Ok(()) };

    let Some(log) = loaded.log_of_abort() else { resume_unwind(panic) };
    let is_known = |line: &&str| line.contains("Assertion") && KNOWN_ASSERTIONS.iter().any(|at| line.contains(at));
    let assertion =
        log.lines().find(is_known).ok_or_else(|| format!("the peer has aborted for a new reason:\n{log}"))?;
    println!("expected failure: {assertion}");
    Ok(())
}

/// The peer of that process ends all its pending operations.
fn end_is_noticed(version: &str) -> Outcome {
    let (mut loaded, there) = Mixed::new(vec![needs::wheel(version)].leak()).quit_under_load();
    notices_the_end(&mut loaded, &there);
    Ok(())
}

fn notices_the_end(loaded: &mut Peer, id: &str) {
    let ended = loaded.expect_of("ended", id);
    assert_eq!(ended.get("pending"), "");
    assert!(ended.number("rendezvous") > 0, "no rendezvous: {ended:?}");
    loaded.check_balance();
    loaded.quit_excusing(None);
}

/// The number of retired workers is limited. If there are too many, one of them ends, with all its connections.
fn many_times() -> Outcome {
    const KEPT: usize = 8;
    let mut mixed = Mixed::new(&[]);
    let address = mixed.address.clone();
    let mut connections = Vec::new();
    let (_loaded, first, _) = mixed.load();
    mixed.block(1);
    for nth in 2..=KEPT + 1 {
        connections.push(mixed.connect(TCP, &address));
        mixed.block(nth as u64);
    }
    let ended = mixed.here.expect_of("ended", &first);
    assert_eq!((ended.get("kind"), ended.get("pending")), ("Reset", ""), "{ended:?}");
    assert!(ended.number("rendezvous") > 0, "no rendezvous: {ended:?}");
    for connection in &connections {
        mixed.use_it(connection);
    }
    mixed.finish(&connections);
    Ok(())
}
