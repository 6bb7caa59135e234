//! The link between two hosts is cut. Both sides notice it, and can connect again when it is repaired.

use std::time::{Duration, Instant};

use libtest_mimic::Trial;
use testkit::{scale::scaled, wait::Wait};

use crate::{
    Outcome,
    death::{BACKENDS, Backend, PATIENT},
    needs,
    negotiation::NO_UCX,
    netns::{Host, Net},
    process::{Peer, now_us},
    table,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cut {
    /// Packets are dropped, although both ends still have a carrier.
    Silent,
    /// One end loses its carrier.
    LinkDown,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    LostHost,
    /// The server is stopped first, for longer than the keepalive's deadline.
    LostHostAfterPause,
    /// Only UCX's network is cut. The control socket goes on working.
    UcxPath,
}

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for backend in BACKENDS.iter().filter(|b| ["tcp", "ucx-tcp"].contains(&b.name)) {
        for (cut, how) in [(Cut::Silent, "dropped"), (Cut::LinkDown, "down")] {
            for mode in ["idle", "load"] {
                // The address family matters for how a cut is reported, and not for what is in flight.
                for v6 in [false, true].into_iter().filter(|v6| scaled(*v6 == (mode == "idle"), true)) {
                    let name = format!("cut/{how}-{mode}-ipv{}/{}", if v6 { 6 } else { 4 }, backend.name);
                    trials.push(needs::netns(&name, move || run(backend, cut, mode, v6)));
                }
            }
        }
    }
    trials.push(needs::netns("cut/dropped-calls", dropped_calls));
    for (name, scheme, fault) in [
        ("lost-host", "auto", Fault::LostHost),
        ("lost-host", "ucx", Fault::LostHost),
        ("lost-host-after-pause", "auto", Fault::LostHostAfterPause),
        ("lost-host-after-pause", "ucx", Fault::LostHostAfterPause),
        ("ucx-path", "ucx", Fault::UcxPath),
    ] {
        trials.push(needs::netns(&format!("cut/calls-{name}/{scheme}"), move || not_a_pause(scheme, fault)));
    }
    for scheme in ["tcp", "auto"] {
        trials.push(needs::netns(&format!("cut/calls-after-a-rest/{scheme}"), move || after_a_rest(scheme)));
    }
    trials
}

/// Both sides watch their peer again as soon as a call waits on a connection that was idle.
fn after_a_rest(scheme: &str) -> Outcome {
    let net = Net::new();
    let mut server = Peer::start_in(Some(&net.host(Host::A)), "server", &[NO_UCX]);
    let address = server.ask(&format!("serve {scheme}://10.77.0.1:0 {PATIENT}"), "serving").get("addr").to_owned();
    let mut client = Peer::start_in(Some(&net.host(Host::B)), "client", &[NO_UCX]);
    client.say(&format!("calls {address} check=lost-after-rest {PATIENT}"));
    let mut wait_for = |count: &str, value: u64| {
        Wait::up_to(Duration::from_secs(60))
            .every(Duration::from_millis(20))
            .blocking(&format!("{count} is {value}"), || server.ask("served", "served").number(count) == value);
    };
    wait_for("started", 2);
    set(&net, Cut::Silent, true);
    let since = Instant::now();
    wait_for("running", 0);
    assert_eq!(client.expect("called").get("ok"), "true", "{}", client.log());
    let took = since.elapsed();
    println!("both sides have given up {took:.1?} after the cut");
    // The kernel's keepalive of a resting connection would take half a minute.
    assert!(took < Duration::from_secs(10));
    Ok(())
}

/// The calls of a `tcp://` channel, which has no heartbeat, end as soon as those of others.
fn dropped_calls() -> Outcome {
    let net = Net::new();
    let mut server = Peer::start_in(Some(&net.host(Host::A)), "server", &[NO_UCX]);
    let address = server.ask("serve tcp://10.77.0.1:0", "serving").get("addr").to_owned();
    let mut client = Peer::start_in(Some(&net.host(Host::B)), "client", &[NO_UCX]);
    client.say(&format!("storm {address} size=100"));
    client.expect("calls-well");
    let since = now_us();
    set(&net, Cut::Silent, true);
    // After 3 s. Until it gives up, the kernel would try for a quarter of an hour, and the call's own limit is a minute.
    let failed = client.expect("calls-fail").number("at") - since;
    println!("calls fail {} ms after the cut", failed / 1000);
    set(&net, Cut::Silent, false);
    client.expect("calls-well");
    client.ask("calm", "calm");
    client.quit();
    server.quit();
    Ok(())
}

