//! Connecting and listening fail with the right kind of error and in time. If there is another address, it is tried.

use libtest_mimic::Trial;

use crate::{
    Outcome, needs,
    negotiation::{NO_UCX, check_fallback},
    netns::{Host, Net},
    process::{Env, Line, Peer, SHARED_MEMORY, soon},
};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("connect/refused", refused),
        needs::netns("connect/unreachable", unreachable),
        needs::netns("connect/unknown-name", unknown_name),
        needs::netns("connect/dead-name-server", dead_name_server),
        needs::netns("connect/timeout", timeout),
        needs::netns("connect/several-addresses", several_addresses),
        needs::netns("connect/an-address-that-drops", an_address_that_drops),
        needs::netns("connect/an-address-that-cannot-serve", an_address_that_cannot_serve),
        needs::netns("connect/link-local", link_local),
        Trial::test("listen/errors", listen_errors),
        Trial::test("listen/no-descriptors", no_descriptors),
        Trial::test("listen/few-descriptors", few_descriptors),
        Trial::test("listen/both-sides-name-the-cause-of-tcp", both_sides_name_the_cause),
        Trial::test("listen/small-files", small_files),
    ]
}

fn fails(peer: &mut Peer, connect: &str, kind: &str, text: &str) -> Line {
    let line = peer.ask(&format!("connect {connect}"), "connected");
    assert_eq!((line.get("ok"), line.get("kind")), ("false", kind), "{connect}: {line:?}");
    println!("{connect}: {} after {} ms", line.get("text"), line.get("ms"));
    assert!(line.get("text").contains(text), "{connect}: {line:?}");
    peer.check_balance();
    line
}

fn refused() -> Outcome {
    let port = {
        // The socket is bound but does not listen. So nobody else can take the port, and the system refuses clients.
        let socket = rustix::net::socket(rustix::net::AddressFamily::INET, rustix::net::SocketType::STREAM, None);
        let socket = socket.expect("a socket");
        let any = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        rustix::net::bind(&socket, &any).expect("bind");
        let bound = rustix::net::getsockname(&socket).expect("bound");
        let port = std::net::SocketAddr::try_from(bound).expect("an IPv4 address").port();
        (port, socket)
    };
    let (port, _socket) = port;
    let mut client = Peer::start("client", &[("UCX_TLS", "tcp")]);
    for scheme in ["tcp", "ucx", "auto"] {
        let line = fails(&mut client, &format!("{scheme}://127.0.0.1:{port}"), "Refused", "");
        assert!(line.number("ms") < 3000, "{line:?}");
    }
    fails(&mut client, "unix:///tmp/ucrpc-nobody-listens-here.sock", "Refused", "");
    fails(&mut client, "mem://nobody", "Refused", "nobody listens");
    client.quit();
    Ok(())
}

fn unreachable() -> Outcome {
    let net = Net::new();
    let mut client = Peer::start_in(Some(&net.host(Host::A)), "client", &[NO_UCX]);
    for address in ["tcp://192.0.2.1:80", "tcp://[2001:db8::1]:80"] {
        let line = fails(&mut client, address, "Unreachable", "");
        assert!(line.number("ms") < 3000, "{line:?}");
    }
    // A missing host on our own network. The system notices that nobody answers for its address.
    fails(&mut client, "tcp://10.77.0.99:80 connect_timeout_ms=15000", "Unreachable", "");
    client.quit();
    Ok(())
}

fn unknown_name() -> Outcome {
    let net = Net::new();
    net.hosts_file(Host::A, "127.0.0.1 localhost\n");
    let mut client = Peer::start_in(Some(&net.host(Host::A)), "client", &[NO_UCX]);
    fails(&mut client, "tcp://no-such-host.invalid:80", "Unreachable", "no-such-host.invalid");
    client.quit();
    Ok(())
}

/// All packets are dropped on the way, so only the deadline ends the attempt.
fn timeout() -> Outcome {
    let net = Net::new();
    net.know_neighbour(0);
    net.drop_packets(0, true);
    let mut client = Peer::start_in(Some(&net.host(Host::A)), "client", &[NO_UCX]);
    for (scheme, ms) in [("tcp", 300), ("auto", 1500)] {
        let line = fails(&mut client, &format!("{scheme}://10.77.0.2:80 connect_timeout_ms={ms}"), "TimedOut", "");
        assert!((ms..ms + 2000).contains(&line.number("ms")), "{line:?}");
    }
    client.quit();
    Ok(())
}

