//! The negotiation on one socket: the hello, the test of the UCX path, and the fallback to TCP. This file has its states, and
//! [`messages`] the table of its transitions.
//!
//! The dialling side leads. Once both sides have agreed on UCX, it sends PROVE over UCX, waits for PROVED, sends READY
//! on the socket, and is open. The accepting side is open when READY or the first data arrives. Before that, either
//! side may give UCX up with a Fallback message, which the other side answers with its own. A side that has both sent
//! and received a Fallback is open over TCP, on the same socket.

mod admit;
mod answer;
mod belong;
mod detect;
mod invite;
mod links;
mod messages;
mod offer;
mod proxy;
mod rails;
mod validate_path;

use std::{sync::Arc, time::Instant};

pub(super) use self::detect::SILENCE;
use super::{
    rails::Rails,
    secure::Securing,
    setup::Cx,
    socket::Socket,
    terms::{Terms, local},
};
use crate::{
    Address, FallbackReason,
    config::Lanes,
    framing::Framer,
    proto::{
        auth::Transcript,
        hello::{ClientHello, Response, UcxInfo, Want},
        negotiate::{self, Local, Policy},
        validation_timeout::Silence,
    },
    shared::{
        dispatcher,
        listener::{Expected, KnownOrigin, ShmInvite},
    },
    tcp::Stream,
    tls::{Established, TlsInfo},
    ucx::EndpointId,
};

pub(super) struct Negotiation {
    pub(super) socket: Socket,
    pub(super) stage: Stage,
    /// When a peer that has said nothing counts as one without a hello.
    pub(super) silent_at: Option<Instant>,
    /// The hello that the dialling side has sent.
    hello: Vec<u8>,
    /// On a client's Unix socket: the TLS session of the TCP connection that brought the invitation.
    inviter: Option<Arc<Established>>,
    /// The TLS session whose secret the peer has shown on the Unix socket.
    proven: Option<Arc<Established>>,
    /// The connection opens over TCP for now, because the client has asked for that.
    faster_possible: bool,
}

pub(super) enum Stage {
    /// Waiting for the peer's first message: an answer when dialling; a hello, or another protocol, when accepting.
    Greeting,
    /// The accepting side admits only holders of the cluster key, and waits for the client's proof.
    Demanded(Box<Demanded>),
    /// The accepting side has invited the client to shared memory, and waits until it has moved there or declines.
    Invited(Invited),
    /// Both sides have agreed on shared memory, and the accepting side waits for the client's.
    Sharing(Terms),
    /// The accepting side can use UCX, and waits for the client to prove that it has the key.
    Challenged(Challenged),
    /// The peer has proved that it has the key, and this side's UCX worker is being started. A server then waits for a place.
    Starting(Starting),
    /// The dialling side has sent its UCX worker address, and waits for the server's answer.
    Shown(Shown),
    /// Both sides have agreed on UCX and are testing the path.
    Validating(Validating),
    /// Both sides choose RDMA ports and prove them, instead of the four stages above.
    Rails(Rails),
    /// This side has sent a Fallback, and waits for the peer's.
    FallingBack { terms: Terms, reason: FallbackReason },
}

pub(super) struct Invited {
    hello: ClientHello,
    bytes: Vec<u8>,
    _expected: Option<Expected>,
    _origin: Option<KnownOrigin>,
}

pub(super) struct Challenged {
    transcript: Transcript,
    lanes: Lanes,
    want: Want,
    terms: Terms,
}

pub(super) struct Starting {
    lanes: Lanes,
    /// When to go on over TCP, if both sides allow that.
    until: Option<Instant>,
    owed: Owed,
}

/// The message that needs the worker's address.
enum Owed {
    Response(Transcript),
    Accept(Challenged, Response),
}

pub(super) struct Shown {
    transcript: Transcript,
    ours: UcxInfo,
}

#[derive(Clone, Copy)]
pub(super) struct Validating {
    ep: EndpointId,
    terms: Terms,
    started: Instant,
    /// Only the dialling side has it.
    silence: Option<Silence>,
    /// When the dialling side gives UCX up, even if the server is only busy.
    until: Option<Instant>,
    /// The client's PROVE has arrived.
    has_prove: bool,
}

/// What becomes of the socket after an event.
pub(super) enum Next {
    /// It stays in the negotiation.
    Wait,
    /// It is closed, and the same listener is dialled again.
    DialAgain,
    /// It carries the connection, here or elsewhere.
    Stream(Agreed),
    /// It stays beside a connection over UCX.
    Ucx {
        ep: EndpointId,
        terms: Terms,
        is_ready_due: bool,
    },
    /// It carries the descriptors of shared memory.
    Share(Terms),
    /// It waits while the client tries the server's Unix socket.
    Invited(ShmInvite),
    Tls(Securing),
}

