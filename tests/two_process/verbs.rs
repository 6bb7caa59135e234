//! Faults of the RDMA path, in a guest of `cargo xtask rdma-vm`: `UCRPC_TEST_RDMA=1` runs these instead of the rest.
//!
//! In one guest, the server uses `rxe0` and the client `rxe1`. Between them is a real link, which `rdma-vm-link` can
//! slow down or cut. The control connection uses `lo` and stays intact, so only the RDMA path can reveal the fault.
//! With two guests, each has an `rxe0`. The tests and the clients run in the second one, and the control connection is
//! cut together with the RDMA path.

use std::{process::Command, time::Duration};

use libtest_mimic::Trial;

use crate::{
    Outcome,
    containers::{self, IPC, PID},
    far,
    process::{Env, Line, Peer, now_us, soon},
    suite,
};

/// With our defaults for Soft-RoCE, UCX notices a lost peer in 2 s over RC and 3.5 s over UD, or a keepalive interval
/// later if the connection is idle. A guest without KVM is ten times slower.
pub(crate) const NOTICED: Duration = Duration::from_secs(15);

/// A generous time to connect, which is not measured.
pub(crate) const PATIENT: &str = "connect_timeout_ms=60000 prove_timeout_ms=59000";
/// In tests where the proof must fail, it needs a shorter time limit.
pub(crate) const SOON_GIVEN_UP: &str = "connect_timeout_ms=60000 prove_timeout_ms=8000";

/// For tests that lose no packets: under emulation on a busy host, a peer can miss our short timeouts for Soft-RoCE.
pub(crate) const SLACK: [(&str, &str); 2] = [("UCX_RC_VERBS_TIMEOUT", "2s"), ("UCX_UD_VERBS_TIMEOUT", "60s")];

/// [`PATIENT`] for the same tests. The peer can miss our own keepalive, too.
pub(crate) const UNWATCHED: &str = "connect_timeout_ms=60000 prove_timeout_ms=59000 keepalive=off";

pub(crate) const SERVER: &str = "10.77.0.1";

pub(crate) struct Verbs {
    pub(crate) name: &'static str,
    pub(crate) tls: (&'static str, &'static str),
    pub(crate) lane: &'static str,
}

pub(crate) const BACKENDS: &[Verbs] = &[
    Verbs { name: "ucx-rc", tls: ("UCX_TLS", "rc"), lane: "rc_verbs/rxe" },
    Verbs { name: "ucx-ud", tls: ("UCX_TLS", "ud_verbs"), lane: "ud_verbs/rxe" },
];

/// The server's device.
pub(crate) const ON_RXE0: (&str, &str) = ("UCX_NET_DEVICES", "rxe0:1");

/// The client's interface and device.
pub(crate) fn own() -> (&'static str, &'static str) {
    if far::two_guests() { ("eth0", "rxe0") } else { ("eth1", "rxe1") }
}

/// The client's device, for UCX.
pub(crate) fn on_own() -> (&'static str, &'static str) {
    ("UCX_NET_DEVICES", if far::two_guests() { "rxe0:1" } else { "rxe1:1" })
}

/// The path of the suites' tests: from one end of the link to the other.
fn path(backend: &Verbs) -> suite::Path {
    suite::Path {
        name: backend.name,
        listen: format!("ucx://{SERVER}"),
        server: vec![backend.tls, ON_RXE0],
        client: vec![backend.tls, on_own()],
        over: backend.lane,
        options: PATIENT,
        noticed: NOTICED,
        start_server,
    }
}

/// The same with [`SLACK`] and [`UNWATCHED`].
pub(crate) fn patient_path(backend: &Verbs) -> suite::Path {
    let mut path = suite::Path { options: UNWATCHED, ..path(backend) };
    path.server.extend(SLACK);
    path.client.extend(SLACK);
    path
}

