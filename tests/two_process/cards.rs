//! RDMA ports that go down, come up or lose packets while processes run, in a single guest.

use std::time::{Duration, Instant};

use libtest_mimic::Trial;

use crate::{
    Outcome,
    process::{Env, Line, Peer, SOON, now_us, soon},
    verbs::{ON_RXE0, SERVER, SLACK, UNWATCHED, on_own, run, scopeguard},
};

/// How soon a channel must use a port that has come up.
const PORT_USED: Duration = Duration::from_secs(35);

/// Leaves the choice of ports to UCX, as `UCRPC_RAILS=ucx` does.
const BY_UCX: (&str, &str) = ("UCRPC_RAILS", "ucx");

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("verbs/ports/late", late_port),
        Trial::test("verbs/ports/late-for-a-channel", late_port_for_a_channel),
        Trial::test("verbs/ports/dead-card", dead_card),
        Trial::test("verbs/ports/small-mtu", small_mtu),
    ]
}

fn start(name: &'static str, env: Env<'_>) -> Peer {
    Peer::start(name, &[env, &SLACK].concat())
}

fn wait_for_state(device: &str, state: &str) {
    let file = format!("/sys/class/infiniband/{device}/ports/1/state");
    let has_state = || std::fs::read_to_string(&file).is_ok_and(|text| text.contains(state));
    soon().blocking(&format!("{device} becomes {state}"), has_state);
}

/// Takes the link between `rxe0` and `rxe1` down until the result is dropped.
fn link_down() -> impl Drop {
    run("ip", "link set eth1 down");
    ["rxe0", "rxe1"].into_iter().for_each(|device| wait_for_state(device, "DOWN"));
    scopeguard(|| {
        run("ip", "-batch /run/net.links");
        ["rxe0", "rxe1"].into_iter().for_each(|device| wait_for_state(device, "ACTIVE"));
    })
}

/// Opens a connection, and waits until messages have passed over it. Under emulation on a busy host, UCX may need more than
/// one connection's time to start.
fn open(client: &mut Peer, address: &str) -> Line {
    for _ in 0..5 {
        let opened = client.connect(&format!("{address} mode=ping {UNWATCHED}"));
        client.expect_of("echoed", opened.get("id"));
        if !opened.get("text").contains("ucx is still starting") {
            return opened;
        }
        abort(client, &opened);
    }
    panic!("ucx does not start");
}

fn abort(client: &mut Peer, opened: &Line) {
    client.say(&format!("abort {}", opened.get("id")));
    client.expect_of("ended", opened.get("id"));
}

fn is_rdma(opened: &Line) -> bool {
    opened.get("transport").contains("_verbs/rxe")
}

fn rest(peers: [Peer; 2]) {
    for mut peer in peers {
        peer.check_balance_within(20_000);
        peer.quit();
    }
}

/// The port is down when a process first wants it. Later connections of the same process use it.
fn late_port() -> Outcome {
    let down = link_down();
    let (mut server, mut client) = (start("server", &[ON_RXE0]), start("client", &[on_own()]));
    let address = server.listen(&format!("auto://{SERVER}:0 mode=echo {UNWATCHED}"));
    let check_reason = |opened: &Line| {
        let is_right = opened.get("reason") == "Unreachable" && opened.get("text").ends_with("rxe1:1 is down");
        assert!(is_right, "{opened:?}");
    };
    let opened = open(&mut client, &address);
    check_reason(&opened);
    abort(&mut client, &opened);
    drop(down);
    let up = Instant::now();
    loop {
        // A dispatcher remembers a failure for a second.
        let is_too_late = up.elapsed() > Duration::from_secs(5);
        let opened = open(&mut client, &address);
        abort(&mut client, &opened);
        if is_rdma(&opened) {
            break;
        }
        check_reason(&opened);
        assert!(!is_too_late, "{opened:?}");
    }
    println!("a new connection used the late port after {:.1?}", up.elapsed());
    rest([client, server]);
    Ok(())
}

