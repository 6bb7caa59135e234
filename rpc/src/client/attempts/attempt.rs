//! One attempt of a call. Dropping it before its answer cancels it.

use std::task::Context;
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{Mail, peer};
use ucrpc_transport::{__private::Waiting, Frame};

use crate::call::{CallOptions, ResponseMemory};
use crate::client::balance::Outcome;
use crate::client::connection::{Conn, NotSent};
use crate::client::mailbox::{MailReceiver, Mailbox};
use crate::client::stream_attempt::StreamAttempt;
use crate::client::subchannel::Picked;
use crate::nested;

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

    /// Looks for the answer, or registers the caller. Before that, the caller may run the dispatcher's loop.
    #[inline(always)]
    pub(super) fn poll_mail(&mut self, cx: &Context<'_>) -> Mail {
        let Some(mailbox) = &mut self.mailbox else { return Mail::Nothing };
        let awaited = &*mailbox;
        self.picked.conn.sender.poll_loop(&mut self.waiting, cx, &move || awaited.is_awaited_in_place());
        if ucrpc_transport::__private::is_deferred(&self.waiting) {
            return Mail::Nothing;
        }
        mailbox.poll(cx)
    }

    /// Takes the mailbox, after the answer was sent.
    #[inline(always)]
    pub(super) fn take_mailbox(&mut self) -> Option<Mailbox> {
        self.mailbox.take()?.into_mailbox()
    }

    /// Call this after a poll without an answer. Has the caller woken at `wake_at`, or returns true if that time has come.
    pub(super) fn is_due(&mut self, mail: Mail, wake_at: Option<Instant>) -> bool {
        if mail == Mail::Nothing && wake_at == self.wake_at {
            return false;
        }
        let is_due = self.conn().rearm(self.id, wake_at);
        self.wake_at = wake_at.filter(|_| !is_due);
        is_due
    }

    /// Returns true if the caller has nothing to do until the connection wakes it.
    #[inline]
    pub(super) fn only_waits(&self, cx: &Context<'_>) -> bool {
        let conn = self.conn();
        let is_silent = peer(&conn.sender).is_paused() || peer(&conn.sender).is_stuck();
        !(is_silent || nested::parks_thread(cx) && conn.dispatcher.is_current())
    }

    /// Returns true if its transfer is stuck, and the card cannot keep a buffer of the caller.
    pub(super) fn could_move(&self) -> bool {
        !self.lands && peer(&self.conn().sender).is_stuck()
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
    #[inline(always)]
    pub(super) fn ended(&mut self, outcome: Outcome, latency: Duration) {
        self.picked.report(outcome, || latency.saturating_sub(self.waited));
    }

    /// Hands the server's records to the stream that the response has opened. The call has `started` at that time.
    pub(super) fn continue_as_stream(&mut self, started: Instant) -> StreamAttempt {
        StreamAttempt::new(&mut self.picked, started + self.waited)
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
        self.conn().depart();
        if matches!(why, NotSent::Connection(_)) {
            self.ended(Outcome::Failed, self.waited);
        }
    }
}
