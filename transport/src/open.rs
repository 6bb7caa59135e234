//! Opens a connection: the handshake on the socket, the test of the UCX path, and the fallback to TCP.
//!
//! The dialling side leads. Once both sides have agreed on UCX, it sends PROVE over UCX, waits for PROVED, sends READY
//! on the socket, and is open. The accepting side is open when READY or the first data arrives. Before that, either
//! side may give UCX up with a Fallback message, which the other side answers with its own. A side that has both sent
//! and received a Fallback is open over TCP, on the same socket.

mod answer;
mod belong;
pub(crate) mod curve;
mod deadlines;
mod detect;
mod handshake;
mod invite;
mod mark;
mod offer;
mod parked;
mod prove;
mod raw;
mod refused;
mod secure;
mod share;
mod side;
mod slow;
pub(crate) mod socket;
pub(crate) mod terms;
mod trust;

use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::BytesMut;

pub(crate) use self::{detect::SILENCE, raw::RawSocket};
use crate::{
    Address, Error, ErrorKind, FallbackReason, Result,
    event::poller::Key,
    link::{Link, core::ConnCore, io::Io, ucx::pairing::NoEndpoint},
    open::{
        detect::Detected,
        invite::TcpSocket,
        offer::{Challenged, Shown, Starting},
        prove::{connect, unusable},
        share::Sharing,
        terms::{Terms, local},
    },
    proto::{
        hello::{self, Accept, ClientHello, Decoded, Message, Ready},
        negotiate::{self, Local, Policy, Verdict},
    },
    shared::{
        info::ConnectionInfo,
        listener::{Expected, ShmInvite},
    },
    tcp::Stream,
    tls::Established,
    ucx::{EndpointId, WorkerId},
};

/// How much to read at once during the handshake, bytes. A hello has at most 8 KiB; data that a fast peer sends after
/// it stays in the socket.
const READ: usize = 16 << 10;

/// Which side of the connection this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Dial,
    Accept,
}

pub(crate) enum Stage {
    /// The socket is connecting.
    Connecting,
    /// The TLS handshake is under way.
    Securing(handshake::Handshake),
    /// The accepting side has refused the client on account of TLS, and lets it read why.
    Refusing,
    /// Waiting for the peer's first message: an Accept when dialling; a hello, or another protocol, when accepting.
    Greeting,
    /// The accepting side can use UCX, and waits for the client to prove that it has the key.
    Challenged(Box<Challenged>),
    /// The peer has proved that it has the key, and this side's UCX worker is being started.
    Starting(Box<Starting>),
    /// The same before dialling through UCX's connection manager.
    StartingCm,
    /// The dialling side has sent its UCX worker address, and waits for the server's answer.
    Shown(Box<Shown>),
    /// Both sides have agreed on UCX and are testing the path.
    Proving { ep: EndpointId, terms: Terms, deadline: Instant, started: Instant, proved: bool },
    /// This side has sent a Fallback, and waits for the peer's.
    FallingBack { terms: Terms, reason: FallbackReason },
    /// The accepting side has invited the client to shared memory, and waits until it has moved there or declines.
    Invited(Box<(ClientHello, Vec<u8>, Option<Expected>)>),
    /// Both sides have agreed on shared memory, and show each other theirs.
    Sharing(Box<Sharing>),
    /// UCX's connection manager has made an endpoint. Waiting for the peer's hello.
    Cm { ep: EndpointId, peer: Option<SocketAddr> },
    /// Open. The opening is being replaced by the link.
    Done,
}

