//! Strangers on the Unix socket by which processes of one host come to share memory. Every user of the host can find
//! its name and connect to it.

use std::{
    fs,
    io::{ErrorKind, IoSliceMut},
    mem::MaybeUninit,
    net::{Shutdown, TcpListener},
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixStream},
    },
    time::Instant,
};

use libtest_mimic::Trial;
use rustix::{
    net::{RecvAncillaryBuffer, RecvFlags, recvmsg},
    process::Uid,
};
use testkit::raw::{CLOSES, Raw, hello};
use ucrpc::transport::__private::proto::{
    hello::{ClientHello, Message, Want},
    negotiate::{RejectCode, SHARED_MEMORY},
};

use super::hellos;
use crate::{
    Outcome, needs,
    negotiation::NO_UCX,
    process::{Env, LATER_USER, Peer, SHARED_MEMORY as SHARES, USER},
    relay::Side,
};

const ENV: Env<'static> = &[NO_UCX, (SHARES, "1")];
/// Nobody in particular.
const SOMEBODY: &str = "12345";

pub(super) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("hostile/invite/garbage", garbage),
        needs::root("hostile/invite/another-user", another_user),
        Trial::test("hostile/invite/leads-nowhere", leads_nowhere),
        needs::root("hostile/invite/gave-up-root", gave_up_root),
    ]
}

/// A server with one listener, and a client that shares memory with it.
struct InvitingPeer {
    server: Peer,
    witness: Peer,
    witness_id: String,
    address: String,
    invite: SocketAddr,
}

impl InvitingPeer {
    fn new() -> Self {
        let mut server = Peer::start("server", ENV);
        let address = server.listen("auto://127.0.0.1:0 mode=echo connect_timeout_ms=1500");
        let mut witness = Peer::start("witness", ENV);
        let opened = witness.connect(&format!("{address} mode=ping"));
        assert_eq!(opened.get("transport"), "shared memory", "{opened:?}");
        server.expect("accepted");
        let invite = invite_of(&server);
        Self { server, witness, witness_id: opened.get("id").to_owned(), address, invite }
    }

    fn knock(&self) -> Raw<UnixStream> {
        knock(&self.invite)
    }

    fn finish(mut self) -> Outcome {
        let now = crate::process::now_us();
        while self.witness.expect("echoed").number("at") < now {}
        self.witness.say(&format!("close {}", self.witness_id));
        assert_eq!(self.witness.expect("closed").get("ok"), "true");
        self.server.check_balance();
        self.witness.quit();
        self.server.quit();
        Ok(())
    }
}

/// The name of a process's Unix socket, found as anybody can find it.
fn invite_of(peer: &Peer) -> SocketAddr {
    let folder = format!("/proc/{}", peer.id());
    let fds = fs::read_dir(format!("{folder}/fd")).expect("proc").flatten();
    let sockets: Vec<_> = fds.filter_map(|fd| fs::read_link(fd.path()).ok()).collect();
    // The table has the sockets of all processes, and an abstract name can be any bytes.
    let table = String::from_utf8_lossy_owned(fs::read(format!("{folder}/net/unix")).expect("proc"));
    let name = table.lines().find_map(|line| {
        let [.., inode, name] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let is_its = sockets.iter().any(|socket| socket.as_os_str() == format!("socket:[{inode}]").as_str());
        name.strip_prefix('@').filter(|name| is_its && name.starts_with("ucrpc-"))
    });
    SocketAddr::from_abstract_name(name.expect("the server has a Unix socket")).expect("a short name")
}

fn knock(invite: &SocketAddr) -> Raw<UnixStream> {
    let stream = UnixStream::connect_addr(invite).expect("the socket is open to all");
    stream.set_read_timeout(Some(CLOSES)).expect("a timeout");
    Raw { stream, accept: None }
}

/// The hello of a client that shares memory.
fn shares() -> Message {
    let features = SHARED_MEMORY;
    Message::ClientHello(ClientHello { required_features: features, supported_features: features, ..hello(Want::Tcp) })
}

