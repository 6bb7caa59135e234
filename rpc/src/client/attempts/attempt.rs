//! One attempt of a call. Dropping it before its answer cancels it.

use std::time::Duration;

use ucrpc_transport::{RecvBuf, Waiting};

use crate::client::balance::{Outcome, Picked};
use crate::client::connection::Conn;

/// One attempt, on one connection.
pub(super) struct Attempt {
    pub(super) picked: Picked,
    pub(super) id: i64,
    pub(super) waiting: Waiting,
    /// From the start of the call to the start of this attempt.
    waited: Duration,
    /// The caller's buffer waits for the attachment.
    pub(super) lands: bool,
    pub(super) over: bool,
}

impl Drop for Attempt {
    #[inline]
    fn drop(&mut self) {
        drop(self.reclaim());
        if !self.over {
            self.conn().leave(self.id);
        }
    }
}

impl Attempt {
    pub(super) fn new(picked: Picked, id: i64, waited: Duration) -> Self {
        Self { picked, id, waiting: Waiting::default(), waited, lands: false, over: false }
    }

    pub(super) fn conn(&self) -> &Conn {
        &self.picked.conn
    }

    /// Notes how the attempt ended, this long after the start of the call.
    #[inline]
    pub(super) fn ended(&mut self, outcome: Outcome, latency: Duration) {
        self.picked.report(outcome, latency.saturating_sub(self.waited));
    }

    pub(super) fn is_unsent(&self) -> bool {
        self.conn().calls().is_in_line(self.id)
    }

    /// Takes back the caller's buffer, if no attachment arrived.
    #[inline]
    pub(super) fn reclaim(&mut self) -> Option<RecvBuf> {
        if std::mem::take(&mut self.lands) { self.conn().receive_buffers.take(self.id) } else { None }
    }

    /// Returns whether the request was never sent, and drops it then.
    pub(super) fn was_unsent(&self) -> bool {
        // Dropped after the lock is free, because a request may contain memory with a destructor of the application's.
        let request = self.conn().calls().take_unsent(self.id);
        request.is_some()
    }

    /// Leaves the table without telling the server, which has not heard of the attempt.
    pub(super) fn abandon(&mut self) {
        self.over = true;
        self.conn().calls().leave(self.id);
    }
}