/// A connection that is opening.
pub(crate) struct Opening {
    pub(crate) role: Role,
    pub(crate) address: Address,
    pub(crate) policy: Policy,
    pub(crate) stream: Option<Arc<Stream>>,
    pub(crate) source: Option<Key>,
    pub(crate) inbox: BytesMut,
    outbox: Vec<u8>,
    /// The hello that the dialling side has sent.
    pub(crate) hello: Vec<u8>,
    pub(crate) stage: Stage,
    pub(crate) deadline: Instant,
    /// The address that the socket is connected to.
    pub(crate) current: Option<SocketAddr>,
    /// The UCX worker whose address the peer knows.
    pub(crate) engine: Option<WorkerId>,
    /// The lowest endpoint number to ask the accepting side for. Set if its last choice was already in use here.
    pub(crate) least_endpoint: Option<u16>,
    /// The TCP connection of a client that tries to share memory.
    tcp_socket: Option<TcpSocket>,
    /// Why the connection uses TCP, if trying something else has shown that.
    fallback: Option<FallbackReason>,
    /// The connection opens over TCP for now, because the client asked for that, or one side lacks something.
    faster_possible: bool,
    /// The first address that took the connection and could not serve it.
    failure: Option<Error>,
    /// Sockets to addresses that took the connection and did not answer soon.
    slow: Vec<slow::Slow>,
    /// The TLS session whose secret the peer has shown on the Unix socket.
    proven: Option<Arc<Established>>,
    /// The remaining addresses, and when to try the next one.
    pub(crate) more: VecDeque<SocketAddr>,
    pub(crate) next_try: Instant,
    /// Sockets that are connecting.
    pub(crate) attempts: Vec<socket::Attempt>,
    /// The peer has closed its side of the stream.
    eof: bool,
    /// The client has been silent for long, which its protocol allows.
    pub(crate) is_parked: bool,
    /// An edge reported that the peer has closed the socket. No further edge will come, although bytes may still be
    /// unread.
    pub(crate) peer_closed: bool,
    /// When a peer that has said nothing counts as one without a hello.
    pub(crate) plain_at: Option<Instant>,
}

/// The result of one step of opening.
pub(crate) enum Step {
    Wait,
    Open(Box<Opened>),
    /// The application or another dispatcher gets the socket.
    Raw(Box<RawSocket>),
}

/// A connection that has just opened.
pub(crate) struct Opened {
    pub(crate) link: Link,
    pub(crate) info: ConnectionInfo,
    pub(crate) native: bool,
    pub(crate) peer: Key,
    /// How often the peer expects to hear from us.
    pub(crate) peer_interval: Option<Duration>,
}

impl Opening {
    pub(crate) fn new(role: Role, address: Address, policy: Policy, deadline: Instant) -> Self {
        Self {
            role,
            address,
            policy,
            stream: None,
            source: None,
            inbox: BytesMut::new(),
            outbox: Vec::new(),
            hello: Vec::new(),
            stage: Stage::Greeting,
            deadline,
            current: None,
            engine: None,
            least_endpoint: None,
            tcp_socket: None,
            fallback: None,
            faster_possible: false,
            failure: None,
            slow: Vec::new(),
            proven: None,
            more: VecDeque::new(),
            next_try: deadline,
            attempts: Vec::new(),
            eof: false,
            is_parked: false,
            peer_closed: false,
            plain_at: None,
        }
    }

    /// Goes on with the current socket.
    fn on_socket(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        match self.stage {
            Stage::Connecting => return self.on_connecting(core, io),
            Stage::Securing(_) => return self.on_securing(core, io),
            Stage::Refusing => return self.on_refusing(),
            _ => {}
        }
        self.write()?;
        if matches!(self.stage, Stage::Sharing(_)) {
            return self.on_sharing(core, io);
        }
        self.read()?;
        if self.is_parked && !self.inbox.is_empty() {
            self.begin_again(core, io);
        }
        self.on_bytes(core, io)
    }

    /// Sends the hello, unless the connection uses another protocol.
    fn greet(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        self.stage = Stage::Greeting;
        let framer = core.config.framers.first().cloned();
        let is_foreign = if core.config.byte_stream { self.gives_socket(core) } else { framer.is_some() };
        if is_foreign && self.policy == Policy::TcpOnly && !self.shares_memory() {
            return Ok(self.open_stream(core, framer, None, None));
        }
        if self.may_be_invited(io) {
            self.check_supply(core.config.max_message);
        }
        let local = self.local(core, io);
        let hello = local.client_hello(core.key.index, core.key.generation, offer::nonce()?)?;
        self.hello = hello::encode(&Message::ClientHello(hello));
        self.outbox.extend_from_slice(&self.hello);
        self.plain_at = core.config.answer_timeout.map(|after| io.after(after));
        self.on_socket(core, io)
    }

    pub(crate) fn say(&mut self, message: &Message) -> Result<()> {
        self.say_bytes(&hello::encode(message))
    }

    pub(crate) fn say_bytes(&mut self, message: &[u8]) -> Result<()> {
        self.outbox.extend_from_slice(message);
        self.write()
    }