/// The first address of a name refuses or does not exist, and another one works.
fn several_addresses() -> Outcome {
    let net = Net::new();
    // 127.0.0.2 refuses, 192.0.2.1 has no route, 127.0.0.1 works.
    net.hosts_file(Host::A, "127.0.0.1 localhost\n127.0.0.2 two\n127.0.0.1 two\n192.0.2.1 three\n127.0.0.2 three\n127.0.0.1 three\n127.0.0.2 none\n127.0.0.3 none\n");
    let host = net.host(Host::A);
    let mut server = Peer::start_in(Some(&host), "server", &[("UCX_TLS", "tcp")]);
    let address = server.listen("auto://127.0.0.1:0 mode=echo");
    let port = address.rsplit_once(':').expect("a port").1.to_owned();
    let mut client = Peer::start_in(Some(&host), "client", &[("UCX_TLS", "tcp")]);
    for name in ["two", "three"] {
        for scheme in ["tcp", "auto"] {
            let line = client.connect(&format!("{scheme}://{name}:{port} mode=ping"));
            client.expect_of("echoed", line.get("id"));
            client.say(&format!("close {}", line.get("id")));
            assert_eq!(client.expect("closed").get("ok"), "true");
            client.expect("ended");
        }
    }
    fails(&mut client, &format!("tcp://none:{port}"), "Refused", "");
    client.check_balance();
    client.quit();
    server.check_balance();
    server.quit();
    Ok(())
}

/// The first address of a name drops all packets. The second one is tried long before the time is over.
fn an_address_that_drops() -> Outcome {
    let net = Net::new();
    net.hosts_file(Host::A, "127.0.0.1 localhost\n10.77.0.2 two\n10.77.1.2 two\n10.77.0.2 late\n10.77.1.99 late\n");
    let mut server = Peer::start_in(Some(&net.host(Host::B)), "server", &[NO_UCX]);
    let address = server.listen("auto://0.0.0.0:0 mode=echo");
    let port = address.rsplit_once(':').expect("a port").1.to_owned();
    net.know_neighbour(0);
    net.drop_packets(0, true);
    let mut client = Peer::start_in(Some(&net.host(Host::A)), "client", &[NO_UCX]);
    for (scheme, timeout) in [("tcp", 5000), ("auto", 5000), ("tcp", 400)] {
        let command = format!("connect {scheme}://two:{port} mode=ping connect_timeout_ms={timeout}");
        // A busy machine may miss the shortest timeout.
        let line = (0..3)
            .map(|_| client.ask(&command, "connected"))
            .find(|line| line.get("ok") == "true")
            .expect("the second address is reached in time");
        println!("{scheme}, {timeout} ms at most: open after {} ms", line.get("ms"));
        assert!(line.number("ms") >= timeout.min(400) / 2 - 50, "the first address was not tried: {line:?}");
        assert!(line.number("ms") < 2000, "{line:?}");
        client.expect_of("echoed", line.get("id"));
        client.say(&format!("close {}", line.get("id")));
        assert_eq!(client.expect("closed").get("ok"), "true");
        client.expect("ended");
    }
    // One address drops all packets, and the other does not exist. So only the deadline ends the attempt.
    let line = fails(&mut client, &format!("tcp://late:{port} connect_timeout_ms=1000"), "TimedOut", "");
    assert!((1000..3000).contains(&line.number("ms")), "{line:?}");
    client.check_balance();
    client.quit();
    server.check_balance();
    server.quit();
    Ok(())
}

/// The first address of a name takes the connection, and then rejects it or says nothing. The second one serves.
fn an_address_that_cannot_serve() -> Outcome {
    let net = Net::new();
    // The system prefers the first one.
    net.hosts_file(Host::A, "127.0.0.1 first\n127.0.0.2 first\n127.0.0.1 only\n127.0.0.3 only\n");
    let host = net.host(Host::A);
    let mut server = Peer::start_in(Some(&host), "server", &[NO_UCX]);
    let address = server.listen("auto://127.0.0.2:0 mode=echo");
    let port = address.rsplit_once(':').expect("a port").1.to_owned();
    let mut other = Peer::start_in(Some(&host), "other", &[NO_UCX]);
    other.listen(&format!("ucx://127.0.0.1:{port}"));
    let mut client = Peer::start_in(Some(&host), "client", &[NO_UCX]);
    for (hangs, kind) in [(false, "NoUcx"), (true, "TimedOut")] {
        if hangs {
            other.stop();
        }
        let line = client.connect(&format!("auto://first:{port} mode=ping connect_timeout_ms=20000"));
        client.expect_of("echoed", line.get("id"));
        client.say(&format!("close {}", line.get("id")));
        assert_eq!(client.expect("closed").get("ok"), "true");
        client.expect("ended");
        fails(&mut client, &format!("auto://only:{port} connect_timeout_ms=1000"), kind, "127.0.0.1");
    }
    other.go_on();
    // Over `tcp://` nothing is agreed first, so the first call finds out, and the next one reaches the other address.
    let address = server.ask("serve tcp://127.0.0.2:0", "serving").get("addr").to_owned();
    let port = address.rsplit_once(':').expect("a port").1.to_owned();
    other.listen(&format!("tcp://127.0.0.1:{port}"));
    client.say(&format!("storm tcp://first:{port} size=100"));
    client.expect("calls-fail");
    client.expect("calls-well");
    client.ask("calm", "calm");
    client.quit();
    server.ask("unserve", "unserved");
    server.check_balance();
    server.quit();
    Ok(())
}

