//! Keeps the socket to an address that has taken the connection and does not answer, while the next address is dialled.
//!
//! An opening works on one socket at a time. The others wait here, and take its place when they get an answer.

use std::{mem, net::SocketAddr, sync::Arc, time::Instant};

use bytes::BytesMut;

use crate::{
    FallbackReason, Result,
    event::poller::Key,
    link::{core::ConnCore, io::Io},
    open::{Opening, Role, Stage, Step, socket::STAGGER},
    tcp::Stream,
};

/// The fields of [`Opening`] that belong to one socket.
pub(crate) struct Slow {
    stream: Arc<Stream>,
    source: Key,
    address: Option<SocketAddr>,
    stage: Stage,
    inbox: BytesMut,
    outbox: Vec<u8>,
    hello: Vec<u8>,
    fallback: Option<FallbackReason>,
    plain_at: Option<Instant>,
    peer_closed: bool,
}

impl Slow {
    fn has_news(&self) -> bool {
        match &self.stage {
            Stage::Securing(handshake) => handshake.has_news(&self.stream),
            _ => self.stream.has_data(),
        }
    }
}

impl Opening {
    /// Handles an edge of any of the opening's sockets.
    pub(crate) fn on_edge(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        let mut step = self.on_socket(core, io)?;
        // Each has one turn, so two peers that keep sending cannot keep the dispatcher here.
        for _ in 0..self.slow.len() {
            let waits = matches!(step, Step::Wait) && self.is_unanswered();
            let Some(index) = self.slow.iter().position(|slow| waits && slow.has_news()) else { break };
            self.resume_slow(io, index);
            step = self.on_socket(core, io)?;
        }
        Ok(step)
    }

    /// Notes that an edge has reported the end of the socket with the key `source`.
    pub(crate) fn note_closed(&mut self, source: Key) {
        self.peer_closed |= self.is_its_only_socket(source);
        self.slow.iter_mut().for_each(|slow| slow.peer_closed |= slow.source == source);
    }

    /// Whether this side dials, and waits for a server's first answer.
    pub(super) fn is_unanswered(&self) -> bool {
        self.role == Role::Dial
            && self.tcp_socket.is_none()
            && matches!(self.stage, Stage::Connecting | Stage::Securing(_) | Stage::Greeting)
    }

    /// Lets the current socket wait, if there is one.
    pub(super) fn keep_slow(&mut self) {
        let (Some(stream), Some(source)) = (self.stream.take(), self.source.take()) else { return };
        self.slow.push(Slow {
            stream,
            source,
            address: self.current.take(),
            stage: mem::replace(&mut self.stage, Stage::Connecting),
            inbox: mem::take(&mut self.inbox),
            outbox: mem::take(&mut self.outbox),
            hello: mem::take(&mut self.hello),
            fallback: self.fallback.take(),
            plain_at: self.plain_at.take(),
            peer_closed: mem::take(&mut self.peer_closed),
        });
    }

    /// Makes a waiting socket the current one.
    pub(super) fn resume_slow(&mut self, io: &mut Io, index: usize) {
        let slow = self.slow.remove(index);
        self.keep_slow();
        self.postpone_attempts(io);
        (self.stream, self.source, self.current) = (Some(slow.stream), Some(slow.source), slow.address);
        (self.stage, self.inbox, self.outbox, self.hello) = (slow.stage, slow.inbox, slow.outbox, slow.hello);
        (self.fallback, self.plain_at, self.peer_closed) = (slow.fallback, slow.plain_at, slow.peer_closed);
        self.next_try = io.after(STAGGER);
    }

    /// The address that has been silent for the longest time.
    pub(super) fn slowest(&self) -> Option<SocketAddr> {
        self.slow.first()?.address
    }

    /// Closes the sockets that wait.
    pub(crate) fn drop_slow(&mut self, io: &mut Io) {
        for slow in self.slow.drain(..) {
            io.sources.remove(slow.source);
            io.poller.remove(&*slow.stream);
        }
    }
}
