//! Peers of a later release. What it adds is skipped. If it begins in a way that nobody here can read, it learns that.
//!
//! The releases must get along with them, too, as far as they can.

use std::{
    io::Write,
    net::{Shutdown, SocketAddr},
};

use libtest_mimic::Trial;
use testkit::{
    raw::{Raw, hello as greeting},
    relay::Relay,
    releases,
};
use ucrpc::transport::proto::{
    hello::{self, Message, Reject, Want},
    negotiate::RejectCode,
};

use crate::{
    Outcome,
    negotiation::NO_UCX,
    process::{Env, PROGRAM, Peer},
    relay::HandshakeRelay,
    released::Release,
};

pub(crate) fn trials() -> Vec<Trial> {
    type Run = fn(Env<'_>, bool) -> Outcome;
    const ALL: &[(&str, Run)] =
        &[("more-in-the-hello", more), ("another-hello", another_hello), ("another-server", another_server)];
    let mut trials = Vec::new();
    for &(name, run) in ALL {
        trials.push(Trial::test(format!("future/{name}"), move || run(&[NO_UCX], false)));
        for Release { commit, peer, .. } in releases::chosen().map(Release::new) {
            let check = move || run(&[NO_UCX, (PROGRAM, peer)], commit == "ec01c64");
            trials.push(Trial::test(format!("future/released/{commit}/{name}"), check).with_ignored_flag(true));
        }
    }
    trials
}

fn port(address: &str) -> SocketAddr {
    address.split_once("://").expect("an address").1.parse().expect("an address and a port")
}

/// Each side takes the other for a later release, which has more to say and speaks the same version. All ways work.
fn more(env: Env<'_>, _: bool) -> Outcome {
    let with_ucx = [&env[1..], &[("UCX_TLS", "tcp")]].concat();
    for (env, over) in [(env, "tcp"), (&with_ucx, "ucx (tcp")] {
        let (mut server, mut client) = (Peer::start("server", env), Peer::start("client", env));
        let address = server.listen("auto://127.0.0.1:0 mode=echo");
        let relay = HandshakeRelay::start_later(port(&address));
        let opened = client.connect(&format!("auto://{} mode=ping", relay.address()));
        assert!(opened.get("transport").starts_with(over), "{opened:?}");
        while client.expect("echoed").number("count") < 5 {}
    }
    Ok(())
}

/// A client begins with another major version, or with a field that must not be skipped. The server says that it cannot
/// read this, in words of version 1, and serves others. The first release only closes the connection.
fn another_hello(env: Env<'_>, is_first_release: bool) -> Outcome {
    let mut server = Peer::start("server", env);
    let address = server.listen("auto://127.0.0.1:0 mode=echo");
    let good = hello::encode(&Message::ClientHello(greeting(Want::Auto)));
    let mut major = good.clone();
    major[4] = 2;
    let mut required = crate::relay::later(good);
    let field = required.len() - 8;
    required[field] = 0x80;
    for (bytes, why) in [(major, "version 2"), (required, "required field 0x8064")] {
        let mut raw = Raw::connect(&port(&address).to_string());
        raw.write(&bytes);
        if !is_first_release {
            let Message::Reject(Reject { code, text }) = raw.answer() else { panic!("no reject") };
            assert_eq!(code, RejectCode::Hello.to_wire(), "{text}");
            assert!(text.contains(why), "{text}");
        }
        raw.expect_closed(why);
        Raw::open(&port(&address).to_string());
        server.expect("accepted");
    }
    Ok(())
}

/// A server speaks only a later version of the hello. A channel goes on without one, and says why. The first release
/// reports what the server says.
fn another_server(env: Env<'_>, is_first_release: bool) -> Outcome {
    let (mut server, mut client) = (Peer::start("server", env), Peer::start("client", env));
    let address = server.ask("serve auto://127.0.0.1:0", "serving").get("addr").to_owned();
    let front = refuse_hellos(port(&address));
    if is_first_release {
        let failed = client.ask(&format!("connect auto://{front}"), "connected");
        assert_eq!((failed.get("ok"), failed.get("kind")), ("false", "Refused"), "{failed:?}");
        assert!(failed.get("text").contains("this side speaks 2"), "{failed:?}");
        return Ok(());
    }
    let called = client.ask(&format!("calls auto://{front} check=payloads"), "called");
    assert_eq!((called.get("ok"), called.get("transport")), ("true", "tcp"), "{called:?}\n{}", client.log());
    assert!(client.stat("fallbacks") > 0, "it says why");
    // Frames of the transport need the hello.
    let failed = client.ask(&format!("connect auto://{front}"), "connected");
    assert_eq!((failed.get("ok"), failed.get("kind")), ("false", "Version"), "{failed:?}");
    Ok(())
}

/// Relays to `server` what does not begin with a hello, and rejects the rest as a server of version 2 would.
fn refuse_hellos(server: SocketAddr) -> String {
    let relay = Relay::start(server, |mut link| {
        if link.magic() != Some(hello::MAGIC) {
            return link.forward();
        }

        let text = "peer speaks version 1 of the hello, this side speaks 2".to_owned();
        let reject = Message::Reject(Reject { code: RejectCode::Hello.to_wire(), text });
        let _ = link.client.write_all(&hello::encode(&reject));
        let _ = link.client.shutdown(Shutdown::Write);
        let _ = std::io::copy(&mut link.client, &mut std::io::sink());
    });
    relay.detach()
}
