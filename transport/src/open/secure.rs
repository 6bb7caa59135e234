//! Runs the TLS handshake on a socket, or lets a client that was refused read why. The rest of the opening runs inside TLS.

use std::{net::Shutdown, sync::Arc, time::Duration};

use super::{handshake::Handshake, setup::Cx, socket::Socket};
use crate::{
    Error, ErrorKind, Result,
    error::ErrorExt,
    framing::Framer,
    link::io::Io,
    tls::{Established, Session, Tls},
};

/// How long a refused client has to read why. Closing the socket while it still writes would give it a reset instead.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a handshake.
pub(super) type Secured = (Box<dyn Session>, Established);

/// The state of a socket on its way to TLS.
pub(super) enum Securing {
    Handshake(Handshake),
    /// The opening ends when the client has closed its socket.
    Refusing,
}

impl Securing {
    /// Begins a client's handshake.
    pub(super) fn dial(cx: &Cx<'_>, socket: &Socket, tls: Tls) -> Result<Self> {
        let host = match cx.setup.address.host_port() {
            // Without the zone of an IPv6 address.
            Some(at) => at.literal().map_or_else(|| at.host.clone(), |literal| literal.ip().to_string()),
            None => "localhost".to_owned(),
        };
        let alpn = alpn(cx.core.config.framers.iter().take(1));
        let session = move || tls.0.keys.connect(alpn, &host, tls.expected().unwrap_or(&host));
        Handshake::begin(cx.core, &socket.stream, None, session).map(Self::Handshake)
    }

    /// Begins a server's handshake, whose first bytes have been read.
    pub(super) fn accept(cx: &Cx<'_>, socket: &mut Socket, tls: &Tls) -> Result<Self> {
        let (keys, alpn) = (tls.0.keys.clone(), accepted_alpn(&cx.core.config.framers));
        let ahead = std::mem::take(&mut socket.inbox).into();
        let counters = Some(tls.0.counters.clone());
        Handshake::begin(cx.core, &socket.stream, counters, move || keys.accept(alpn, ahead)).map(Self::Handshake)
    }

    /// Refuses a client. Whatever ends the opening, `error` is the reason.
    pub(super) fn refuse(cx: &mut Cx<'_>, socket: &Socket, error: Error) -> Self {
        cx.setup.failure = Some(error.at(socket.stream.addresses().0));
        cx.setup.deadline = cx.setup.deadline.min(cx.io.after(REFUSAL_TIMEOUT));
        let _ = socket.stream.shutdown(Shutdown::Write);
        Self::Refusing
    }

    /// Goes on after an edge of the socket, or a step of the handshake's thread.
    pub(super) fn poll(&mut self, cx: &mut Cx<'_>, socket: &mut Socket) -> Result<Option<Secured>> {
        if let Self::Handshake(handshake) = self {
            match handshake.poll(cx.core, &socket.stream) {
                Err(error) if !cx.dials() => *self = Self::refuse(cx, socket, error),
                polled => return polled,
            }
        }
        socket.inbox.clear();
        socket.read()?;
        socket.expect_more(cx.setup.role).map(|()| None)
    }
}

/// Lets all further bytes of a socket pass through a session.
pub(super) fn with_tls(io: &mut Io, socket: Socket, (session, established): Secured) -> Result<Socket> {
    let Some(plain) = Arc::into_inner(socket.stream) else {
        io.sources.remove(socket.source);
        return Err(Error::new(ErrorKind::System, "the socket is still in use"));
    };
    Ok(Socket { stream: Arc::new(plain.with_tls(session, established)), eof: false, ..socket })
}

/// The protocols that a server accepts. With an empty list, it ignores what clients offer. Otherwise it refuses those that offer
/// none of them, so the list also has the names that other programs use for the rest.
fn accepted_alpn(framers: &[Arc<dyn Framer>]) -> Vec<Vec<u8>> {
    let mut names = alpn(framers.iter());
    if names.is_empty() {
        return names;
    }
    for framer in framers {
        match framer.alpn() {
            Some("http/1.1") => names.push("http/1.0".into()),
            None if (1..=255).contains(&framer.name().len()) => names.push(framer.name().into()),
            _ => {}
        }
    }
    names
}

/// The protocols to offer, the better one first.
fn alpn<'a>(framers: impl Iterator<Item = &'a Arc<dyn Framer>>) -> Vec<Vec<u8>> {
    let mut names: Vec<_> = framers.filter_map(|framer| framer.alpn()).collect();
    names.sort_by_key(|name| *name == "http/1.1");
    names.dedup();
    names.into_iter().map(Vec::from).collect()
}
