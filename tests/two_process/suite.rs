//! Checks promises of the contract and of the RPC suite between two processes, or two machines, which share nothing but
//! the connection.
//!
//! On this machine, they use TCP, shared memory, and UCX over tcp and its own shared memory. In a guest of `cargo xtask
//! rdma-vm` they use verbs, between two guests if there are two.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use libtest_mimic::Trial;

use crate::{
    Outcome, needs,
    negotiation::NO_UCX,
    process::{Env, Line, Peer, SHARED_MEMORY, SOON, soon},
};

/// The transport of a connection, and the places of its two ends.
#[derive(Clone)]
pub(crate) struct Path {
    pub(crate) name: &'static str,
    /// The server's address, without its port, or `unix://` or `shm://`.
    pub(crate) listen: String,
    pub(crate) server: Vec<(&'static str, &'static str)>,
    pub(crate) client: Vec<(&'static str, &'static str)>,
    /// What both ends must report as their transport.
    pub(crate) over: &'static str,
    /// Options for every address, such as deadlines.
    pub(crate) options: &'static str,
    /// How soon a client must notice that its server was killed.
    pub(crate) noticed: Duration,
    pub(crate) start_server: fn(Env<'_>) -> Peer,
}

/// Both ends on this host.
pub(crate) fn here(name: &'static str, scheme: &str, settings: Env<'static>, over: &'static str) -> Path {
    Path {
        name,
        listen: if ["unix", "shm"].contains(&scheme) {
            format!("{scheme}://")
        } else {
            format!("{scheme}://127.0.0.1")
        },
        server: settings.to_vec(),
        client: settings.to_vec(),
        over,
        options: "",
        noticed: Duration::from_secs(5),
        start_server: |env| Peer::start("server", env),
    }
}

pub(crate) fn trials() -> Vec<Trial> {
    let paths = [
        here("tcp", "auto", &[NO_UCX], "tcp"),
        here("shm", "auto", &[NO_UCX, (SHARED_MEMORY, "1")], "shared memory"),
        here("ucx-tcp", "ucx", &[("UCX_TLS", "tcp")], "tcp/"),
        here("ucx-posix", "ucx", &[("UCX_TLS", "posix")], "posix"),
        here("ucx-all", "ucx", &[], "ucx"),
    ];
    let mut trials: Vec<_> = paths.iter().flat_map(|path| trials_over("suite", path)).collect();
    // UCX's limit for headers is then about what it is over verbs at Ethernet's default MTU.
    let small = here("ucx-posix", "ucx", &[("UCX_TLS", "posix"), ("UCX_POSIX_SEG_SIZE", "960")], "posix");
    trials.push(Trial::test("suite/heads/small-segments", move || heads(&small)));
    let name = "suite/ended-calls/ucx-tcp";
    trials.retain(|trial| trial.name() != name);
    trials.extend(needs::without_assertions(name, |version| {
        ended_calls(&here("ucx-tcp", "ucx", vec![("UCX_TLS", "tcp"), needs::wheel(version)].leak(), "tcp/"))
    }));
    trials
}

/// The tests over one path. Their names begin with `room`.
pub(crate) fn trials_over(room: &str, path: &Path) -> Vec<Trial> {
    type Run = fn(&Path) -> Outcome;
    const ALL: &[(&str, Run)] =
        &[("sizes", sizes), ("delivery", delivery), ("calls", calls), ("ended-calls", ended_calls)];
    let trial = |(name, run): &(&str, Run)| {
        let (run, path) = (*run, path.clone());
        Trial::test(format!("{room}/{name}/{}", path.name), move || run(&path))
    };
    ALL.iter().map(trial).collect()
}

impl Path {
    fn check(&self, line: &Line) {
        assert!(line.get("transport").contains(self.over), "not over {}: {line:?}", self.over);
    }

    fn server(&self) -> Peer {
        (self.start_server)(&self.server)
    }

    fn client(&self) -> Peer {
        Peer::start("client", &self.client)
    }

    /// An address that is free.
    fn address(&self) -> String {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        if self.listen.ends_with("://127.0.0.1") {
            return format!("{}:{}", self.listen, testkit::ports::free_port());
        }
        if !self.listen.ends_with("://") {
            return format!("{}:0", self.listen);
        }
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        format!("{}/tmp/ucrpc-suite-{}-{number}.sock", self.listen, std::process::id())
    }

    fn listen(&self, server: &mut Peer, mode: &str) -> String {
        server.listen(&format!("{} mode={mode} {}", self.address(), self.options))
    }

