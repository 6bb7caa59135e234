//! One attempt of a call. Dropping it before its answer cancels it.

use std::task::Context;
use std::time::{Duration, Instant};

use ucrpc_transport::{Frame, Waiting};

use crate::call::{CallOptions, Deadline, ResponseMemory};
use crate::client::balance::{Outcome, Picked};
use crate::client::connection::Conn;
use crate::client::mailbox::{Answer, Mail, Mailbox};

/// One attempt, on one connection.
pub(super) struct Attempt {
    pub(super) picked: Picked,
    pub(super) id: i64,
    /// `None` after the attempt has left its connection's table, and no answer is expected any more.
    mailbox: Option<Mailbox>,
    /// When the table's timer wakes the caller. `None` also after that time has come.
    wake_at: Option<Instant>,
    waiting: Waiting,
    /// From the start of the call to the start of this attempt.
    waited: Duration,
    /// The caller's buffer waits for the attachment.
    lands: bool,
}

/// What a caller finds when it polls an attempt.
pub(super) enum Polled {
    /// With the bytes of its frame.
    Answer(Answer, u64),
    /// The time to be woken has come without an answer.
    Due,
    Pending,
}

impl Drop for Attempt {
    #[inline]
    fn drop(&mut self) {
        drop(self.reclaim());
        if self.mailbox.is_some() {
            self.conn().leave(self.id);
        }
    }
}

impl Attempt {
    /// An attempt that has entered the table with `mailbox` and `wake_at`.
    pub(super) fn new(picked: Picked, id: i64, mailbox: Mailbox, wake_at: Option<Instant>, waited: Duration) -> Self {
        Self { picked, id, mailbox: Some(mailbox), wake_at, waiting: Waiting::default(), waited, lands: false }
    }

    /// Takes the answer, or registers the caller, to be woken at `wake_at` at the latest. Before that, the caller may run the
    /// dispatcher's loop.
    #[inline]
    pub(super) fn poll(&mut self, wake_at: Option<Instant>, cx: &Context<'_>) -> Polled {
        let Some(mailbox) = &self.mailbox else { return Polled::Pending };
        self.picked.conn.sender.poll_loop(&mut self.waiting, cx, &|| mailbox.is_awaited_in_place());
        match mailbox.poll(cx) {
            Mail::Answer(answer, bytes) => {
                self.mailbox.take().into_iter().for_each(Mailbox::recycle);
                Polled::Answer(answer, bytes)
            }
            Mail::Nothing if wake_at == self.wake_at => Polled::Pending,
            Mail::Nothing | Mail::Reminder => {
                let is_due = self.conn().rearm(self.id, wake_at);
                self.wake_at = wake_at.filter(|_| !is_due);
                if is_due { Polled::Due } else { Polled::Pending }
            }
        }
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
        self.conn().calls().remove(self.id);
        self.mailbox = None;
    }
}
