//! Opens a connection over shared memory, after both sides have agreed on it.
//!
//! The handshake has taken place on a Unix socket, which now carries descriptors. The client shows its memory first. If
//! the server did so right after its Accept, the client could read both at once, and the descriptors would be lost.

use std::{os::fd::AsFd, sync::Arc};

use crate::{
    Address, Error, ErrorKind, Result,
    config::ConnectionConfig,
    link::{
        Link,
        core::ConnCore,
        io::{Io, Source},
        shm::ShmLink,
    },
    open::{
        Opened, Opening, Role, Stage, Step,
        terms::{Terms, granted},
    },
    proto::negotiate::SOCKET_PIECES,
    shared::{
        info::{ConnectionInfo, PeerProcess, Transport},
        ring_half::RingHalf,
        send::Numbering,
    },
    shm,
    tcp::Stream,
};

/// The state after both sides have agreed on shared memory.
pub(crate) struct Sharing {
    terms: Terms,
    /// Our memory, once the peer may see it.
    ours: Option<shm::Opening>,
}

impl Opening {
    /// Whether the connection continues in shared memory after the handshake.
    pub(crate) fn shares_memory(&self) -> bool {
        matches!(self.address, Address::Shm(_)) || self.is_invited()
    }

    /// Whether this is the Unix socket of an `auto://` connection.
    pub(crate) fn is_invited(&self) -> bool {
        matches!(self.address, Address::Auto(_)) && matches!(self.stream.as_deref(), Some(Stream::Unix(_)))
    }

    /// Begins to share memory, now that both sides have agreed on it.
    pub(crate) fn share(&mut self, core: &ConnCore, io: &mut Io, terms: Terms) -> Result<Step> {
        if !self.inbox.is_empty() {
            return Err(Error::new(ErrorKind::Protocol, "the peer did not wait for the answer to its handshake"));
        }
        self.stage = Stage::Sharing(Box::new(Sharing { terms, ours: None }));
        self.on_sharing(core, io)
    }

    /// Continues after an edge of the socket.
    pub(crate) fn on_sharing(&mut self, core: &ConnCore, io: &mut Io) -> Result<Step> {
        let Stage::Sharing(sharing) = &mut self.stage else { return Ok(Step::Wait) };
        if sharing.ours.is_none() {
            if self.role == Role::Accept && !self.stream.as_ref().is_some_and(|stream| stream.has_data()) {
                return Ok(Step::Wait);
            }
            let socket = self.stream.take().and_then(Arc::into_inner).and_then(Stream::into_unix);
            let socket =
                socket.ok_or_else(|| Error::new(ErrorKind::Protocol, "only a Unix socket can share memory"))?;
            let memory = memory(&core.config, &sharing.terms);
            // With `shm://`, the permissions of the socket's file decide who may take part.
            let other_users = matches!(self.address, Address::Shm(_));
            let bells = shm::Supply::after(socket.as_fd()) == shm::Supply::Plenty;
            let mut ours = shm::Opening::on(socket, shm::Terms { memory, other_users, bells })?;
            if sharing.terms.supported_features & SOCKET_PIECES != 0 {
                ours.allow_pieces();
            }
            if self.role == Role::Dial {
                ours.show()?;
            }
            sharing.ours = Some(ours);
        }
        let Some(answer) = sharing.ours.as_ref().map_or(Ok(None), shm::Opening::answer)? else {
            return Ok(Step::Wait);
        };
        let terms = sharing.terms;
        let Some(ours) = sharing.ours.take() else { return Ok(Step::Wait) };
        let process = ours.peer().ok().map(PeerProcess::of);
        let (writer, reader) = ours.finish(answer)?;
        let bell = reader.bell().map(|rung| (rung, io.sources.insert(Source::Bell(core.key))));
        if let Some((rung, source)) = &bell {
            if let Err(error) = io.poller.add_readable(rung, *source) {
                io.sources.remove(*source);
                return Err(Error::from_io("watching shared memory", &error));
            }
        }
        let bell = bell.map(|(_, source)| source);
        let Some(socket) = self.source.take() else { return Ok(Step::Wait) };
        self.stage = Stage::Done;
        let (peer, local) = self.tcp_socket.take().map_or((None, None), |tcp_socket| tcp_socket.leave(io));
        let numbering = Numbering::new(terms.key, Some(terms.credit));
        let link =
            ShmLink::new(RingHalf { writer, numbering }, reader, bell, socket, io.shared.config.turn_bytes.max(1));
        let _ = core.shared.direct.set(link.parked.clone());
        let link = Link::Shm(Box::new(link));
        let info = ConnectionInfo {
            transport: Transport::SharedMemory,
            fallback_reason: None,
            faster_possible: false,
            peer,
            process,
            local,
            max_message: terms.max_message,
            max_head: terms.max_head,
            framing: None,
            tls: self.tls_info(),
        };
        Ok(Step::Open(Box::new(Opened { link, info, native: true, peer: terms.key, peer_interval: terms.interval() })))
    }
}

/// How much memory either side may use for large frames, bytes. Both sides calculate the same number.
///
/// A frame may have half of it, and the peer's application may hold on to the other half.
fn memory(ours: &ConnectionConfig, theirs: &Terms) -> usize {
    let frame = ours.max_message.max(theirs.max_message);
    let window = granted(ours).bytes.max(theirs.credit.bytes);
    usize::try_from(frame.max(window).saturating_mul(2)).unwrap_or(usize::MAX)
}
