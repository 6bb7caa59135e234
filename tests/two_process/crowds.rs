//! Many clients connect one after the other, make one call, and close. Nothing is left of them.
//!
//! `UCRPC_CLIENTS` sets how many come to each server; a normal run has a few hundred.

use std::{fs, time::Duration};

use libtest_mimic::Trial;

use crate::{
    Outcome,
    death::PATIENT,
    negotiation::NO_UCX,
    process::{Env, Peer},
};

/// The time limit for all clients of a test.
const LONG: Duration = Duration::from_secs(3 * 3600);
/// How much memory the second half of the clients may add to a process, KiB.
const GROWTH: u64 = 16 << 10;

pub(crate) fn trials() -> Vec<Trial> {
    const BACKENDS: &[(&str, &str, Env<'static>, &str)] = &[
        ("tcp", "tcp", &[NO_UCX], "tcp"),
        ("unix", "unix", &[NO_UCX], "unix"),
        ("shm", "shm", &[NO_UCX], "shared memory"),
        ("auto", "auto", &[(crate::process::TRUST, "default")], "tcp"),
        ("ucx-tcp", "ucx", &[("UCX_TLS", "tcp")], "ucx (tcp/lo)"),
        ("ucx-posix", "ucx", &[("UCX_TLS", "posix")], "ucx (posix)"),
    ];
    let trial = |&(name, scheme, env, over): &(&'static str, &'static str, Env<'static>, &'static str)| {
        Trial::test(format!("crowd/{name}"), move || crowd(name, scheme, env, over))
    };
    BACKENDS.iter().map(trial).collect()
}

fn clients() -> u64 {
    std::env::var("UCRPC_CLIENTS").map_or(testkit::scale::scaled(200, 400), |text| text.parse().expect("a number"))
}

/// How many descriptors and mappings of shared memory a process has.
fn held(peer: &mut Peer) -> (u64, usize) {
    let maps = fs::read_to_string(format!("/proc/{}/maps", peer.id())).expect("proc");
    let shared = maps.lines().filter(|line| line.contains("/dev/shm/") || line.contains("/SYSV")).count();
    // A dispatcher closes the descriptor of a listener a moment after its end.
    let looks = (0..20).map(|_| {
        std::thread::sleep(Duration::from_millis(10));
        peer.stat("fds")
    });
    (looks.min().expect("looked"), shared)
}

fn crowd(name: &str, scheme: &str, env: Env<'static>, over: &str) -> Outcome {
    let mut server = Peer::start("server", env);
    let place = match scheme {
        "unix" | "shm" => format!("{scheme}:///tmp/ucrpc-crowd-{name}-{}.sock", std::process::id()),
        scheme => format!("{scheme}://127.0.0.1:0"),
    };
    let mut client = Peer::start("client", env);
    let mut before = None;
    for half in ["first", "second"] {
        let address = server.ask(&format!("serve {place} {PATIENT}"), "serving").get("addr").to_owned();
        client.say(&format!("crowd {address} count={} {PATIENT}", clients() / 2));
        let crowd = client.expect_within("crowd", LONG);
        assert_eq!(crowd.get("transport"), over);
        server.ask("unserve", "unserved");
        server.check_balance_within(10_000);
        let now = [&mut server, &mut client].map(|peer| (held(peer), peer.stat("rss_kb")));
        println!("{name}: the {half} {} took {} ms; server and client hold {now:?}", clients() / 2, crowd.get("ms"));
        let Some(before) = before.replace(now) else { continue };
        let peers = [&mut server, &mut client].into_iter().zip(now).zip(before);
        for ((peer, (held_now, kb)), (held_before, kb_before)) in peers {
            let is_no_more = |(descriptors, shared)| descriptors <= held_before.0 && shared <= held_before.1;
            testkit::wait::eventually("no descriptors or shared memory stay behind", || {
                is_no_more(held_now) || is_no_more(held(peer))
            });
            assert!(kb <= kb_before + GROWTH, "memory grows from {kb_before} to {kb} KiB");
        }
    }
    client.quit();
    server.quit();
    Ok(())
}
