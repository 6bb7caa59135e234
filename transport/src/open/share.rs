//! Opens a connection over shared memory, after both sides have agreed on it.
//!
//! The handshake has taken place on a Unix socket, which now carries descriptors. The client shows its memory first. If
//! the server did so right after its Accept, the client could read both at once, and the descriptors would be lost.

use std::{net::SocketAddr, os::fd::AsFd, sync::Arc};

use super::{
    opened::{self, Step},
    setup::Cx,
    socket::Socket,
    terms::{Terms, granted},
};
use crate::{
    Address, Error, ErrorKind, Result,
    config::ConnectionConfig,
    event::poller::Key,
    link::{Link, io::Source, shm::ShmLink},
    shared::{
        info::{ConnectionInfo, PeerProcess, Transport},
        ring_half::RingHalf,
        send::Numbering,
    },
    shm,
    tcp::Stream,
    tls::TlsInfo,
};

/// This side has made its memory, and waits for the peer's.
pub(super) struct Sharing {
    pub(super) ours: shm::Opening,
    /// The source of the socket.
    pub(super) source: Key,
    terms: Terms,
    tls: Option<Arc<TlsInfo>>,
}

impl Sharing {
    pub(super) fn begin(cx: &mut Cx<'_>, tls: Option<Arc<TlsInfo>>, socket: Socket, terms: Terms) -> Result<Self> {
        let Socket { stream, source, .. } = socket;
        let ours = make_ours(cx, stream, &terms).inspect_err(|_| _ = cx.io.sources.remove(source))?;
        Ok(Self { ours, source, terms, tls })
    }

    /// Opens the connection with the peer's memory. `addresses` are the peer's and this side's, if the two have met over TCP.
    pub(super) fn finish(
        self,
        cx: &mut Cx<'_>,
        answer: shm::Answer,
        (peer, local): (Option<SocketAddr>, Option<SocketAddr>),
    ) -> Result<Step> {
        let Self { ours, source, terms, tls } = self;
        let process = ours.peer().ok().map(PeerProcess::of);
        let watched = ours.finish(answer).and_then(|(writer, reader)| {
            let watch = |bell| cx.io.watch_readable(&bell, Source::Bell(cx.core.key), "watching shared memory");
            Ok((reader.bell().map(watch).transpose()?, writer, reader))
        });
        let (bell, writer, reader) = watched.inspect_err(|_| _ = cx.io.sources.remove(source))?;
        let half = RingHalf { writer, numbering: Numbering::new(terms.key, Some(terms.credit)), is_blocked: false };
        let link = ShmLink::new(half, reader, bell, source, cx.io.shared.config.turn_bytes.max(1));
        let _ = cx.core.shared.direct.set(link.sending.half.clone());
        let info = opened::info(Transport::SharedMemory, terms.max_message, terms.max_head);
        let info = ConnectionInfo { peer, local, process, tls, origin: cx.setup.origin.take(), ..info };
        Ok(Step::open(Link::Shm(Box::new(link)), info, Some(terms)))
    }
}

fn make_ours(cx: &Cx<'_>, stream: Arc<Stream>, terms: &Terms) -> Result<shm::Opening> {
    let socket = Arc::into_inner(stream).and_then(Stream::into_unix);
    let socket = socket.ok_or_else(|| Error::new(ErrorKind::Protocol, "only a Unix socket can share memory"))?;
    let memory = memory(&cx.core.config, terms);
    // With `shm://`, the permissions of the socket's file decide who may take part.
    let other_users = matches!(cx.setup.address, Address::Shm(_));
    let bells = shm::Supply::after(socket.as_fd()) == shm::Supply::Plenty;
    let mut ours = shm::Opening::on(socket, shm::Terms { memory, other_users, bells })?;
    if cx.dials() {
        ours.show()?;
    }
    Ok(ours)
}

/// How much memory either side may use for large frames, bytes. Both sides calculate the same number.
///
/// A frame may have half of it, and the peer's application may hold on to the other half.
fn memory(ours: &ConnectionConfig, theirs: &Terms) -> usize {
    let frame = ours.max_message.max(theirs.max_message);
    let window = granted(ours).bytes.max(theirs.credit.bytes);
    usize::try_from(frame.max(window).saturating_mul(2)).unwrap_or(usize::MAX)
}
