//! One attempt of a call. Dropping it before its answer cancels it.

use std::task::Context;
use std::time::{Duration, Instant};

use ucrpc_transport::{__private::Mail, Frame, Waiting};

use crate::call::{CallOptions, ResponseMemory};
use crate::client::balance::{Outcome, Picked};
use crate::client::connection::{Conn, NotSent};
use crate::client::mailbox::{MailReceiver, Mailbox};

/// One attempt, on one connection.
pub(super) struct Attempt {
    pub(super) picked: Picked,
    pub(super) id: i64,
    /// `None` after the attempt has left its connection's table, and no answer is expected any more.
    mailbox: Option<MailReceiver>,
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
    /// The mailbox has the answer.
    Answer(Mailbox),
    /// The time to be woken has come without an answer.
    Due,
    Pending,
}

impl Drop for Attempt {
    #[inline]
    fn drop(&mut self) {
        if self.lands || self.mailbox.is_some() {
            self.cancel();
        }
    }
}

impl Attempt {
    /// An attempt that has entered the table with `mailbox` and `wake_at`.
    #[inline]
    pub(super) fn new(
        picked: Picked,
        id: i64,
        mailbox: MailReceiver,
        wake_at: Option<Instant>,
        waited: Duration,
        lands: bool,
    ) -> Self {
        Self { picked, id, mailbox: Some(mailbox), wake_at, waiting: Waiting::default(), waited, lands }
    }

    /// Takes the answer, or registers the caller, to be woken at `wake_at` at the latest. Before that, the caller may run the
    /// dispatcher's loop.
    #[inline]
    pub(super) fn poll(&mut self, wake_at: Option<Instant>, cx: &Context<'_>) -> Polled {
        let Some(mailbox) = &mut self.mailbox else { return Polled::Pending };
        self.picked.conn.sender.poll_loop(&mut self.waiting, cx, &|| mailbox.is_awaited_in_place());
        match mailbox.poll(cx) {
            Mail::Sent => {
                self.mailbox.take().and_then(MailReceiver::into_mailbox).map_or(Polled::Pending, Polled::Answer)
            }
            Mail::Nothing if wake_at == self.wake_at => Polled::Pending,
            Mail::Nothing | Mail::Reminder => {
                let is_due = self.conn().rearm(self.id, wake_at);
                self.wake_at = wake_at.filter(|_| !is_due);
                if is_due { Polled::Due } else { Polled::Pending }
            }
        }
    }

    #[cold]
    fn cancel(&mut self) {
        drop(self.reclaim());
        // The receiver goes first, so that leaving does not wake the caller.
        if self.mailbox.take().is_some() {
            self.conn().leave(self.id);
        }
    }

    pub(super) fn conn(&self) -> &Conn {
        &self.picked.conn
    }

    /// Notes how the attempt ended, this long after the start of the call.
    #[inline]
    pub(super) fn ended(&mut self, outcome: Outcome, latency: Duration) {
        self.picked.report(outcome, || latency.saturating_sub(self.waited));
    }

    pub(super) fn is_unsent(&self) -> bool {
        self.conn().calls().queue.contains(self.id)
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
    #[cold]
    pub(super) fn abandon(mut self, why: &NotSent, options: &mut CallOptions) {
        self.return_buffer(options);
        self.mailbox = None;
        self.conn().calls().remove(self.id);
        if matches!(why, NotSent::Connection(_)) {
            self.ended(Outcome::Failed, self.waited);
        }
    }
}
