//! One attempt of a call. Dropping it before its answer cancels it.

use std::time::Duration;

use ucrpc_transport::{Frame, Waiting};

use crate::call::{CallOptions, Deadline, ResponseMemory};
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
    lands: bool,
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
        self.conn().calls().queue.contains(self.id)
    }

    /// Lets the response's attachment arrive in the caller's memory.
    pub(super) fn lend(&mut self, memory: ResponseMemory, deadline: Deadline) {
        self.lands = true;
        if let ResponseMemory::List(list) = &memory {
            list.set_deadline(deadline, &self.conn().dispatcher);
        }
        self.conn().receive_buffers.put(self.id, memory);
    }

    /// Takes back the caller's buffer, if no attachment arrived.
    #[inline]
    fn reclaim(&mut self) -> Option<ResponseMemory> {
        if std::mem::take(&mut self.lands) { self.conn().receive_buffers.take(self.id) } else { None }
    }

    /// Leaves the caller's buffer to the next attempt.
    pub(super) fn return_buffer(&mut self, to: &mut CallOptions) {
        self.reclaim().into_iter().for_each(|memory| to.set_response_memory(memory));
    }

    /// Takes the request out of the wait queue, if it was never sent. The table's lock is free when the caller drops it, because it
    /// may contain memory with a destructor of the application's.
    pub(super) fn take_unsent(&self) -> Option<Frame> {
        self.conn().calls().queue.take_unsent(self.id)
    }

    /// Leaves the table without telling the server, which has not heard of the attempt.
    pub(super) fn abandon(&mut self) {
        self.over = true;
        self.conn().calls().leave(self.id);
    }
}
