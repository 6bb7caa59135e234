//! What a dispatcher keeps for each socket of a listener. `accept.rs` acts on it.

use std::{sync::Arc, time::Instant};

use crate::{
    event::{poller::Key, timer::TimerId},
    shared::listener::{ListenSocket, ListenerShared},
    ucx,
};

/// A listener in its dispatcher's table.
pub(crate) struct Listening {
    pub(super) shared: Arc<ListenerShared>,
    pub(crate) socket: ListenSocket,
    pub(super) source: Option<Key>,
    pub(super) timer: Option<TimerId>,
    /// Since when clients have been waiting because the process has run out of descriptors.
    pub(super) exhausted: Option<Instant>,
    /// When the log last said so.
    pub(super) warned: Option<Instant>,
    /// When the listener drains, the socket is closed as soon as its queue is empty after this time.
    pub(super) closes_at: Option<Instant>,
}

impl Listening {
    pub(crate) fn new(shared: Arc<ListenerShared>, socket: ListenSocket) -> Self {
        Self { shared, socket, source: None, timer: None, exhausted: None, warned: None, closes_at: None }
    }

    pub(crate) fn shared(&self) -> &Arc<ListenerShared> {
        &self.shared
    }

    /// The UCX listener, if this is one.
    pub(crate) fn cm(&self) -> Option<&ucx::CmListener> {
        match &self.socket {
            ListenSocket::Cm(listener) => Some(listener),
            ListenSocket::Stream(_) | ListenSocket::Shm(_) | ListenSocket::Adopted | ListenSocket::Mem => None,
        }
    }
}
