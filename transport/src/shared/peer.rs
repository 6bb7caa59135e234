//! What a connection's protocol and its dispatcher tell each other about a silent peer. `proto/channel/outage.rs` has the rules.

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{
    lock::Mutex,
    os::TcpInfo,
    proto::outage::{Cause, MAX_PATIENCE, QUIET_DEADLINE},
    tcp::Stream,
};

/// The copy of a peer's state (`proto/connection/peer.rs`) that the dispatcher publishes, and what the protocol asks of the dispatcher in return.
#[derive(Default)]
pub struct SharedPeer {
    state: Mutex<State>,
    is_paused: AtomicBool,
    is_stuck: AtomicBool,
    watches_transfers: AtomicBool,
    /// A [`Leave`].
    leave: AtomicU8,
    /// The protocol has advanced `leave`, and the dispatcher has yet to tell the peer.
    is_leave_unsent: AtomicBool,
    /// What an accepted connection of another protocol has begun with, if its first read has brought 22 bytes.
    pub(crate) first_bytes: OnceLock<[u8; 22]>,
}

/// How far a client has come in leaving a stuck transfer. Both ends have this state, and it only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leave {
    /// The connection has no control socket of UCX, on which the exchange takes place.
    Impossible,
    /// Nobody has asked.
    Possible,
    /// The client has asked, and the server may still start its requests.
    Asked,
    /// The server starts no more requests of this connection.
    Confirmed,
}

#[derive(Default)]
struct State {
    patience_ms: u32,
    /// Set while the peer is cut off.
    cause: Option<Cause>,
    is_given_up: bool,
    /// The socket of a client without PINGs, once it has rested.
    idle_socket: Weak<Stream>,
}

impl SharedPeer {
    /// Returns true if the peer is silent beyond the keepalive's deadline, because it is paused or cut off, and the connection waits
    /// for it. A change wakes the protocol's task.
    #[inline]
    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    /// Publishes [`Self::is_paused`], and returns true if it has changed.
    pub(crate) fn publish_paused(&self, is_paused: bool) -> bool {
        self.is_paused.swap(is_paused, Relaxed) != is_paused
    }

    /// The first bytes of an accepted connection without ucrpc's handshake, or none. A client can state its terms there, so that they
    /// hold while its first frame arrives.
    pub fn first_bytes(&self) -> &[u8] {
        self.first_bytes.get().map_or(&[], |first| first)
    }

    /// How long the peer may be cut off. With zero, the connection ends at the keepalive's deadline.
    pub fn patience(&self) -> Duration {
        Duration::from_millis(self.state.lock().patience_ms.into())
    }

    /// Sets [`Self::patience`], to at most [`MAX_PATIENCE`].
    pub fn set_patience(&self, patience: Duration) {
        self.state.lock().patience_ms = patience.min(MAX_PATIENCE).as_millis() as u32;
    }

    /// What is silent, if the peer is cut off. A change wakes the protocol's task.
    #[inline]
    pub fn cause(&self) -> Option<Cause> {
        if self.is_paused() { self.state.lock().cause } else { None }
    }

    /// Publishes [`Self::cause`], and returns true if it has changed.
    pub(crate) fn publish_cause(&self, cause: Option<Cause>) -> bool {
        let mut state = self.state.lock();
        state.is_given_up &= cause.is_some();
        std::mem::replace(&mut state.cause, cause) != cause
    }

    /// Gives the peer up for the current outage only. Returns true if the dispatcher must be told.
    pub(crate) fn mark_given_up(&self) -> bool {
        let mut state = self.state.lock();
        state.cause.is_some() && !std::mem::replace(&mut state.is_given_up, true)
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.state.lock().is_given_up
    }

    pub(crate) fn set_idle_socket(&self, socket: &Arc<Stream>) {
        self.state.lock().idle_socket = Arc::downgrade(socket);
    }

    /// Returns true if the probes of the idle socket have been unanswered beyond the deadline.
    pub(crate) fn is_idle_socket_silent(&self) -> bool {
        let Some(socket) = self.state.lock().idle_socket.upgrade() else { return false };
        let info = TcpInfo::of(&*socket);
        info.is_probed() && info.silence() >= QUIET_DEADLINE
    }

    /// Lets a client find out whether a transfer over RDMA [is stuck](Self::is_stuck).
    pub fn watch_transfers(&self) {
        self.watches_transfers.store(true, Relaxed);
    }

    pub(crate) fn watches_transfers(&self) -> bool {
        self.watches_transfers.load(Relaxed)
    }

    /// Returns true if the peer runs, but RDMA has gone silent during a transfer. A change wakes the protocol's task.
    #[inline]
    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Relaxed)
    }

    /// Publishes [`Self::is_stuck`], and returns true if it has changed.
    pub(crate) fn publish_stuck(&self, is_stuck: bool) -> bool {
        self.is_stuck.swap(is_stuck, Relaxed) != is_stuck
    }

    /// How far the client has come in leaving a stuck transfer. The client's question wakes the server's task.
    #[inline]
    pub fn leave_state(&self) -> Leave {
        match self.leave.load(Relaxed) {
            0 => Leave::Impossible,
            1 => Leave::Possible,
            2 => Leave::Asked,
            _ => Leave::Confirmed,
        }
    }

    /// Advances [`Self::leave_state`] to `next`, unless it is further. Returns the state before.
    pub(crate) fn advance(&self, next: Leave) -> Leave {
        let before = self.leave_state();
        self.leave.fetch_max(next as u8, Relaxed);
        before
    }

    /// Advances [`Self::leave_state`], and has the dispatcher tell the peer.
    pub(crate) fn announce(&self, next: Leave) {
        self.advance(next);
        self.is_leave_unsent.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn take_announcement(&self) -> bool {
        self.is_leave_unsent.load(Relaxed) && self.is_leave_unsent.swap(false, Relaxed)
    }
}
