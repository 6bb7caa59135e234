//! A connection in its dispatcher's table, opening or open.

pub(super) mod idle;

use std::time::{Duration, Instant};

use crate::{
    Error,
    error::{ErrorExt, ErrorKindExt},
    link::{Link, core::ConnCore},
    open::Opening,
    ucx::{EndpointId, WorkerId},
};

/// When a listener drains, a client that has just connected has this long to send its first bytes.
const FIRST_BYTES: Duration = Duration::from_millis(100);

/// When a listener drains, handshakes have this long to finish. A stalled one must not hold up a server's shutdown.
const LAST_HANDSHAKES: Duration = Duration::from_secs(2);

/// What handles a connection's events: its handshake, and then its wire.
pub(crate) enum State {
    Opening(Box<Opening>),
    Open(Link),
}

impl State {
    /// The transport of a connection that has opened.
    pub(crate) fn link(&self) -> Option<&Link> {
        match self {
            Self::Opening(_) => None,
            Self::Open(link) => Some(link),
        }
    }

    #[inline]
    pub(crate) fn link_mut(&mut self) -> Option<&mut Link> {
        match self {
            Self::Opening(_) => None,
            Self::Open(link) => Some(link),
        }
    }

    pub(crate) fn is_opening(&self) -> bool {
        matches!(self, Self::Opening(_))
    }

    /// Whether the connection is in its handshake. A client that was parked has not started its handshake.
    pub(crate) fn is_handshake(&self) -> bool {
        matches!(self, Self::Opening(opening) if !opening.is_parked())
    }
}

/// A connection in its dispatcher's table.
pub(crate) struct Conn {
    pub(crate) core: ConnCore,
    pub(crate) state: State,
}

impl Conn {
    /// Names the peer for the log.
    pub(crate) fn remote(&self) -> Option<String> {
        let State::Opening(opening) = &self.state else { return self.core.remote() };
        if !self.core.is_accepted {
            return Some(opening.address().to_string());
        }
        opening.stream()?.addresses().0.map(|address| address.to_string())
    }

    /// The UCX worker that the connection uses, or whose address its peer knows.
    pub(crate) fn worker(&self) -> Option<WorkerId> {
        match &self.state {
            State::Opening(opening) => opening.worker(),
            State::Open(link) => link.endpoint().map(EndpointId::worker),
        }
    }

    /// Whether the connection receives through the shared-memory queue of this worker.
    pub(crate) fn receives_over_memory(&self, id: WorkerId) -> bool {
        matches!(self.state.link(), Some(Link::Ucx(link)) if link.over_memory && link.ep.worker() == id)
    }

    /// The error to report when UCX fails with `error`.
    pub(crate) fn end_by_ucx(&self, error: Error) -> Error {
        match &self.state {
            State::Open(Link::Cm(link)) => link.end_of(&self.core, &error),
            _ => error,
        }
    }

    /// The error of an open connection whose peer has closed the socket: a crash, unless both sides have said goodbye.
    pub(crate) fn lost(&self) -> Option<Error> {
        let link = self.state.link().filter(|_| !self.core.proto.has_wire())?;
        Some(self.core.proto.mutual_end().unwrap_or_else(|| link.lost(&self.core)))
    }

    /// Replaces the error of a failed write, if the peer had closed the connection before it received anything. A connection that
    /// breaks during an outage has the outage's error, because the peer or a card has only given up sooner. A break of RDMA says so.
    pub(crate) fn explain(&mut self, error: Error) -> Error {
        let link = self.state.link_mut().filter(|_| !error.kind().is_orderly());
        let outage = link.and_then(|link| link.outage_error(&mut self.core));
        if self.core.shared.info.get().is_some_and(|info| info.route.is_rdma) {
            return outage.unwrap_or(error).over_rdma();
        }
        if let Some(error) = outage {
            return error;
        }

        match self.state.link() {
            Some(Link::Tcp(link)) if error.os_error() == Some(libc::EPIPE) && !self.core.is_accepted => {
                link.unheard(&self.core).unwrap_or(error)
            }
            _ => error,
        }
    }

    /// When an opening has to end, because its listener drains.
    pub(crate) fn dismissed_at(&self) -> Option<Instant> {
        let (State::Opening(opening), Some((_, listener))) = (&self.state, &self.core.accepted) else { return None };
        let last = listener.drains_since()? + LAST_HANDSHAKES;
        // A proxy does not repeat a request that it has written, and its TLS handshake shows that one is on the way.
        let is_secured = opening.stream().is_some_and(|stream| stream.tls().is_some());
        // A client whose new connection is closed takes the address for down, although a successor serves it.
        let is_shared = listener.is_shared.load(std::sync::atomic::Ordering::Relaxed);
        let patience = if is_secured || is_shared { LAST_HANDSHAKES } else { FIRST_BYTES };
        Some(if opening.is_silent() { last.min(self.core.last_frame + patience) } else { last })
    }

    /// When the connection next needs attention.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Opening(opening) => self.dismissed_at().into_iter().chain([opening.next_deadline()]).min(),
            State::Open(link) => self.core.proto.leaves_at().or(self.core.idle.upkeep_at).or_else(|| {
                let times = [
                    self.core.proto.next_deadline(link.is_paused()),
                    self.core.look_at,
                    link.next_deadline(&self.core),
                ];
                times.into_iter().flatten().min()
            }),
        }
    }
}
