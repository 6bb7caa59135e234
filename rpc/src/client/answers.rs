//! The plain responses of one read. Their attempts leave the table together, so the reader takes its lock once, and does not compete
//! for it with the callers that it has just woken.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Waker;

use bytes::Bytes;
use ucrpc_transport::__private::wake_batch;

use super::connection::Conn;
use super::mailbox::{Answer, MailSender};
use crate::moves::fill;

struct Response {
    id: i64,
    frame_len: u64,
    message: Bytes,
    /// Set once the attempt has left the table.
    mailbox: Option<MailSender>,
}

#[derive(Default)]
pub(super) struct Answers(Vec<Response>);

impl Answers {
    #[inline(always)]
    pub(super) fn push(&mut self, id: i64, message: Bytes, frame_len: u64) {
        self.0.push(Response { id, frame_len, message, mailbox: None });
    }

    /// Completes the attempts, in the order of their responses.
    #[inline]
    pub(super) fn deliver(&mut self, conn: &Conn) {
        if !self.0.is_empty() {
            self.deliver_some(conn);
        }
    }

    #[inline(never)]
    fn deliver_some(&mut self, conn: &Conn) {
        let mut calls = conn.calls();
        for response in &mut self.0 {
            match calls.remove(response.id) {
                Some(mailbox) => _ = fill(&mut response.mailbox, mailbox),
                None => conn.count_stray_response(),
            }
        }
        drop(calls);

        if self.0.len() > 1 && self.send_together(conn) {
            return;
        }
        Undelivered(self.0.drain(..)).send(Waker::wake);
    }

    /// Returns false if each caller should be woken at once.
    #[inline(never)]
    fn send_together(&mut self, conn: &Conn) -> bool {
        let Some(mut batch) = wake_batch(&conn.sender) else { return false };
        Undelivered(self.0.drain(..)).send(|waker| batch.push(waker));
        true
    }
}

/// A caller's waker may panic. The attempts behind it have left the table, so nobody else would ever end them.
struct Undelivered<'a>(std::vec::Drain<'a, Response>);

impl Undelivered<'_> {
    #[inline(always)]
    fn send(&mut self, mut wake: impl FnMut(Waker)) {
        for Response { frame_len, message, mailbox, .. } in &mut self.0 {
            if let Some(mailbox) = mailbox {
                mailbox.send_with((Answer::Plain(message), frame_len), &mut wake);
            }
        }
    }
}

impl Drop for Undelivered<'_> {
    #[inline]
    fn drop(&mut self) {
        while self.0.len() > 0 {
            // The first panic ends the connection. Another one must not end the process.
            _ = catch_unwind(AssertUnwindSafe(|| self.send(Waker::wake)));
        }
    }
}