pub(crate) fn trials() -> Vec<Trial> {
    let room = if far::two_guests() { "guests" } else { "verbs" };
    let mut trials: Vec<_> = BACKENDS.iter().flat_map(|backend| suite::trials_over(room, &path(backend))).collect();
    let mut add = |name: String, run: Box<dyn Fn() -> Outcome + Send>| trials.push(Trial::test(name, run));
    for backend in BACKENDS {
        for mode in ["idle", "load"] {
            add(format!("verbs/cut-{mode}/{}", backend.name), Box::new(move || cut(backend, mode)));
        }
        add(format!("verbs/heads/{}", backend.name), Box::new(move || suite::heads(&patient_path(backend))));
        add(format!("verbs/loss-and-delay/{}", backend.name), Box::new(move || loss_and_delay(backend)));
        add(format!("verbs/killed/{}", backend.name), Box::new(move || killed(backend)));
        add(format!("verbs/wrong-gid/{}", backend.name), Box::new(move || wrong_gid(backend)));
        add(format!("verbs/missing-device/{}", backend.name), Box::new(move || missing_device(backend)));
        add(format!("verbs/no-device-file/{}", backend.name), Box::new(move || no_device_file(backend)));
        add(format!("verbs/memlock/{}", backend.name), Box::new(move || memlock(backend)));
    }
    for backend in BACKENDS {
        // With two guests, `guests/unplugged` tests this.
        if !far::two_guests() {
            add(format!("verbs/blocked/{}", backend.name), Box::new(move || blocked(backend)));
            add(format!("verbs/container/{}", backend.name), Box::new(move || container(backend)));
            add(format!("verbs/link-down/{}", backend.name), Box::new(move || link_down(backend)));
        }
        add(format!("verbs/removed-device/{}", backend.name), Box::new(move || removed_in_use(backend)));
    }
    for backend in BACKENDS {
        add(format!("verbs/rdmacm/{}", backend.name), Box::new(move || rdmacm(backend)));
    }
    trials
}

/// Runs a program on this guest. It must succeed.
pub(crate) fn run(program: &str, arguments: &str) {
    let output = Command::new(program).args(arguments.split(' ')).output().expect("these tests run in a guest");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments}: {text}");
}

/// Runs a program on the other guest. It must succeed.
pub(crate) fn run_far(words: &[&str]) -> String {
    let output = far::command(words).output().expect("own path");
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{words:?} in the other guest: {text}");
    text
}

/// Repairs the link when it is dropped, whatever happens to the test.
struct Link;

impl Link {
    fn set(to: &str) -> Self {
        run("rdma-vm-link", to);
        if far::two_guests() {
            let words: Vec<&str> = ["rdma-vm-link"].into_iter().chain(to.split(' ')).collect();
            run_far(&words);
        }
        Self
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let _ = Command::new("rdma-vm-link").arg("ok").status();
        if far::two_guests() {
            let _ = far::command(&["rdma-vm-link", "ok"]).status();
        }
    }
}

/// Starts a peer at the server's end.
pub(crate) fn start_server(env: Env<'_>) -> Peer {
    if far::two_guests() { Peer::start_far("server", env) } else { Peer::start("server", env) }
}

pub(crate) fn server(backend: &Verbs, scheme: &str, mode: &str) -> (Peer, String) {
    let mut server = start_server(&[backend.tls, ON_RXE0]);
    let address = server.listen(&format!("{scheme}://{SERVER}:0 mode={mode} {PATIENT}"));
    (server, address)
}

/// Connects, and checks that both sides report the device.
pub(crate) fn connect(
    backend: &Verbs,
    client: &mut Peer,
    server: &mut Peer,
    address: &str,
    mode: &str,
) -> (String, String) {
    let opened = client.connect(&format!("{address} mode={mode} {PATIENT}"));
    let accepted = server.expect("accepted");
    for line in [&opened, &accepted] {
        assert!(line.get("transport").contains(backend.lane), "{line:?}");
        assert_eq!(line.get("reason"), "none", "{line:?}");
    }
    (opened.get("id").to_owned(), accepted.get("id").to_owned())
}

