//! The README's store between two guests that have up to eight rails and a faulty switch. The cases replace the guests' cards.
//!
//! `UCRPC_SEEDS=10..20` chooses the seeds of `rails/seeded`. `rails/toolchain` needs a Rust toolchain's folder in `UCRPC_TEST_FILES`,
//! and the `libucp` of NIXL's wheel in `UCRPC_TEST_SECOND_UCX`. `rails/default-timeouts` needs KVM or a quiet host.

mod fabric;
mod host;
pub(crate) mod store;

use std::time::{Duration, Instant};

use libtest_mimic::Trial;

use self::fabric::{ALL_KINDS, COMMON, Client, Server, carried, plug, switch, switch_far};
use crate::{
    far,
    process::{Peer, SOON},
    verbs::{run, run_far, scopeguard},
};

/// The variable that selects these cases instead of the others between two guests.
pub(crate) const SELECTED: &str = "UCRPC_TEST_RAILS";

const MIB: u64 = 1 << 20;

pub(crate) fn trials() -> Vec<Trial> {
    let cases: [(&str, fn()); 12] = [
        ("broken", broken),
        ("default-timeouts", default_timeouts),
        ("mended", mended),
        ("breaks-later", breaks_later),
        ("settings", settings),
        ("missing-route", missing_route),
        ("silent-arp", silent_arp),
        ("moved-gid", moved_gid),
        ("few-workers", few_workers),
        ("side-breaks", side_breaks),
        ("many-cores", many_cores),
        ("toolchain", toolchain),
    ];
    let by_hand = ["default-timeouts", "toolchain"];
    let cases = cases.map(|(name, case)| trial(name, case).with_ignored_flag(by_hand.contains(&name)));

    let seeds = std::env::var("UCRPC_SEEDS").unwrap_or_else(|_| "0..10".into());
    let (first, end) = seeds.split_once("..").expect("a range");
    let seeds = first.parse::<u64>().expect("a seed")..end.parse().expect("a seed");
    cases.into_iter().chain(seeds.map(|seed| trial(&format!("seeded/{seed}"), move || seeded(seed)))).collect()
}

fn trial(name: &str, case: impl FnOnce() + Send + 'static) -> Trial {
    Trial::test(format!("rails/{name}"), || {
        case();
        Ok(())
    })
}

/// The second of two rails drops jumbo frames, which only a read meets. No call fails, and the first rail carries the data.
fn broken() {
    plug(&[0, 1], &[0, 1]);
    switch("small-mtu 1");

    let server = Server::start(&[]);
    let mut client = Client::start(&server.address, &[]);
    assert_eq!(client.until_rdma().get("transport"), "ucx (rc_verbs/rxe0:1)");

    let bytes = carried(|| drop(client.trade("1048576")));
    assert!(bytes[0] > MIB, "{bytes:?}");
    server.finish(client);
}

/// Only the last of four rails is sound. A stream opens within the default timeout, and the channel then finds that rail.
fn default_timeouts() {
    plug(&[0, 1, 2, 3], &[0, 1, 2, 3]);
    switch("dead 0 , small-mtu 1 , dead 2");

    let server = Server::start(&[]);
    let mut client = Client::start(&format!("{} defaults", server.address), &[]);
    println!("{:?}", client.0.ask("stream", "streamed"));
    client.until("transport", "(rc_verbs/rxe3:1)");
    server.finish(client);
}

/// The only rail drops jumbo frames. The channel uses TCP and names the cause, and returns by itself.
fn mended() {
    plug(&[0], &[0]);
    switch_far("small-mtu 0");

    let server = Server::start(&[]);
    let mut client = Client::start(&server.address, &[]);
    client.until("reason", "full packets are lost between the client's rxe0:1 (10.80.0.2) and the server's rxe0:1");

    switch_far("mend");
    client.until_rdma();
    server.finish(client);
}

/// One of the two rails of an open connection dies. That fails one call.
fn breaks_later() {
    plug(&[0, 1], &[0, 1]);
    let server = Server::start(&[]);
    let mut client = Client::start(&server.address, &[]);
    client.until("transport", "rc_verbs/rxe0:1+rc_verbs/rxe1:1");

    switch("dead 1");
    let traded = client.0.ask(&format!("trade 1048576 {ALL_KINDS}"), "traded");
    assert_eq!(traded.number("failed"), 1, "{traded:?}");

    client.until("transport", "(rc_verbs/rxe0:1)");
    server.finish(client);
}