    /// What this side states in the negotiation.
    pub(crate) fn local(&self, core: &ConnCore, io: &Io) -> Local {
        let feature = |is_used: bool, feature| if is_used { feature } else { 0 };
        let shares = self.shares_memory();
        let required =
            feature(shares, negotiate::SHARED_MEMORY) | feature(core.config.byte_stream, negotiate::BYTE_STREAM);
        let local = local(core, io, if shares { Policy::TcpOnly } else { self.policy }, self.peer_ip());
        Local {
            required_features: required,
            supported_features: required
                | feature(local.ucx.is_ok(), crate::proto::batch::FEATURE | crate::proto::part::FEATURE)
                | feature(shares, negotiate::SOCKET_PIECES)
                | feature(self.may_be_invited(io), negotiate::SHARED_MEMORY)
                | feature(self.is_tcp_first(core), negotiate::TCP_FIRST),
            ucx: local.ucx.and_then(|ability| self.tls_allows_ucx(core).map(|()| ability)),
            ..local
        }
    }

    /// Whether this side asks for TCP first.
    fn is_tcp_first(&self, core: &ConnCore) -> bool {
        core.config.tcp_first && self.role == Role::Dial && matches!(self.address, Address::Auto(_))
    }

    /// The IP address of the peer.
    pub(crate) fn peer_ip(&self) -> Option<IpAddr> {
        self.stream.as_ref().and_then(|stream| stream.addresses().0).map(|address| address.ip())
    }

    fn write(&mut self) -> Result<()> {
        let Some(stream) = &self.stream else { return Ok(()) };
        while !self.outbox.is_empty() {
            match stream.write(&self.outbox) {
                Ok(n) => drop(self.outbox.drain(..n)),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(Error::from_io("handshake", &e)),
            }
        }
        stream.flush().map(drop).map_err(|e| Error::from_io("handshake", &e))
    }

    fn read(&mut self) -> Result<()> {
        let Some(stream) = &self.stream else { return Ok(()) };
        let mut bytes = [0; READ];
        // Read at most one hello and a little more. The reader of the open connection reads the rest.
        while self.inbox.len() < READ && !self.eof {
            match stream.read(&mut bytes) {
                Ok(0) => self.eof = true,
                Ok(n) => self.inbox.extend_from_slice(&bytes[..n]),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(Error::from_io("handshake", &e)),
            }
        }
        Ok(())
    }

    /// Handles the messages that were read, one after another.
    fn on_bytes(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        loop {
            if self.role == Role::Accept && matches!(self.stage, Stage::Greeting) {
                if let Some(step) = self.accept_side(core) {
                    return Ok(step);
                }
                if let Some(step) = self.accept_tls(core, io)? {
                    return Ok(step);
                }
                match self.detect(core)? {
                    Some(Detected::Native) => {}
                    Some(Detected::Foreign(framer)) => return Ok(self.open_stream(core, framer, None, None)),
                    None => return self.wait(),
                }
            }
            if matches!(self.stage, Stage::Challenged(_)) && io.in_doubt && io.is_unclear() {
                return self.wait();
            }
            let (message, bytes) = match hello::decode(&self.inbox) {
                Ok(Decoded::NeedMore(_)) => return self.wait(),
                Ok(Decoded::Message(message, used)) => (message, self.inbox.split_to(used)),
                Err(error) => return self.on_unreadable(error),
            };
            match self.on_message(core, io, message, &bytes)? {
                Step::Wait => {}
                opened => return Ok(opened),
            }
        }
    }

    /// Waits for more bytes, or fails if the peer has closed the socket.
    fn wait(&self) -> Result<Step> {
        if self.eof && matches!(self.stage, Stage::Invited(_)) {
            return Err(Error::new(ErrorKind::PeerClosed, "the client continues over shared memory"));
        }
        if self.eof {
            let text = match self.role {
                Role::Dial => "the peer closed the socket during the handshake: it may not speak ucrpc",
                Role::Accept => "the client closed the socket during the handshake",
            };
            return Err(Error::new(ErrorKind::Reset, text));
        }
        Ok(Step::Wait)
    }