/// What follows the handshake instead of a client's memory.
const INSTEAD: [(&str, &[u8]); 5] = [
    ("silence", b""),
    ("garbage", &[0xff; 64]),
    ("half a note", &[1, 0, 0, 0, 1, 0, 0]),
    ("a hello without memory", &[1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0]),
    ("a bell", &[4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
];

fn garbage() -> Outcome {
    let mut bed = InvitingPeer::new();
    for (what, bytes) in hellos::bad_beginnings() {
        let mut raw = bed.knock();
        raw.write(&bytes);
        let _ = raw.stream.shutdown(Shutdown::Write);
        raw.expect_closed(what);
    }
    let mut raw = bed.knock();
    raw.say(&Message::ClientHello(hello(Want::Auto)));
    let Message::Reject(reject) = raw.answer() else { panic!("it lets in who shares no memory") };
    assert_eq!(reject.code, RejectCode::Version.to_wire(), "{}", reject.text);
    for (what, bytes) in INSTEAD {
        let mut raw = bed.knock();
        raw.say(&shares());
        let Message::Accept(_) = raw.answer() else { panic!("no accept") };
        raw.write(bytes);
        raw.expect_closed(what);
    }
    assert!(!bed.server.has_said("accepted"), "the server took one of them for a client");
    bed.finish()
}

/// They get no descriptor on the Unix socket, and their own connections go over TCP.
fn another_user() -> Outcome {
    let mut bed = InvitingPeer::new();
    let invite = bed.invite.clone();
    let stranger = std::thread::spawn(move || {
        // Of this thread only.
        rustix::thread::set_thread_uid(Uid::from_raw(SOMEBODY.parse().expect("a number"))).expect("root may");
        let mut raw = knock(&invite);
        raw.say(&shares());
        let Message::Accept(_) = raw.answer() else { panic!("no accept") };
        raw.write(&[0; 16]);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let heard = recvmsg(&raw.stream, &mut [IoSliceMut::new(&mut [0; 64])], &mut control, RecvFlags::empty());
        (heard.map(|heard| heard.bytes).unwrap_or(0), control.drain().count())
    });
    assert_eq!(stranger.join().expect("no panic"), (0, 0), "another user gets something of ours");
    let mut client = Peer::start("client", &[ENV, &[(USER, SOMEBODY)]].concat());
    let opened = client.connect(&bed.address);
    assert_eq!((opened.get("transport"), opened.get("reason")), ("tcp", "NoSharedMemory"), "{opened:?}");
    assert!(opened.get("text").contains("another user"), "{opened:?}");
    bed.server.expect("accepted");
    client.say(&format!("abort {}", opened.get("id")));
    client.expect("ended");
    client.quit();
    bed.finish()
}

/// A server counts as the user that it runs as, not as the one that began to listen.
fn gave_up_root() -> Outcome {
    let mut server = Peer::start("server", &[ENV, &[(LATER_USER, SOMEBODY)]].concat());
    let address = server.listen("auto://127.0.0.1:0");
    for (user, over) in [(SOMEBODY, "shared memory"), ("0", "tcp")] {
        let mut client = Peer::start("client", &[ENV, &[(USER, user)]].concat());
        let opened = client.connect(&address);
        assert_eq!(opened.get("transport"), over, "for user {user}: {opened:?}");
        client.quit();
    }
    server.quit();
    Ok(())
}

/// The client stays on TCP, also if the invitation comes before the client begins to wait for an answer.
fn leads_nowhere() -> Outcome {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?;
    let mut client = Peer::start("client", ENV);
    for n in 0..100 {
        client.say(&format!("connect auto://{address}"));
        // Whoever sleeps here is too late.
        let begun = Instant::now();
        let stream = loop {
            match listener.accept() {
                Ok((stream, _)) => break stream,
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock, "{error}"),
            }
            assert!(begun.elapsed() < CLOSES, "client {n} does not connect");
        };
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(CLOSES))?;
        let mut server = Side::new(stream);
        server.say(&Message::ShmInvite(*b"behind_it_nobody"));
        let heard = [server.read(), server.read()].map(|heard| heard.map(|(message, _)| message));
        assert!(
            matches!(heard, [Some(Message::ClientHello(_)), Some(Message::Fallback(_))]),
            "client {n} does not come back: {heard:?}"
        );
        drop(server);
        client.expect("connected");
    }
    client.quit();
    Ok(())
}