/// How a connection uses its socket. The default is a plain stream of bytes.
#[derive(Default)]
pub(super) struct Agreed {
    /// The peer speaks another protocol.
    framer: Option<Arc<dyn Framer>>,
    /// The peer speaks ours.
    terms: Option<Terms>,
    /// Why it does not use something faster.
    pub(super) reason: Option<FallbackReason>,
    /// The dispatcher that begins again with the socket, if it is that of a side connection or needs a UCX worker.
    elsewhere: Option<Arc<dispatcher::Shared>>,
}

/// The hello that waits for the client's proof.
pub(super) struct Demanded {
    hello: crate::proto::hello::ClientHello,
    bytes: Vec<u8>,
    expected: crate::proto::auth::KeyProof,
}

impl Next {
    fn native(terms: Terms, reason: Option<FallbackReason>) -> Self {
        Self::Stream(Agreed { terms: Some(terms), reason, ..Agreed::default() })
    }

    fn foreign(framer: Option<Arc<dyn Framer>>) -> Self {
        Self::Stream(Agreed { framer, ..Agreed::default() })
    }
}

impl Negotiation {
    pub(super) fn new(socket: Socket) -> Box<Self> {
        Box::new(Self {
            socket,
            stage: Stage::Greeting,
            silent_at: None,
            hello: Vec::new(),
            inviter: None,
            proven: None,
            faster_possible: false,
        })
    }

    /// What this side states in the negotiation.
    fn local(&self, cx: &Cx<'_>) -> Local {
        let feature = |is_used: bool, feature| if is_used { feature } else { 0 };
        let shares = self.shares_memory(cx);
        let required =
            feature(shares, negotiate::SHARED_MEMORY) | feature(cx.core.config.byte_stream, negotiate::BYTE_STREAM);
        let peer = self.socket.stream.addresses().0.map(|address| address.ip());
        let local = local(cx.core, cx.io, if shares { Policy::TcpOnly } else { cx.setup.policy }, peer);
        Local {
            required_features: required,
            supported_features: required
                | negotiate::COMMON_FEATURES
                | feature(offers_rails(&local), crate::proto::rails::FEATURE)
                | feature(self.may_be_invited(cx), negotiate::SHARED_MEMORY)
                | feature(cx.core.config.waits_as_socket(), crate::proto::outage::FEATURE)
                | feature(is_tcp_first(cx), negotiate::TCP_FIRST),
            ucx: local.ucx.and_then(|ability| self.tls_allows_ucx(cx).map(|()| ability)),
            ..local
        }
    }

    /// Whether the connection continues in shared memory after the handshake.
    fn shares_memory(&self, cx: &Cx<'_>) -> bool {
        matches!(cx.setup.address, Address::Shm(_)) || self.is_invited(cx)
    }

    /// Whether this is the Unix socket of an `auto://` connection.
    fn is_invited(&self, cx: &Cx<'_>) -> bool {
        matches!(cx.setup.address, Address::Auto(_)) && matches!(*self.socket.stream, Stream::Unix(_))
    }

    /// Whether the application gets the socket of this connection, if it stays on one. With TLS, a byte stream travels in frames.
    fn gives_socket(&self, cx: &Cx<'_>) -> bool {
        cx.core.config.byte_stream && self.session().is_none()
    }

    /// The TLS session that this connection belongs to.
    fn session(&self) -> Option<&Arc<Established>> {
        self.proven.as_ref().or_else(|| self.socket.stream.tls())
    }

    pub(super) fn tls_info(&self) -> Option<Arc<TlsInfo>> {
        self.session().map(|session| session.info.clone())
    }

    /// The endpoint that is being tested.
    pub(super) fn endpoint(&self) -> Option<EndpointId> {
        match &self.stage {
            Stage::Validating(validating) => Some(validating.ep),
            Stage::Rails(rails) => rails.endpoint(),
            _ => None,
        }
    }
}

/// Returns true if this side offers to choose the RDMA ports instead of leaving that to UCX.
fn offers_rails(local: &Local) -> bool {
    local.policy == Policy::Auto
        && local.ucx.as_ref().is_ok_and(|ability| ability.lanes.rdma)
        && std::env::var_os("UCRPC_RAILS").is_none_or(|value| value != "ucx")
}

/// Returns true if ucrpc chooses the ports of a connection, given the features that both sides support.
fn chooses_rails(features: u64, lanes: Lanes) -> bool {
    features & crate::proto::rails::FEATURE != 0 && lanes == Lanes::Rdma
}

/// Whether this side asks for TCP first.
fn is_tcp_first(cx: &Cx<'_>) -> bool {
    cx.core.config.tcp_first && cx.dials() && !cx.setup.requires_rdma && matches!(cx.setup.address, Address::Auto(_))
}