/// A rail fails twice for a moment, and only a side connection notices. Each proof passes, but the channel pauses on TCP.
fn side_breaks() {
    plug(&[0], &[0]);
    let env = [(host::CORES, "8")];
    let mut server = Server::start(&env);
    let mut client = Client::start(&server.address, &env);

    for _ in 0..2 {
        client.until_rdma();
        let deadline = Instant::now() + *SOON;
        while server.peer.ask("sides", "sides").number("open") == 0 {
            assert!(Instant::now() < deadline, "no side connection opens");
            client.trade("2000000 2000000");
        }
        client.trade("2000000");

        switch("small-mtu 0");
        let traded = client.0.ask("trade 2000000", "traded");
        assert_eq!(traded.number("failed"), 1, "{traded:?}");
        switch("mend");
    }

    for _ in 0..8 {
        assert_eq!(client.trade("4000").get("transport"), "tcp");
        std::thread::sleep(Duration::from_secs(1));
    }
    server.finish(client);
}

/// The client's settings keep their meaning, although the server has others.
fn settings() {
    plug(&[0, 1, 2, 3], &[0, 1, 2, 3]);
    let server = Server::start(&[("UCX_MAX_RNDV_RAILS", "4"), ("UCX_IB_ROCE_LOCAL_SUBNET", "y")]);

    for (env, rails) in [
        (&[("UCX_MAX_RNDV_RAILS", "1")][..], 1),
        (&[("UCX_MAX_RNDV_RAILS", "4")], 4),
        (&[("UCX_NET_DEVICES", "rxe3:1")], 1),
    ] {
        let mut client = Client::start(&server.address, env);
        client.until_rdma();
        let bytes = carried(|| drop(client.trade("1048576")));
        assert_eq!(bytes.iter().filter(|bytes| **bytes > MIB / 8).count(), rails, "{env:?}: {bytes:?}");
        client.0.quit();
    }

    // If UCX chooses, the numbers of rails must agree.
    Client::start(&server.address, &[("UCRPC_RAILS", "ucx")]).until("reason", "ucx settings differ");
    let env = [("UCRPC_RAILS", "ucx"), ("UCX_MAX_RNDV_RAILS", "4"), ("UCX_IB_ROCE_LOCAL_SUBNET", "y")];
    let mut client = Client::start(&server.address, &env);
    client.until_rdma();
    server.finish(client);
}

/// Gives this guest another address on rail 7, until the result is dropped.
fn readdress(address: &'static str) -> impl Drop {
    let change = |from: &str, to: &str| {
        run("ip", &format!("addr del {from}/24 dev r7"));
        run("ip", &format!("addr add {to}/24 dev r7"));
        run("ip", "neigh replace 10.80.7.1 lladdr 52:54:00:80:07:01 dev r7 nud permanent");
    };
    plug(&[], &[]);
    change("10.80.7.2", address);
    plug(&[7], &[7]);
    scopeguard(move || change(address, "10.80.7.2"))
}

/// Only the server has a route to the other's subnet, although packets flow. UCX crashes if only one side rejects a path.
fn missing_route() {
    let _restore = readdress("10.81.7.2");
    let routes = "ip route replace 10.81.7.0/24 dev r7 && ip neigh replace 10.81.7.2 lladdr 52:54:00:80:07:02 dev r7 nud permanent";
    run_far(&["sh", "-c", routes]);
    let server = Server::start(&[]);

    let mut confined = Client::start(&server.address, &[("UCX_IB_ROCE_LOCAL_SUBNET", "y")]);
    confined.until("reason", "there is no rail between the client's rxe0:1 (10.81.7.2)");
    confined.0.quit();

    let mut client = Client::start(&server.address, &[]);
    client.until_rdma();
    server.finish(client);
}

/// The client does not answer ARP. The server finds that out before UCX does, which would block its dispatcher and log an error.
fn silent_arp() {
    const IGNORE: &str = "/proc/sys/net/ipv4/conf/r7/arp_ignore";
    let _restore = readdress("10.80.7.9");
    std::fs::write(IGNORE, "8").expect("root");
    let _answer = scopeguard(|| std::fs::write(IGNORE, "0").expect("root"));

    let server = Server::start(&[]);
    let mut client = Client::start(&server.address, &[]);
    client.until("reason", "no answer to arp between the client's rxe0:1 (10.80.7.9)");
    assert!(!server.peer.log().contains("ibv_create_ah"), "{}", server.peer.log());
    server.finish(client);
}

/// The server's address goes away, and comes back in another entry of the port's table of GIDs.
fn moved_gid() {
    plug(&[6], &[6]);
    let server = Server::start(&[]);
    let mut client = Client::start(&server.address, &[]);
    client.until_rdma();
    client.0.quit();
    // UCX aborts if it sends a datagram while the address is gone, and it repeats the last ones until their timeout.
    std::thread::sleep(Duration::from_secs(20));

    let renew = "ip addr del 10.80.6.1/24 dev r6 && sleep 1 && ip addr add 10.80.6.1/24 dev r6 && sleep 1";
    let gid = run_far(&["sh", "-c", &format!("{renew} && cat /sys/class/infiniband/rxe0/ports/1/gids/2")]);
    assert!(gid.contains("0a50:0601"), "the gid has not moved: {gid}");

    let mut client = Client::start(&server.address, &[]);
    client.until_rdma();
    server.finish(client);
}

