//! One attempt of a call, on one connection.

use std::task::Context;
use std::time::{Duration, Instant};

use ucrpc_transport::{Frame, RecvBuf};

use super::connection::Conn;
use super::pick::Picked;
use super::table::{Answer, Polled};
use crate::call::Decoded;
use crate::cluster::balance::Outcome;
use crate::{Code, Status};

/// One attempt, on one connection.
pub(super) struct Attempt {
    pub(super) picked: Picked,
    id: i64,
    /// From the start of the call to the start of this attempt.
    waited: Duration,
    /// The caller's buffer waits for the attachment.
    lands: bool,
    over: bool,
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

/// What a look at an attempt finds.
pub(super) enum Progress {
    Pending,
    /// It is time to read the clock.
    Due,
    Answered(Result<Decoded, Status>, u64),
    /// The attempt failed, and the handler certainly did not run.
    NotStarted(Status),
}

/// What an attempt's error says about its server. `is_response` is false if the server sent nothing.
pub(super) fn outcome_of(status: &Status, is_response: bool) -> Outcome {
    match status.code() {
        _ if !is_response => Outcome::Failed,
        // The server may notice the deadline first. That is not an answer in time either.
        Code::ERPCTIMEDOUT | Code::EINTERNAL | Code::ERESPONSE => Outcome::Failed,
        _ if status.is_refusal() => Outcome::Refused,
        _ => Outcome::Answered,
    }
}

impl Attempt {
    pub(super) fn new(picked: Picked, id: i64, waited: Duration) -> Self {
        Self { picked, id, waited, lands: false, over: false }
    }

    pub(super) fn conn(&self) -> &Conn {
        &self.picked.conn
    }

    /// Notes how the attempt ended, this long after the start of the call.
    #[inline]
    pub(super) fn ended(&mut self, outcome: Outcome, latency: Duration) {
        self.picked.report(outcome, latency.saturating_sub(self.waited));
    }

    /// Lets the connection's reader send the request when there is room.
    pub(super) fn send_later(&self, request: Frame) {
        self.conn().calls().join_line(self.id, request);
        self.conn().wake_reader();
    }

    pub(super) fn is_unsent(&self) -> bool {
        self.conn().calls().is_in_line(self.id)
    }

    /// Receives the attachment into `buf`.
    pub(super) fn land_in(&mut self, buf: RecvBuf) {
        self.lands = true;
        self.conn().receive_buffers.put(self.id, buf);
    }

    /// Takes back the caller's buffer, if no attachment arrived.
    pub(super) fn reclaim(&mut self) -> Option<RecvBuf> {
        if std::mem::take(&mut self.lands) { self.conn().receive_buffers.take(self.id) } else { None }
    }

    #[inline]
    pub(super) fn poll(&mut self, wake_at: Option<Instant>, cx: &mut Context<'_>) -> Progress {
        let polled = self.conn().calls().poll(self.id, wake_at, cx);
        match polled {
            Polled::Pending { rearm } => {
                if rearm {
                    self.conn().wake_reader();
                }
                Progress::Pending
            }
            Polled::Due => Progress::Due,
            Polled::Answer(answer, bytes) => {
                self.over = true;
                match answer {
                    // The transport says "refused" if a connection ended before anything had arrived.
                    Answer::Lost(status) if self.was_unsent() || status.code() == Code::ECONNREFUSED => {
                        Progress::NotStarted(status)
                    }
                    answer => Progress::Answered(self.conn().decode(answer), bytes),
                }
            }
        }
    }

    /// Returns whether the request was never sent, and drops it then.
    fn was_unsent(&self) -> bool {
        // Dropped after the lock is free, because a request may contain memory with a destructor of the application's.
        let request = self.conn().calls().leave_line(self.id);
        request.is_some()
    }

    /// Leaves the table without telling the server, which has not heard of the attempt.
    pub(super) fn abandon(&mut self) {
        self.over = true;
        self.conn().calls().leave(self.id);
    }
}