fn dead_name_server() -> Outcome {
    let net = Net::new();
    net.ask_b_for_names();
    net.know_neighbour(0);
    net.drop_packets(0, true);
    let mut client = Peer::start_in(Some(&net.host(Host::A)), "client", &[NO_UCX]);
    client.say("storm tcp://node7.test:80 size=100 timeout_ms=2000");
    let line = client.expect("calls-fail");
    assert!(line.get("text").contains("while waiting for the name server (tcp://node7.test:80)"), "{line:?}");
    Ok(())
}

/// Such an address needs the name or the number of an interface.
fn link_local() -> Outcome {
    let net = Net::new();
    let mut server = Peer::start_in(Some(&net.host(Host::B)), "server", &[NO_UCX]);
    let address = server.listen("auto://[fe80::2%eth0]:0 mode=echo");
    let port = address.rsplit_once(':').expect("a port").1.to_owned();
    let mut client = Peer::start_in(Some(&net.host(Host::A)), "client", &[NO_UCX]);
    let line = client.connect(&format!("auto://[fe80::2%eth0]:{port} mode=ping"));
    client.expect_of("echoed", line.get("id"));
    client.quit();
    // The server names itself with the number of the interface.
    let mut neighbour = Peer::start_in(Some(&net.host(Host::B)), "neighbour", &[NO_UCX]);
    neighbour.connect(&format!("{address} mode=ping"));
    neighbour.quit();
    server.quit();
    Ok(())
}

fn listen_errors() -> Outcome {
    let mut server = Peer::start("server", &[NO_UCX]);
    let used = server.listen("tcp://127.0.0.1:0 mode=echo");
    let path = format!("/tmp/ucrpc-listen-{}.sock", std::process::id());
    server.listen(&format!("unix://{path} mode=echo"));
    for (address, kind, text) in [
        (used.as_str(), "Invalid", "in use"),
        ("tcp://192.0.2.1:0", "Invalid", "Cannot assign"),
        (&format!("unix://{path}"), "Invalid", "listens there"),
        ("unix:///nonexistent-folder/x.sock", "Invalid", "No such file"),
        ("tcp://no-such-host.invalid:0", "Unreachable", "no-such-host.invalid"),
        ("tcp://127.0.0.1", "Invalid", "port"),
        ("http://127.0.0.1:80", "Invalid", "scheme"),
    ] {
        let line = server.ask(&format!("listen {address}"), "listening");
        println!("{address}: {}", line.get("text"));
        assert_eq!((line.get("ok"), line.get("kind")), ("false", kind), "{address}: {line:?}");
        assert!(line.get("text").contains(text), "{address}: {line:?}");
        assert!(address != used || line.get("text").starts_with("can't listen on"), "{line:?}");
    }
    // The first listener still works.
    let mut client = Peer::start("client", &[NO_UCX]);
    client.connect(&format!("{used} mode=ping"));
    client.expect("echoed");
    client.quit();
    let _ = std::fs::remove_file(path);
    Ok(())
}

/// Neither side has UCX, but on one host that is not why they use TCP.
fn both_sides_name_the_cause() -> Outcome {
    const ENV: Env<'static> = &[NO_UCX, (SHARED_MEMORY, "1")];
    let mut server = Peer::start("server", ENV);
    let mut client = Peer::start("client", ENV);
    let tcp_only = server.listen("tcp://127.0.0.1:0 mode=echo").replacen("tcp://", "auto://", 1);
    check_fallback(&mut server, &mut client, &tcp_only, ("PeerHasNone", "tcp only"), ("Disabled", "tcp only"));
    let auto = server.listen("auto://127.0.0.1:0 mode=echo");
    client.ask("fds more=4", "fds");
    let shortage = ("NoSharedMemory", "few descriptors left");
    check_fallback(&mut server, &mut client, &auto, shortage, shortage);
    client.ask("fds more=0", "fds");
    client.quit();
    server.quit();
    Ok(())
}