    /// Connects, and returns the ids of the connection at both ends.
    fn connect(&self, client: &mut Peer, server: &mut Peer, address: &str, mode: &str) -> (String, String) {
        let opened = client.connect(&format!("{address} mode={mode} {}", self.options));
        let accepted = server.expect("accepted");
        self.check(&opened);
        self.check(&accepted);
        (opened.get("id").to_owned(), accepted.get("id").to_owned())
    }
}

/// Checks that neither process has anything left, and that both end successfully.
fn rest(mut client: Peer, mut server: Peer) {
    client.check_balance_within(20_000);
    server.check_balance_within(20_000);
    client.quit();
    server.quit();
}

/// Checks that both ends report the client's close, and that no task that used the connection has panicked.
fn closed(client: &mut Peer, id: &str, server: &mut Peer, other: &str) {
    for (ended, kind) in [(client.expect_of("ended", id), "Closed"), (server.expect_of("ended", other), "PeerClosed")] {
        assert_eq!((ended.get("kind"), ended.get("pending")), (kind, ""), "{ended:?}");
    }
}

/// Heads and bodies around all thresholds of the transport come back unchanged.
fn sizes(path: &Path) -> Outcome {
    come_back(path, "sizes")
}

/// Heads come back unchanged if they are too long for the header of an active message, as they are with small packets.
pub(crate) fn heads(path: &Path) -> Outcome {
    come_back(path, "heads")
}

fn come_back(path: &Path, mode: &str) -> Outcome {
    let (mut server, mut client) = (path.server(), path.client());
    let address = path.listen(&mut server, "echo");
    let (id, other) = path.connect(&mut client, &mut server, &address, mode);
    let checked = client.expect_of("checked", &id);
    println!("{}: {} frames came back whole in {} ms", path.name, checked.get("count"), checked.get("ms"));
    client.say(&format!("close {id}"));
    closed(&mut client, &id, &mut server, &other);
    rest(client, server);
    Ok(())
}

/// Four senders fill the queue of a connection before its reader begins, and close it. Everything arrives, and the
/// frames of each sender are in order.
fn delivery(path: &Path) -> Outcome {
    let (mut server, mut client) = (path.server(), path.client());
    let address = path.listen(&mut server, "collect window_bytes=2097152");
    let (id, other) = path.connect(&mut client, &mut server, &address, "deliver queue_bytes=1048576");
    client.expect_of("full", &id);
    server.say("read");
    let sent = client.expect_of("delivered", &id);
    client.say(&format!("close {id}"));
    let collected = server.expect_of("collected", &other);
    println!(
        "{}: sent {} frames, {} times there was no room; {} arrived",
        path.name,
        sent.get("count"),
        sent.get("full"),
        collected.get("count")
    );
    assert_eq!(collected.get("count"), sent.get("count"));
    closed(&mut client, &id, &mut server, &other);
    rest(client, server);
    Ok(())
}

fn serve(path: &Path, server: &mut Peer, at: &str) -> String {
    server.ask(&format!("serve {at} {}", path.options), "serving").get("addr").to_owned()
}

/// Runs the RPC suite's checks of payloads, sizes, failures and streams. Also checks that the server drops the handlers
/// of cancelled calls.
fn calls(path: &Path) -> Outcome {
    let (mut server, mut client) = (path.server(), path.client());
    let address = serve(path, &mut server, &path.address());
    for check in ["payloads", "sizes", "failures", "stream"] {
        client.say(&format!("calls {address} check={check} {}", path.options));
        let called = client.expect_within("called", *SOON * 2);
        assert_eq!(called.get("ok"), "true", "{check}: {called:?}\n{}", client.log());
        println!("{}: {check} over {} in {} ms", path.name, called.get("transport"), called.get("ms"));
        path.check(&called);
    }
    let before = server.ask("served", "served");
    client.say(&format!("calls {address} check=given-up {}", path.options));
    let called = client.expect("called");
    assert_eq!(called.get("ok"), "true", "{called:?}\n{}", client.log());
    // Two calls were cancelled: one was dropped, and one timed out.
    let dropped = before.number("dropped") + 2;
    let served = soon().blocking("the handlers of calls that were given up end", || {
        let served = server.ask("served", "served");
        if served.number("running") == 0 && served.number("dropped") == dropped { Ok(served) } else { Err(served) }
    });
    assert_eq!(served.number("started"), served.number("ended") + dropped, "{served:?}");
    server.ask("unserve", "unserved");
    rest(client, server);
    Ok(())
}

/// The server is killed while calls are running. Each of them fails in time. When another server starts, calls succeed
/// again, over the same transport.
fn ended_calls(path: &Path) -> Outcome {
    let (mut first, mut client) = (path.server(), path.client());
    let address = serve(path, &mut first, &path.address());
    client.say(&format!("storm {address} {}", path.options));
    path.check(&client.expect("calls-well"));
    std::thread::sleep(Duration::from_millis(500));
    let since = first.kill();
    drop(first);
    let failed = client.expect("calls-fail");
    let noticed = Duration::from_micros(failed.number("at").saturating_sub(since));
    let mut second = path.server();
    let again = serve(path, &mut second, &address);
    assert_eq!(again, address);
    let well = client.expect("calls-well");
    path.check(&well);
    client.say("calm");
    let done = client.expect("calm");
    println!(
        "{}: server killed: {} after {noticed:.1?}; again {} ms later; {} calls went well, {} failed, the longest took {} ms",
        path.name,
        failed.get("text"),
        well.number("at").saturating_sub(failed.number("at")) / 1000,
        done.get("well"),
        done.get("failed"),
        done.get("longest_ms"),
    );
    assert!(noticed <= path.noticed, "noticed after {noticed:?}");
    assert_eq!(done.get("strange"), "", "errors of another kind: {done:?}");
    assert!(done.number("longest_ms") < 30_000, "{done:?}");
    second.ask("unserve", "unserved");
    rest(client, second);
    Ok(())
}