pub(crate) fn check_end(peer: &mut Peer, id: &str, what: &str, since: u64) {
    let ended = peer.expect_of("ended", id);
    let took = Duration::from_micros(ended.number("at").saturating_sub(since));
    let all = Duration::from_micros(ended.number("latest").saturating_sub(ended.number("at")));
    println!("{what}: {} after {took:.1?}, all operations {all:.1?} later; {}", ended.get("text"), ended.get("counts"));
    let lost = Duration::from_micros(ended.number("lost"));
    assert!(took <= NOTICED + lost, "noticed after {took:?}: {ended:?}");
    assert!(["Reset", "TimedOut", "Unreachable"].contains(&ended.get("kind")), "{ended:?}");
    assert_eq!(ended.get("pending"), "", "operations did not end: {ended:?}");
    peer.check_balance_within(20_000);
}

/// Closes a connection in an orderly way, and ends both programs.
pub(crate) fn finish(mut client: Peer, mut server: Peer, id: &str) {
    client.say(&format!("abort {id}"));
    client.expect_of("ended", id);
    server.expect("ended");
    client.check_balance_within(20_000);
    server.check_balance_within(20_000);
    client.quit();
    server.quit();
}

fn cut(backend: &Verbs, mode: &str) -> Outcome {
    let (mut server, address) = server(backend, "ucx", mode);
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let (id, other) = connect(backend, &mut client, &mut server, &address, mode);
    std::thread::sleep(Duration::from_millis(500));
    let since = now_us();
    let link = Link::set("cut");
    check_end(&mut client, &id, &format!("{}, cut, {mode}, client", backend.name), since);
    check_end(&mut server, &other, &format!("{}, cut, {mode}, server", backend.name), since);
    drop(link);
    let (id, _) = connect(backend, &mut client, &mut server, &address, mode);
    finish(client, server, &id);
    Ok(())
}

/// A process of the host talks to one in a container, as the client and as the server. Both also have UCX's transports for one host,
/// whose addresses are longer in a container. Soft-RoCE needs the first network namespace.
fn container(backend: &Verbs) -> Outcome {
    let tls = format!("{},posix,sysv,cma", backend.tls.1);
    let env = |device| [("UCX_TLS", &*tls), device, SLACK[0], SLACK[1]];
    let mut peers =
        [Peer::start("host", &env(ON_RXE0)), containers::start("container", &[PID, IPC], None, &env(on_own()))];
    for scheme in ["ucx", "auto"] {
        let [client, server] = &mut peers;
        let address = server.listen(&format!("{scheme}://{SERVER}:0 mode=echo {UNWATCHED}"));
        let opened = client.connect(&format!("{address} mode=ping {UNWATCHED}"));
        for line in [&opened, &server.expect("accepted")] {
            assert!(line.get("transport").contains(backend.lane), "{line:?}");
        }
        let id = opened.get("id");
        while client.expect_of("echoed", id).number("count") < 3 {}
        client.say(&format!("close {id}"));
        assert_eq!(client.expect_of("closed", id).get("ok"), "true");
        peers.reverse();
    }
    for mut peer in peers {
        peer.check_balance_within(20_000);
        peer.quit();
    }
    Ok(())
}

/// Lost packets are sent again, and the connection does not notice.
fn loss_and_delay(backend: &Verbs) -> Outcome {
    let (mut server, address) = server(backend, "ucx", "echo");
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let (id, _) = connect(backend, &mut client, &mut server, &address, "ping");
    for shape in ["loss 1", "delay 20"] {
        let link = Link::set(shape);
        let since = now_us();
        let mut counts = Vec::new();
        while now_us() - since < 2_000_000 || counts.len() < 3 {
            let line = client.expect_of("echoed", &id);
            if line.number("at") > since {
                counts.push(line.number("count"));
            }
        }
        println!("{}, {shape}: {} echoes", backend.name, counts[counts.len() - 1] - counts[0]);
        drop(link);
    }
    finish(client, server, &id);
    Ok(())
}