/// A server takes about as many clients over shared memory as over TCP. The last ones stay on TCP, and know why, until there are
/// more descriptors.
fn few_descriptors() -> Outcome {
    const LEFT: usize = 64;
    const ENV: Env<'static> = &[NO_UCX, (SHARED_MEMORY, "1")];
    let mut server = Peer::start("server", ENV);
    let address = server.listen("auto://127.0.0.1:0");
    let mut client = Peer::start("client", ENV);
    server.ask(&format!("fds more={LEFT}"), "fds");
    let opened: Vec<Line> = (0..LEFT - 8).map(|_| client.connect(&address)).collect();
    let shared = opened.iter().filter(|line| line.get("transport") == "shared memory").count();
    assert!((LEFT / 2..opened.len()).contains(&shared), "{shared} of {} share memory", opened.len());
    let last = &opened[opened.len() - 1];
    assert_eq!((last.get("transport"), last.get("reason")), ("tcp", "NoSharedMemory"), "{last:?}");
    assert!(last.get("text").contains("few descriptors left"), "{last:?}");
    client.quit();
    server.check_balance();
    let address = server.ask("serve auto://127.0.0.1:0", "serving").get("addr").to_owned();
    server.ask("fds more=6", "fds");
    let mut client = Peer::start("client", ENV);
    client.ask(&format!("calls {address} check=comes-back"), "on-tcp");
    server.ask("fds more=0", "fds");
    let called = client.expect("called");
    assert_eq!((called.get("ok"), called.get("transport")), ("true", "shared memory"), "{called:?}");
    client.quit();
    server.quit();
    Ok(())
}

/// The system counts shared memory as files, and ends a process that exceeds their limit.
fn small_files() -> Outcome {
    const ENV: Env<'static> = &[NO_UCX, (SHARED_MEMORY, "1")];
    let mut server = Peer::start("server", ENV);
    let path = format!("/tmp/ucrpc-files-{}.sock", std::process::id());
    let addresses = ["auto://127.0.0.1:0".to_owned(), format!("shm://{path}")].map(|address| server.listen(&address));
    let mut client = Peer::start("client", ENV);
    client.ask("files most=300000", "files");
    let opened = client.connect(&addresses[0]);
    assert_eq!((opened.get("transport"), opened.get("reason")), ("tcp", "NoSharedMemory"), "{opened:?}");
    assert!(opened.get("text").contains("ulimit -f"), "{opened:?}");
    // With `shm://` there is no other way, so a frame that does not fit goes through the socket.
    let opened = client.connect(&addresses[1]);
    for (count, size) in [(200, 100_000), (20, 1_000_000), (200, 100_000)] {
        client.say(&format!("bodies {} count={count} size={size}", opened.get("id")));
        assert_eq!(client.expect("sent").number("ok"), count);
    }
    assert!(!client.has_said("ended"), "{}", client.log());
    client.quit();
    server.quit();
    Ok(())
}

/// A server that has run out of descriptors pauses without spinning, and continues when some are free.
fn no_descriptors() -> Outcome {
    const MANY: usize = 12;
    let mut server = Peer::start("server", &[NO_UCX]);
    let address = server.listen("tcp://127.0.0.1:0 mode=echo");
    let mut client = Peer::start("client", &[NO_UCX]);
    server.ask("fds more=3", "fds");
    for _ in 0..MANY {
        client.say(&format!("connect {address} mode=ping connect_timeout_ms=20000"));
    }
    client.expect("connected");
    soon().blocking("the server runs out of descriptors", || server.stat("accept_pauses") > 0);
    // It waits between two attempts to accept.
    let (start, pauses) = (std::time::Instant::now(), server.stat("accept_pauses"));
    std::thread::sleep(std::time::Duration::from_millis(500));
    testkit::wait::eventually("it tries again", || server.stat("accept_pauses") > pauses);
    let more = server.stat("accept_pauses") - pauses;
    assert!(u128::from(more) <= start.elapsed().as_millis() / 33, "{more} tries in {:?}", start.elapsed());
    // Clients that are already connected are served.
    let now = crate::process::now_us();
    while client.expect("echoed").number("at") < now {}
    server.ask("fds more=0", "fds");
    for _ in 1..MANY {
        assert_eq!(client.expect("connected").get("ok"), "true");
    }
    for _ in 0..MANY {
        server.expect("accepted");
    }
    client.quit();
    for _ in 0..MANY {
        server.expect("ended");
    }
    server.check_balance();
    server.quit();
    Ok(())
}