/// Channels wait for a paused server, and do not mistake these faults for that.
fn not_a_pause(scheme: &str, fault: Fault) -> Outcome {
    let net = Net::new();
    let env: &[_] = if scheme == "ucx" { &[("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "eth1")] } else { &[NO_UCX] };
    let mut server = Peer::start_in(Some(&net.host(Host::A)), "server", env);
    let address = server.ask(&format!("serve {scheme}://10.77.0.1:0 {PATIENT}"), "serving").get("addr").to_owned();
    let mut client = Peer::start_in(Some(&net.host(Host::B)), "client", env);
    client.say(&format!("storm {address} size=10 callers=1 {PATIENT}"));
    assert!(client.expect("calls-well").get("transport").starts_with(if scheme == "ucx" { "ucx" } else { "tcp" }));
    if fault == Fault::LostHostAfterPause {
        server.stop();
        std::thread::sleep(Duration::from_secs(3));
        assert!(!client.has_said("calls-fail"), "a paused server was given up:\n{}", client.log());
    }
    net.drop_packets(u32::from(fault == Fault::UcxPath), true);
    let since = now_us();
    if fault != Fault::UcxPath {
        net.drop_packets(1, true);
    }
    let failed = client.expect("calls-fail");
    let took = Duration::from_micros(failed.number("at").saturating_sub(since));
    println!("{fault:?} over {scheme}: {} after {took:.1?}", failed.get("text"));
    let says = |text| failed.get("text").contains(text);
    let is_explained = match fault {
        // The server may notice it first.
        Fault::UcxPath => says("nothing arrives over ucx") || (says("without a goodbye") && server.stat("failed") > 0),
        _ => says("timed out"),
    };
    // The call's own limit is a minute. The tests of `proto/pause.rs` check the exact times.
    assert!(is_explained && took < Duration::from_secs(10), "{failed:?}");
    Ok(())
}

fn run(backend: &Backend, cut: Cut, mode: &str, v6: bool) -> Outcome {
    let net = Net::new();
    net.only(v6);
    let mut env = backend.env.to_vec();
    env.push(("UCX_NET_DEVICES", "eth0"));
    let mut server = Peer::start_in(Some(&net.host(Host::A)), "server", &env);
    let host = Net::address(Host::A, v6);
    let host = if v6 { format!("[{host}]") } else { host.to_string() };
    let address = server.listen(&format!("{}://{host}:0 mode={mode} {PATIENT}", backend.scheme));
    let mut client = Peer::start_in(Some(&net.host(Host::B)), "client", &env);
    let opened = client.connect(&format!("{address} mode={mode} {PATIENT}"));
    assert!(opened.get("transport").starts_with(backend.lane), "{opened:?}");
    let accepted = server.expect("accepted");
    if mode == "load" {
        client.ask(&format!("loaded {}", opened.get("id")), "loaded");
    }
    let since = now_us();
    set(&net, cut, true);
    for (peer, id) in [(&mut client, opened.get("id")), (&mut server, accepted.get("id"))] {
        let ended = peer.expect_of("ended", id);
        let failure = if cut == Cut::Silent { "packets dropped" } else { "link down" };
        table::check(&format!("{failure}, {mode}"), backend.name, since, &ended);
        assert!(["Reset", "TimedOut", "Unreachable"].contains(&ended.get("kind")), "{ended:?}");
        assert_eq!(ended.get("pending"), "", "operations did not end: {ended:?}");
        assert!(mode == "idle" || ended.number("frames") > 0, "no load: {ended:?}");
    }
    client.check_balance();
    server.check_balance();
    set(&net, cut, false);
    // The first packets look up the neighbours again.
    let again = client.ask(&format!("connect {address} mode={mode} {PATIENT}"), "connected");
    // This reports a server that has died.
    server.stat("connections");
    assert_eq!(again.get("ok"), "true", "{again:?}");
    assert!(again.get("transport").starts_with(backend.lane), "{again:?}");
    client.say(&format!("abort {}", again.get("id")));
    client.expect("ended");
    server.expect("ended");
    client.check_balance();
    server.check_balance();
    client.quit();
    server.quit();
    Ok(())
}

fn set(net: &Net, cut: Cut, on: bool) {
    match cut {
        Cut::Silent => net.drop_packets(0, on),
        Cut::LinkDown => net.link_down(0, on),
    }
}
