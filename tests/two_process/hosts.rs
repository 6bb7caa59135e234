//! Two hosts in network namespaces, with the variety of real networks: MTUs, asymmetric routes, two NICs, and wildcard
//! listeners.

use std::{collections::BTreeSet, net::Ipv4Addr};

use libtest_mimic::Trial;
use testkit::relay::{Pass, Relay};

use crate::{
    Outcome,
    death::PATIENT,
    needs,
    netns::{Host, Net, within},
    process::{Env, Line, Peer},
};

struct Way {
    name: &'static str,
    env: Env<'static>,
    scheme: &'static str,
    lane: &'static str,
}

const WAYS: &[Way] = &[
    Way { name: "tcp", env: &[("UCRPC_UCX_LIBRARY", "none")], scheme: "tcp", lane: "tcp" },
    Way { name: "ucx-tcp", env: &[("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "eth0")], scheme: "ucx", lane: "ucx (tcp" },
];

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for way in WAYS {
        for mtu in [1400, 1500, 9000] {
            for v6 in [false, true] {
                let name = format!("hosts/mtu-{mtu}-ipv{}/{}", if v6 { 6 } else { 4 }, way.name);
                trials.push(needs::netns(&name, move || mtu_of(way, mtu, v6)));
            }
        }
        trials.push(needs::netns(&format!("hosts/asymmetric/{}", way.name), || asymmetric(way)));
        for listen in ["0.0.0.0", "[::]"] {
            let name = format!("hosts/listen-on-{listen}/{}", way.name);
            trials.push(needs::netns(&name, move || wildcard(way, listen)));
        }
    }
    trials.push(needs::netns("hosts/ucx-on-the-other-nic", other_nic));
    trials.push(needs::netns("hosts/ucx-listens-only-on-the-interface-of-its-address", one_interface));
    trials.push(needs::netns("hosts/ucx-bypasses-no-proxy", proxy));
    trials.push(needs::netns("hosts/ucx-bypasses-no-sidecar-on-the-servers-own-address", sidecar));
    trials
}

fn text_of(host: Host, v6: bool) -> String {
    let address = Net::address(host, v6);
    if v6 { format!("[{address}]") } else { address.to_string() }
}

/// Sends frames of all sizes back and forth over one connection. Returns the report of its opening.
pub(crate) fn talk(client: &mut Peer, address: &str, lane: &str) -> Line {
    let opened = client.connect(&format!("{address} mode=ping {PATIENT}"));
    assert!(opened.get("transport").starts_with(lane), "{address}: {opened:?}");
    let id = opened.get("id").to_owned();
    while client.expect_of("echoed", &id).number("count") < 20 {}
    client.say(&format!("close {id}"));
    assert_eq!(client.expect_of("closed", &id).get("ok"), "true");
    client.expect_of("ended", &id);
    opened
}

pub(crate) fn end(mut client: Peer, mut server: Peer) -> Outcome {
    client.check_balance();
    server.check_balance();
    client.quit();
    server.quit();
    Ok(())
}

fn start(net: &Net, way: &Way, listen: &str) -> (Peer, Peer, String) {
    let mut server = Peer::start_in(Some(&net.host(Host::A)), "server", way.env);
    let address = server.listen(&format!("{}://{listen}:0 mode=echo {PATIENT}", way.scheme));
    let client = Peer::start_in(Some(&net.host(Host::B)), "client", way.env);
    let port = address.rsplit_once(':').expect("a port").1.to_owned();
    (client, server, port)
}

fn mtu_of(way: &Way, mtu: u32, v6: bool) -> Outcome {
    let net = Net::new();
    net.only(v6);
    net.set_mtu(0, mtu);
    let host = text_of(Host::A, v6);
    let (mut client, server, port) = start(&net, way, &host);
    talk(&mut client, &format!("{}://{host}:{port}", way.scheme), way.lane);
    end(client, server)
}

/// Packets use `eth0` in one direction, and `eth1` in the other.
fn asymmetric(way: &Way) -> Outcome {
    let net = Net::new();
    net.answer_by(Host::A, 1);
    let host = text_of(Host::A, false);
    let (mut client, server, port) = start(&net, way, &host);
    let before = (net.packets_sent(Host::A, 0), net.packets_sent(Host::A, 1));
    talk(&mut client, &format!("{}://{host}:{port}", way.scheme), way.lane);
    let after = (net.packets_sent(Host::A, 0), net.packets_sent(Host::A, 1));
    let sent = (after.0 - before.0, after.1 - before.1);
    assert!(sent.1 > 10 && sent.1 > 5 * sent.0, "the answers went the way they came: {before:?} {after:?}");
    end(client, server)
}

/// Clients reach a listener on all addresses through each of them. With `[::]` this includes IPv4.
fn wildcard(way: &Way, listen: &str) -> Outcome {
    let net = Net::new();
    let (mut client, server, port) = start(&net, way, listen);
    let mut hosts = vec!["10.77.0.1", "10.77.1.1"];
    if listen == "[::]" {
        hosts.extend(["[fd77:0::1]", "[fd77:1::1]"]);
    }
    for host in hosts {
        talk(&mut client, &format!("{}://{host}:{port}", way.scheme), way.lane);
    }
    end(client, server)
}

/// Our own handshake uses `eth0`, and UCX uses `eth1`.
fn other_nic() -> Outcome {
    let env: Env<'_> = &[("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "eth1"), ("UCX_TCP_CONN_NB", "y")];
    let net = Net::new();
    let way = Way { name: "auto", env: &[], scheme: "auto", lane: "ucx (tcp/eth1" };
    let mut server = Peer::start_in(Some(&net.host(Host::A)), "server", env);
    let address = server.listen(&format!("auto://10.77.0.1:0 mode=echo {PATIENT}"));
    let mut client = Peer::start_in(Some(&net.host(Host::B)), "client", env);
    let before = net.packets_sent(Host::B, 1);
    talk(&mut client, &address, way.lane);
    assert!(net.packets_sent(Host::B, 1) - before > 100, "nothing went by eth1");
    client.quit();
    server.expect("ended");
    server.check_balance();
    server.quit();
    Ok(())
}

/// The addresses on which anything listens in the network namespace of a process.
fn listening(peer: &Peer) -> BTreeSet<String> {
    let table = std::fs::read_to_string(format!("/proc/{}/net/tcp", peer.id())).expect("the table of sockets");
    let address = |line: &str| {
        let [_, local, _, "0A", ..] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        Some(Ipv4Addr::from(u32::from_str_radix(local.split_once(':')?.0, 16).ok()?.to_ne_bytes()).to_string())
    };
    table.lines().filter_map(address).collect()
}

fn one_interface() -> Outcome {
    for (listen, client_host, devices, of_server, of_client) in [
        ("127.0.0.1", Host::A, None, &["127.0.0.1"][..], &["127.0.0.1"][..]),
        ("10.77.1.1", Host::B, None, &["10.77.1.1"], &["10.77.1.2"]),
        ("10.77.1.1", Host::B, Some("eth0"), &["10.77.0.1", "10.77.1.1"], &["10.77.0.2"]),
    ] {
        let net = Net::new();
        let env: Vec<_> = [("UCX_TLS", "tcp")].into_iter().chain(devices.map(|it| ("UCX_NET_DEVICES", it))).collect();
        let mut server = Peer::start_in(Some(&net.host(Host::A)), "server", &env);
        let address = server.listen(&format!("ucx://{listen}:0 mode=echo {PATIENT}"));
        let mut client = Peer::start_in(Some(&net.host(client_host)), "client", &env);
        talk(&mut client, &address, "ucx (tcp");

        for (peer, expected) in [(&server, of_server), (&client, of_client)] {
            assert_eq!(Vec::from_iter(listening(peer)), expected);
        }
        client.quit();
        server.expect("ended");
        server.quit();
    }
    Ok(())
}

/// As with Linkerd, the client dials another host, and the server's socket has its own address as its peer.
fn sidecar() -> Outcome {
    for (allows, lane) in [("", "tcp"), ("yes", "ucx (tcp/eth0")] {
        let net = Net::new();
        let env = [("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "eth0"), ("UCRPC_BYPASS_PROXY", allows)];
        let (pod, ip) = (net.host(Host::A), Net::address(Host::A, false));
        let mut server = Peer::start_in(Some(&pod), "server", &env);
        let address = server.listen(&format!("auto://{ip}:0 mode=echo {PATIENT}"));
        let listener = within(&pod, || std::net::TcpListener::bind((ip, 0))).expect("a port");
        let outer = format!("auto://{}", listener.local_addr().expect("bound"));

        std::thread::spawn(move || {
            let (outer, _) = listener.accept().expect("the client");
            let inner = within(&pod, || std::net::TcpStream::connect(address.trim_start_matches("auto://")));
            let inner = inner.expect("the server");
            let pass = |mut from: &std::net::TcpStream, mut to: &std::net::TcpStream| {
                _ = std::io::copy(&mut from, &mut to);
                _ = to.shutdown(std::net::Shutdown::Write);
            };
            std::thread::scope(|scope| {
                scope.spawn(|| pass(&outer, &inner));
                pass(&inner, &outer);
            });
        });

        let mut client = Peer::start_in(Some(&net.host(Host::B)), "client", &env);
        let opened = talk(&mut client, &outer, lane);
        assert!(lane != "tcp" || opened.get("text").contains("UCRPC_BYPASS_PROXY"), "{opened:?}");
        client.quit();
        server.expect("ended");
        server.quit();
    }
    Ok(())
}

/// As with `ssh -L`, each side's socket has a loopback peer, although the other side is on another host.
fn proxy() -> Outcome {
    for (client_allows, server_allows, lane) in
        [("", "yes", "tcp"), ("yes", "", "tcp"), ("yes", "yes", "ucx (tcp/eth0")]
    {
        let net = Net::new();
        let env = |allows| [("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "eth0"), ("UCRPC_BYPASS_PROXY", allows)];
        let far = net.host(Host::A);
        let mut server = Peer::start_in(Some(&far), "server", &env(server_allows));
        let address = server.listen(&format!("auto://127.0.0.1:0 mode=echo {PATIENT}"));
        let forward =
            move |link: testkit::relay::Link| within(&far, || link.forward_through(|_| Pass::All, |_| Pass::All));
        let relay = within(&net.host(Host::B), || Relay::start(&address, forward));

        let mut client = Peer::start_in(Some(&net.host(Host::B)), "client", &env(client_allows));
        let opened = talk(&mut client, relay.address(), lane);
        assert!(lane != "tcp" || opened.get("text").contains("UCRPC_BYPASS_PROXY"), "{opened:?}");
        client.quit();
        server.expect("ended");
        server.quit();
    }
    Ok(())
}
