//! A protocol's access to the [`SharedPeer`] of its connection.

use std::ops::Deref;

use crate::{
    ErrorKind, Sender, Transport,
    shared::peer::{Leave, SharedPeer},
};

/// The [`SharedPeer`] of a connection, with the operations that also need the connection, mostly to wake its dispatcher.
#[derive(Debug, Clone, Copy)]
pub struct PeerRef<'a>(pub(crate) &'a Sender);

impl Deref for PeerRef<'_> {
    type Target = SharedPeer;

    #[inline]
    fn deref(&self) -> &SharedPeer {
        &self.0.shared().peer
    }
}

impl PeerRef<'_> {
    /// Returns true if a network may lie between the two ends.
    pub fn can_be_cut_off(self) -> bool {
        match self.0.transport() {
            Some(Transport::Tcp) => true,
            Some(Transport::Ucx(lanes)) => !crate::ucx::over_memory(lanes),
            _ => false,
        }
    }

    /// Ends the connection with the keepalive's error, if its peer is still cut off.
    pub fn give_up(self) {
        if self.mark_given_up() {
            self.0.shared().announce();
        }
    }

    /// Returns true if the connection has ended because the network was silent. The client may have gone on with another one.
    #[inline]
    pub fn was_given_up(self) -> bool {
        !self.0.is_open() && self.0.error().is_some_and(|error| error.kind() == ErrorKind::TimedOut || self.is_stuck())
    }

    /// Asks the server to start no more requests of this connection. Its answer ends the connection with
    /// [`stuck_error`](crate::__private::outage::stuck_error). The client's task calls this, if the state is [`Leave::Possible`].
    pub fn leave(self) {
        self.announce(Leave::Asked);
        self.0.shared().announce();
    }

    /// Answers the client's [`leave`](Self::leave). The server's task calls this after it has dropped the connection's requests.
    pub fn confirm_leave(self) {
        self.announce(Leave::Confirmed);
        self.0.shared().announce();
    }

    /// Ends an idle connection without heartbeat if its peer's host is silent right now. The next call is better off with a new one.
    pub fn check_after_idle(self) {
        if self.0.shared().has_idled() && self.is_idle_socket_silent() {
            self.0.abort();
        }
    }
}
