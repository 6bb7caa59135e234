//! Moves an `auto://` connection from TCP to shared memory if both processes run on the same host.
//!
//! ```text
//! client                                                server, which also listens on a Unix socket
//!   TCP: ClientHello(can share memory) ───────────────▶
//!   ◀──────────────────────────── TCP: ShmInvite(name) ─
//!   Unix socket: the handshake of `shm://` ───────────▶
//!   closes the TCP socket
//! ```
//!
//! Only a client that speaks to the server over TCP learns the random name. So it reaches the process that it has dialled,
//! and no other one on this host, even through address translation. If that socket does not lead to shared
//! memory, the client sends a Fallback over TCP, and the connection goes on there.

use std::{net::IpAddr, os::fd::AsFd, sync::Arc, time::Instant};

use rustix::io::Errno;

use crate::{
    Address, Error, ErrorKind, FallbackReason, Result,
    event::poller::Key,
    link::{
        core::ConnCore,
        io::{Io, Source},
    },
    memory::budget,
    open::{Opening, Stage, Step, mark},
    proto::{
        hello::{self, ClientHello, Fallback, Message, Want},
        negotiate::{self, FOR_NOW, SHARED_MEMORY},
    },
    shared::listener::ShmInvite,
    shm,
    tcp::{self, SocketOptions, Stream},
    tls::Established,
};

/// The TCP connection of a client that tries shared memory.
pub(crate) struct TcpSocket {
    stream: Arc<Stream>,
    source: Key,
    hello: Vec<u8>,
    deadline: Instant,
}

impl TcpSocket {
    pub(super) fn tls(&self) -> Option<&Arc<Established>> {
        self.stream.tls()
    }

    /// Closes the socket. Returns the peer's and this side's address.
    pub(crate) fn leave(self, io: &mut Io) -> (Option<std::net::SocketAddr>, Option<std::net::SocketAddr>) {
        let addresses = self.stream.addresses();
        io.sources.remove(self.source);
        io.poller.remove(&*self.stream);
        addresses
    }
}

impl Opening {
    /// Keeps the connection on TCP if the process cannot spare what shared memory takes. `message` is the length of the longest
    /// message that this side may have to send.
    pub(crate) fn check_supply(&mut self, message: u64) {
        let Some(stream) = &self.stream else { return };
        let text = if message > shm::largest() {
            format!("`ulimit -f` allows {} bytes, and a message may have {message}", shm::largest())
        } else if shm::Supply::after(stream.as_fd()) == shm::Supply::Short {
            format!("{FOR_NOW}the process has few descriptors left: raise `ulimit -n`")
        } else if budget::is_still_short_of_mappings() {
            format!("{FOR_NOW}the process has few memory mappings left: raise `vm.max_map_count`")
        } else {
            return;
        };
        self.fallback = Some(FallbackReason::NoSharedMemory(text.into()));
    }

    /// Whether the server may invite this side to shared memory.
    pub(crate) fn may_be_invited(&self, io: &Io) -> bool {
        matches!(self.address, Address::Auto(_))
            && io.shared.config.shared_memory
            && self.fallback.is_none()
            && self.stream.as_ref().is_some_and(|stream| is_on_this_host(stream))
    }

    /// The name of this side's Unix socket, if the client may use it.
    pub(crate) fn invite_for(&self, core: &ConnCore, hello: &ClientHello) -> Option<ShmInvite> {
        let may = hello.supported_features & SHARED_MEMORY != 0 && hello.want == Want::Auto;
        let (_, listener) = core.accepted.as_ref()?;
        listener.invite.filter(|_| may && self.fallback.is_none() && !self.shares_memory())
    }

    /// The client could not share memory, and gets the answer to its hello.
    pub(crate) fn on_return(&mut self, core: &mut ConnCore, io: &mut Io, fallback: &Fallback) -> Result<Step> {
        let Stage::Invited(hello) = std::mem::replace(&mut self.stage, Stage::Greeting) else { return Ok(Step::Wait) };
        self.fallback = Some(negotiate::from_wire(fallback.code, &fallback.text));
        let (hello, bytes, _) = *hello;
        self.on_hello(core, io, &hello, &bytes)
    }

    /// Connects to the server's Unix socket. The TCP connection waits meanwhile.
    pub(crate) fn try_shared_memory(&mut self, core: &mut ConnCore, io: &mut Io, invite: ShmInvite) -> Result<Step> {
        if !self.may_be_invited(io) || !self.inbox.is_empty() {
            return Err(Error::new(ErrorKind::Protocol, "the server offers shared memory, which was not asked for"));
        }
        let (Some(stream), Some(source)) = (self.stream.take(), self.source.take()) else { return Ok(Step::Wait) };
        self.tcp_socket =
            Some(TcpSocket { stream, source, hello: std::mem::take(&mut self.hello), deadline: self.deadline });
        // Half of the time is for TCP, in case that nobody opens.
        self.deadline = io.after(self.deadline.saturating_duration_since(io.now) / 2);
        let stream = Arc::new(tcp::dial_unix(&invite.path(), &SocketOptions::default())?);
        mark::write(core, &stream)?;
        let source = io.sources.insert(Source::Socket(core.key));
        if let Err(error) = io.poller.add(&*stream, source) {
            io.sources.remove(source);
            return Err(Error::from_io("watching the socket", &error));
        }
        (self.stream, self.source) = (Some(stream), Some(source));
        if let Some(session) = self.tcp_socket.as_ref().and_then(TcpSocket::tls) {
            self.outbox.extend(hello::encode(&Message::Proof(session.shm_client)));
        }
        self.greet(core, io)
    }

    /// The Unix socket did not lead to shared memory. Continues over TCP.
    pub(crate) fn stay_on_tcp(&mut self, core: &mut ConnCore, io: &mut Io, error: &Error) -> Result<Step> {
        let Some(tcp_socket) = self.tcp_socket.take() else { return Ok(Step::Wait) };
        self.close_socket(io);
        self.stage = Stage::Greeting;
        (self.stream, self.source, self.hello) = (Some(tcp_socket.stream), Some(tcp_socket.source), tcp_socket.hello);
        self.deadline = tcp_socket.deadline;
        let for_now = if is_shortage(error) { FOR_NOW } else { "" };
        let reason = FallbackReason::NoSharedMemory(format!("{for_now}{}", error.text()).into());
        let (code, text) = negotiate::to_wire(&reason);
        self.fallback = Some(reason);
        self.say(&Message::Fallback(Fallback { code, text }))?;
        self.on_edge(core, io)
    }
}

/// Whether one side only lacks something at the moment. If it is the server, the client sees that it closes the socket.
fn is_shortage(error: &Error) -> bool {
    use Errno as E;
    let errno = error.os_error().map(Errno::from_raw_os_error);
    let lacks = [E::AGAIN, E::MFILE, E::NFILE, E::NOBUFS, E::NOMEM, E::NOSPC, E::TOOMANYREFS];
    errno.is_some_and(|errno| lacks.contains(&errno))
        || matches!(error.kind(), ErrorKind::Limit | ErrorKind::Reset | ErrorKind::TimedOut)
}

/// Whether both ends of a TCP connection have the same IP address, or one that never leaves the host.
fn is_on_this_host(stream: &Stream) -> bool {
    let ip = |address: Option<std::net::SocketAddr>| address.map(|address| address.ip().to_canonical());
    let (peer, here) = stream.addresses();
    ip(peer).is_some_and(|peer: IpAddr| peer.is_loopback() || ip(here) == Some(peer))
}