/// The server has eight cores, and locked memory for two workers. All clients get RDMA.
fn few_workers() {
    plug(&[0], &[0]);
    let by = far::by();
    let limited = [&by[0], &by[1], "sh", "-c", r#"ulimit -l 32768; exec setpriv --bounding-set=-ipc_lock "$0""#];
    let server = Server::of(Peer::start_by(&limited, store::ROLE, &[COMMON, &[(host::CORES, "8")]].concat()));

    let mut client = Client::start(&server.address, &[]);
    for _ in 0..6 {
        // A channel that tried again could meet another dispatcher.
        let mut traded = client.trade("100");
        while traded.get("transport") == "tcp" && traded.get("reason").is_empty() {
            std::thread::sleep(Duration::from_millis(300));
            traded = client.trade("100");
        }
        assert!(traded.get("transport").contains("rc_verbs/"), "{traded:?}");
        client.open(&server.address);
    }
    server.finish(client);
}

/// A server with 64 cores, 8 cards and no settings for its queues has 64 clients.
fn many_cores() {
    let eight = [0, 1, 2, 3, 4, 5, 6, 7];
    plug(&eight, &eight);
    let mut server = Server::of(Peer::start_far(store::ROLE, &[COMMON, &[(host::CORES, "64")]].concat()));
    let mut client = Client::start(&server.address, &[]);

    let mut total = [0; 8];
    for _ in 0..64 {
        client.until_rdma();
        let bytes = carried(|| drop(client.trade("200000")));
        total = std::array::from_fn(|rail| total[rail] + bytes[rail]);
        client.open(&server.address);
    }

    let status = server.peer.ask("status", "status");
    println!("{status:?}; bytes on each rail: {total:?}");
    assert!(status.number("pinned_kib") < MIB && status.number("threads") > 8, "{status:?}");
    assert!(total.iter().all(|bytes| *bytes > MIB / 2), "{total:?}");
    server.finish(client);
}

/// Of four rails, one is dead and one drops jumbo frames. A client with a second UCX stores 100 MB of files.
fn toolchain() {
    let [files, second_ucx] =
        ["UCRPC_TEST_FILES", "UCRPC_TEST_SECOND_UCX"].map(|name| std::env::var(name).expect(name));
    plug(&[0, 1, 2, 3], &[0, 1, 2, 3]);
    switch("dead 0 , small-mtu 3");
    switch_far("dead 0 , small-mtu 3");

    let server = Server::start(&[]);
    let mut client = Client::start(&server.address, &[]);
    client.until_rdma();
    client.0.say(&format!("load {second_ucx}"));

    let bytes = carried(|| {
        client.0.say(&format!("files {files} 100000000"));
        let traded = client.0.expect_within("traded", *SOON * 10);
        println!("{traded:?}");
        assert_eq!(traded.number("failed"), 0);
    });
    println!("bytes on each rail: {bytes:?}");
    assert!(bytes[1] + bytes[2] > 100_000_000 && bytes[0] + bytes[3] < 10 * MIB, "{bytes:?}");
    server.finish(client);
}

/// Draws the cards of both guests and the faults. The client must find a sound rail if there is one, and otherwise name a port.
fn seeded(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let count = [1, 2, 2, 3, 4, 4, 8][rng.usize(..7)];
    let common = rng.usize(..count);
    let [ours, theirs] = [(); 2].map(|()| {
        let mut rails: Vec<_> = (0..count).filter(|rail| *rail == common || rng.u8(..6) > 0).collect();
        if rng.u8(..3) == 0 {
            rng.shuffle(&mut rails);
        }
        rails
    });
    plug(&ours, &theirs);

    let mut sound: Vec<_> = ours.iter().copied().filter(|rail| theirs.contains(rail)).collect();
    let mut faults = Vec::new();
    for _ in 0..rng.usize(1..=2) {
        let rail = rng.usize(..count);
        let fault = format!("{} {rail}", if rng.bool() { "dead" } else { "small-mtu" });
        if rng.bool() {
            switch(&fault)
        } else {
            switch_far(&fault)
        }
        sound.retain(|other| *other != rail);
        faults.push(fault);
    }

    let server = Server::start(&[]);
    let mut client = Client::start(&format!("{} {}", server.address, if rng.bool() { "hastily" } else { "" }), &[]);
    let settled =
        if sound.is_empty() { client.until("reason", "between the client's rxe") } else { client.until_rdma() };
    println!("{ours:?} to {theirs:?}, {faults:?}: {} {}", settled.get("transport"), settled.get("reason"));

    let lengths: Vec<_> = (4..=20).step_by(2).map(|bits| rng.u64(1 << bits..2 << bits).to_string()).collect();
    let bytes = carried(|| drop(client.trade(&lengths.join(" "))));
    assert!(sound.is_empty() || sound.iter().map(|rail| bytes[*rail]).sum::<u64>() > MIB, "{bytes:?}");
    server.finish(client);
}