    fn on_message(&mut self, core: &mut ConnCore, io: &mut Io, message: Message, bytes: &[u8]) -> Result<Step> {
        if !matches!(message, Message::Proof(_) | Message::Reject(_)) {
            self.check_proven(core)?;
        }
        match (self.role, &self.stage, message) {
            (_, Stage::Greeting, Message::Proof(proof)) if self.is_invited() && self.proven.is_none() => {
                self.on_session_proof(core, &proof)
            }
            (Role::Accept, Stage::Greeting, Message::ClientHello(hello)) => self.on_hello(core, io, &hello, bytes),
            (Role::Accept, Stage::Challenged(_), Message::Response(response)) => {
                self.on_response(core, io, response, bytes)
            }
            (Role::Accept, Stage::Challenged(_), Message::Fallback(fallback)) => self.on_declined(core, io, &fallback),
            (Role::Accept, Stage::Invited(_), Message::Fallback(fallback)) => self.on_return(core, io, &fallback),
            (Role::Dial, Stage::Greeting, Message::ShmInvite(name)) => {
                self.try_shared_memory(core, io, ShmInvite(name))
            }
            (Role::Dial, Stage::Greeting, Message::Challenge(challenge)) => {
                self.on_challenge(core, io, &challenge, bytes)
            }
            (Role::Dial, Stage::Greeting | Stage::Shown(_), Message::Accept(accept)) => {
                self.on_accept(core, io, &accept, bytes)
            }
            (Role::Dial, _, Message::Reject(reject)) => self.on_reject(core, io, &reject),
            // The client sends READY after our PROVED has arrived, so its PROVE must have come first.
            (Role::Accept, Stage::Proving { proved: true, .. }, Message::Ready(Ready)) => {
                Ok(self.open_ucx(core, io, false))
            }
            (_, _, Message::Fallback(fallback)) => self.on_fallback(core, io, &fallback),
            (_, _, other) => {
                Err(Error::new(ErrorKind::Protocol, format!("unexpected {} in the handshake", name_of(&other))))
            }
        }
    }

    fn on_accept(&mut self, core: &mut ConnCore, io: &mut Io, accept: &Accept, bytes: &[u8]) -> Result<Step> {
        let terms = Terms::from(accept);
        self.faster_possible = self.is_tcp_first(core) && accept.supported_features & negotiate::TCP_FIRST != 0;
        match self.judge(core, io, accept, bytes)? {
            Verdict::Tcp(_) if self.shares_memory() => self.share(core, io, terms),
            Verdict::Tcp(reason) => {
                let reason = reason.filter(|_| !self.faster_possible);
                Ok(self.open_stream(core, None, Some(terms), reason))
            }
            Verdict::Decline(reason) => self.give_up_ucx(io, terms, reason),
            Verdict::TryUcx(info) => match connect(core, io, self.engine, &info, accept.endpoint) {
                Ok(ep) => self.prove(core, io, ep, terms),
                Err(NoEndpoint::Taken(next)) if self.least_endpoint.is_none_or(|least| least < next) => {
                    self.dial_above(core, io, next)
                }
                Err(NoEndpoint::Taken(_)) => {
                    let text = "the other side insists on an endpoint number that is in use here";
                    self.give_up_ucx(io, terms, FallbackReason::Failed(text.into()))
                }
                Err(NoEndpoint::Failed(error)) => self.give_up_ucx(io, terms, unusable(&error)),
            },
        }
    }

    /// Continues an opening that waits for a UCX worker.
    pub(crate) fn go_on(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        match (self.role, &self.stage) {
            (Role::Accept, Stage::Challenged(_)) => self.on_bytes(core, io),
            (_, Stage::Starting(_)) => self.ask_for_worker(core, io),
            (_, Stage::StartingCm) => {
                self.stage = Stage::Greeting;
                self.dial_cm(core, io)
            }
            _ => Ok(Step::Wait),
        }
    }

    /// Releases everything that the opening holds.
    pub(crate) fn close(&mut self, io: &mut Io) {
        self.close_socket(io);
        self.drop_slow(io);
    }

    /// Gives up the current socket, and all that was said on it.
    fn close_socket(&mut self, io: &mut Io) {
        self.inbox.clear();
        self.outbox.clear();
        (self.eof, self.peer_closed, self.proven, self.plain_at) = (false, false, None, None);
        match (self.engine, self.endpoint()) {
            (Some(id), None) => io.suspect(id),
            _ => self.close_endpoint(io),
        }
        self.drop_attempts(io);
        if let Some(tcp_socket) = self.tcp_socket.take() {
            tcp_socket.leave(io);
        }
        if let Some(source) = self.source.take() {
            io.sources.remove(source);
        }
        if let Some(stream) = self.stream.take() {
            io.poller.remove(&*stream);
        }
    }
}

fn name_of(message: &Message) -> &'static str {
    match message {
        Message::ClientHello(_) => "hello",
        Message::Accept(_) => "accept",
        Message::Reject(_) => "reject",
        Message::Ready(_) => "ready",
        Message::Fallback(_) => "fallback",
        Message::Ping(_) => "ping",
        Message::Pong(_) => "pong",
        Message::Challenge(_) => "challenge",
        Message::Response(_) => "response",
        Message::ShmInvite(_) => "invite",
        Message::Proof(_) => "proof",
    }
}

/// The token of operations whose completion nobody waits for.
pub(crate) const NO_TOKEN: u64 = u64::MAX;