/// A channel that has fallen back to TCP moves to the port by itself.
fn late_port_for_a_channel() -> Outcome {
    let down = link_down();
    let (mut server, mut client) = (start("server", &[ON_RXE0]), start("client", &[on_own()]));
    let address = server.ask(&format!("serve auto://{SERVER}:0 {UNWATCHED}"), "serving").get("addr").to_owned();
    client.ask(&format!("calls {address} check=comes-back {UNWATCHED}"), "on-tcp");
    drop(down);
    let up = now_us();
    let called = client.expect("called");
    let took = Duration::from_micros(now_us() - up);
    println!("a channel used the late port after {took:.1?}");
    assert!(called.get("ok") == "true" && is_rdma(&called), "{called:?}");
    assert!(took <= PORT_USED, "after {took:?}");
    server.ask("unserve", "unserved");
    rest([client, server]);
    Ok(())
}

/// A switch drops full packets, of which the handshake has none if UCX chooses the ports. A channel stays on TCP, and returns when the path is mended.
fn small_mtu() -> Outcome {
    run("nft", "add table inet switch");
    let fault = scopeguard(|| run("nft", "delete table inet switch"));
    run("nft", "add chain inet switch c { type filter hook prerouting priority raw ; }");
    run("nft", "add rule inet switch c udp dport 4791 udp length > 1000 drop");

    let mut server = start("server", &[ON_RXE0]);
    let mut client = start("client", &[on_own(), BY_UCX]);
    let address = server.ask(&format!("serve auto://{SERVER}:0 {UNWATCHED}"), "serving").get("addr").to_owned();
    client.say(&format!("calls {address} check=small-mtu {UNWATCHED}"));
    client.expect_within("on-tcp", *SOON * 2);

    drop(fault);
    let called = client.expect("called");
    assert!(called.get("ok") == "true" && is_rdma(&called), "{called:?}");
    server.ask("unserve", "unserved");
    rest([client, server]);
    Ok(())
}

/// The server has a third card, on another network, whose cable is pulled and put back twice. All connections use RDMA, and
/// the open ones go on.
fn dead_card() -> Outcome {
    for words in
        ["link add d0 type veth peer name d1", "addr add 10.79.0.1/24 dev d0", "link set d0 up", "link set d1 up"]
    {
        run("ip", words);
    }
    // This is dropped after the peers, because a device that is in use cannot be removed.
    let _remove = scopeguard(|| {
        run("rdma", "link delete rxe2");
        run("ip", "link delete d0");
    });
    run("rdma", "link add rxe2 type rxe netdev d0");
    wait_for_state("rxe2", "ACTIVE");
    // UCX 1.13 would spread large messages over both of the server's cards, although only one leads to the client.
    let one_rail = ("UCX_MAX_RNDV_RAILS", "1");
    let mut server = start("server", &[("UCX_NET_DEVICES", "rxe0:1,rxe2:1"), one_rail]);
    let mut client = start("client", &[on_own(), one_rail, BY_UCX]);
    let address = server.listen(&format!("auto://{SERVER}:0 mode=echo {UNWATCHED}"));
    let (mut all, mut descriptors) = (Vec::new(), Vec::new());
    for (link, state) in [("up", "ACTIVE"), ("down", "DOWN")].repeat(2) {
        run("ip", &format!("link set d1 {link}"));
        wait_for_state("rxe2", state);
        let opened = open(&mut client, &address);
        assert!(is_rdma(&opened), "with the third card {link}: {opened:?}");
        all.push(opened);
        descriptors.push(server.stat("fds"));
    }
    // A worker has several descriptors, and a connection has one.
    assert!(descriptors[1] > descriptors[0] + 3, "no worker was made without the dead card: {descriptors:?}");
    assert!(descriptors[3] <= descriptors[1] + 3, "the two workers were not used again: {descriptors:?}");
    let since = now_us();
    for opened in &all {
        while client.expect_of("echoed", opened.get("id")).number("at") < since {}
        abort(&mut client, opened);
    }
    rest([client, server]);
    Ok(())
}