fn killed(backend: &Verbs) -> Outcome {
    let (mut server, address) = server(backend, "ucx", "load");
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let (_, other) = connect(backend, &mut client, &mut server, &address, "load");
    std::thread::sleep(Duration::from_millis(500));
    let since = client.kill();
    check_end(&mut server, &other, &format!("{}, client killed", backend.name), since);
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let (id, _) = connect(backend, &mut client, &mut server, &address, "load");
    finish(client, server, &id);
    Ok(())
}

/// If verbs do not work for a client, `auto://` uses TCP and reports the reason, and `ucx://` fails.
fn falls_back(backend: &Verbs, mut client: Peer, what: &str) -> Line {
    let (server, address) = server(backend, "auto", "echo");
    let place = address.split_once("://").expect("a scheme").1.to_owned();
    let line = client.connect(&format!("auto://{place} mode=ping {SOON_GIVEN_UP}"));
    println!("{}, {what}: {} because {}", backend.name, line.get("transport"), line.get("text"));
    assert_eq!(line.get("transport"), "tcp", "{line:?}");
    assert_ne!(line.get("reason"), "none", "{line:?}");
    client.expect_of("echoed", line.get("id"));
    let refused = client.ask(&format!("connect ucx://{place} {SOON_GIVEN_UP}"), "connected");
    assert_eq!(refused.get("ok"), "false", "{refused:?}");
    client.say(&format!("abort {}", line.get("id")));
    client.expect_of("ended", line.get("id"));
    client.check_balance_within(20_000);
    client.quit();
    // Other clients still use RDMA.
    let mut well = Peer::start("client", &[backend.tls, on_own()]);
    let opened = well.connect(&format!("auto://{place} mode=ping {PATIENT}"));
    assert!(opened.get("transport").contains(backend.lane), "{opened:?}");
    well.expect_of("echoed", opened.get("id"));
    well.quit();
    drop(server);
    line
}

fn wrong_gid(backend: &Verbs) -> Outcome {
    let client = Peer::start("client", &[backend.tls, on_own(), ("UCX_IB_GID_INDEX", "9")]);
    falls_back(backend, client, "wrong gid");
    Ok(())
}

/// Only RoCE's packets are dropped on the way. Both sides fall back to TCP, and survive when UCX gives up its
/// endpoints.
///
/// With UCX's keepalive, RC endpoints are connected over a UD lane, and UCX 1.13.1 aborts when that lane fails.
/// So ucx-sys switches it off.
fn blocked(backend: &Verbs) -> Outcome {
    let mut server = Peer::start("server", &[backend.tls, ON_RXE0]);
    let address = server.listen(&format!("auto://{SERVER}:0 mode=echo {PATIENT}"));
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    // Drop the packets where they arrive. If the sender's kernel refuses them, rxe reports an error, and UCX aborts.
    run("nft", "add table inet blocked");
    let open = scopeguard(|| run("nft", "delete table inet blocked"));
    run("nft", "add chain inet blocked c { type filter hook prerouting priority raw ; }");
    run("nft", "add rule inet blocked c udp dport 4791 drop");
    let opened = client.ask(&format!("connect {address} mode=ping {SOON_GIVEN_UP}"), "connected");
    assert_eq!(opened.get("ok"), "true", "{opened:?}\n{}\n{}", client.log(), server.log());
    println!("{}, blocked: {} because {}", backend.name, opened.get("transport"), opened.get("text"));
    assert_eq!(opened.get("transport"), "tcp", "{opened:?}");
    let (since, id) = (now_us(), opened.get("id").to_owned());
    while now_us() - since < 8_000_000 {
        client.expect_of("echoed", &id);
    }
    drop(open);
    let accepted = server.expect("accepted");
    assert_eq!(accepted.get("transport"), "tcp", "{accepted:?}");
    finish(client, server, &id);
    Ok(())
}

fn missing_device(backend: &Verbs) -> Outcome {
    let client = Peer::start("client", &[backend.tls, ("UCX_NET_DEVICES", "rxe9:1")]);
    let line = falls_back(backend, client, "missing device");
    assert!(line.get("reason") == "NoDevice" && line.get("text").contains("UCX_NET_DEVICES=rxe9:1"), "{line:?}");
    Ok(())
}

/// A pod sees the host's cards in sysfs, and has no device files.
fn no_device_file(backend: &Verbs) -> Outcome {
    let pod = ["unshare", "--mount", "sh", "-c", r#"mount -t tmpfs none /dev/infiniband && exec "$0""#];
    let client = Peer::start_by(&pod, "client", &[backend.tls, on_own()]);
    let line = falls_back(backend, client, "no device file");
    assert!(line.get("reason") == "NoDevice" && line.get("text").contains("/dev/infiniband"), "{line:?}");
    Ok(())
}

/// Verbs lock memory. A process that may not do this is treated like one without a device.
fn memlock(backend: &Verbs) -> Outcome {
    let limited = ["sh", "-c", r#"ulimit -l 64; exec setpriv --bounding-set=-ipc_lock "$0""#];
    let client = Peer::start_by(&limited, "client", &[backend.tls, on_own()]);
    falls_back(backend, client, "64 KiB of locked memory");
    Ok(())
}

/// The client's interface is switched off, so the server's interface loses its carrier.
fn link_down(backend: &Verbs) -> Outcome {
    // This is dropped after the peers, because a device that is in use cannot be created again.
    let up = scopeguard(|| run("rdma-vm-link", "up"));
    let (mut server, address) = server(backend, "auto", "load");
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let (id, other) = connect(backend, &mut client, &mut server, &address, "load");
    std::thread::sleep(Duration::from_millis(500));
    let since = now_us();
    run("rdma-vm-link", "down eth1");
    check_end(&mut server, &other, &format!("{}, carrier lost, server", backend.name), since);
    // While its port is down, the server uses TCP, and both sides report the reason. The client's port is down, too.
    let mut third = Peer::start("client", &[backend.tls, on_own()]);
    let opened = third.connect(&format!("{address} mode=idle {PATIENT}"));
    let accepted = server.expect("accepted");
    for line in [&opened, &accepted] {
        assert_eq!(line.get("transport"), "tcp", "{line:?}");
        assert_ne!(line.get("reason"), "none", "{line:?}");
    }
    println!("{}, carrier lost: {} because {}", backend.name, opened.get("transport"), accepted.get("text"));
    third.quit();
    // With Soft-RoCE, an interface that is switched off has no route, so the next send fails at once. If that was a UD
    // packet, UCX 1.13.1 aborts. Its keepalive sends UD packets for RC connections, too.
    match client.expect_of_or_death("ended", &id) {
        Ok(ended) => {
            println!("{}, switched off, client: {}", backend.name, ended.get("text"));
            assert_eq!(ended.get("pending"), "", "operations did not end: {ended:?}");
            let place = address.split_once("://").expect("a scheme").1;
            let again = client.ask(&format!("connect ucx://{place} {SOON_GIVEN_UP}"), "connected");
            assert!(again.get("text").contains("the rdma port rxe1:1 is down"), "{again:?}");
        }
        Err(log) => {
            let last = log.lines().find(|line| line.contains("Fatal:")).unwrap_or_else(|| panic!("not by UCX: {log}"));
            println!("{}, switched off, client: UCX aborts: {last}", backend.name);
            assert!(last.contains("ud_verbs.c"), "{log}");
        }
    }
    drop(client);
    server.quit();
    drop(up);
    let (mut server, address) = self::server(backend, "ucx", "load");
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let (id, _) = connect(backend, &mut client, &mut server, &address, "load");
    finish(client, server, &id);
    Ok(())
}

/// The device disappears between two runs of a client, and comes back.
fn removed_device(backend: &Verbs) -> Outcome {
    let (interface, device) = own();
    run("rdma", &format!("link delete {device}"));
    let back = scopeguard(|| add_device(device, interface));
    let (server, address) = server(backend, "auto", "echo");
    let mut gone = Peer::start("client", &[backend.tls, on_own()]);
    let line = gone.connect(&format!("{address} mode=ping {SOON_GIVEN_UP}"));
    println!("{}, removed device: {} because {}", backend.name, line.get("transport"), line.get("text"));
    assert_eq!(line.get("transport"), "tcp", "{line:?}");
    gone.expect_of("echoed", line.get("id"));
    gone.quit();
    drop(back);
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let opened = client.connect(&format!("{address} mode=ping {PATIENT}"));
    assert!(opened.get("transport").contains(backend.lane), "{opened:?}");
    client.quit();
    drop(server);
    Ok(())
}

/// The device is removed while a process uses it. rxe keeps it until that process ends.
fn removed_in_use(backend: &Verbs) -> Outcome {
    let (interface, device) = own();
    // The next tests need the device, whatever happens to this one. This is dropped after the peers, which keep the old
    // device.
    let back = scopeguard(|| add_device(device, interface));
    let (mut server, address) = server(backend, "auto", "echo");
    let mut client = Peer::start("client", &[backend.tls, on_own()]);
    let (id, other) = connect(backend, &mut client, &mut server, &address, "ping");
    client.expect_of("echoed", &id);
    let mut removal =
        Command::new("rdma").args(["link", "delete", device]).spawn().expect("these tests run in a guest");
    std::thread::sleep(Duration::from_secs(2));
    let asked = now_us();
    while client.expect_of("echoed", &id).number("at") < asked {}
    assert!(removal.try_wait().expect("a child").is_none(), "the device is gone");
    client.say(&format!("abort {id}"));
    client.expect_of("ended", &id);
    server.expect_of("ended", &other);
    client.check_balance_within(20_000);
    client.quit();
    soon().blocking("the unused device goes", || removal.try_wait().expect("a child"));
    server.check_balance_within(20_000);
    server.quit();
    // Then try without a device, and with it again.
    drop(back);
    removed_device(backend)
}

/// Creates the device again when the old one has disappeared.
fn add_device(device: &str, interface: &str) {
    let words = ["link", "add", device, "type", "rxe", "netdev", interface];
    soon().blocking(&format!("{device} is added"), || {
        Command::new("rdma").args(words).output().expect("these tests run in a guest").status.success()
    });
}

/// Runs a function when it is dropped.
pub(crate) fn scopeguard(work: impl FnOnce()) -> impl Drop {
    std::mem::DropGuard::new((), |()| work())
}

/// Tests UCX's connection manager over that of RDMA (rdmacm).
fn rdmacm(backend: &Verbs) -> Outcome {
    const CM: (&str, &str) = ("UCX_SOCKADDR_TLS_PRIORITY", "rdmacm");
    let mut server = start_server(&[backend.tls, ON_RXE0, CM]);
    let address = server.listen(&format!("ucx+cm://{SERVER}:0 mode=echo {PATIENT}"));
    let source = ("UCX_RDMA_CM_SOURCE_ADDRESS", "10.77.0.2");
    let mut client = Peer::start("client", &[backend.tls, on_own(), CM, source]);
    let (id, _) = connect(backend, &mut client, &mut server, &address, "ping");
    client.expect_of("echoed", &id);
    finish(client, server, &id);
    Ok(())
}
