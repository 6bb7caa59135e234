//! The memory of a message that arrives in pieces.

use std::{
    future::poll_fn,
    pin::pin,
    task::Poll,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ucrpc_rpc::{
    __private::Alarm,
    Status,
    server::{Calls, HeldBytes},
};

use super::SHORT;
use crate::buffer::Buffer;

/// A message gets at most this many times the memory of what has arrived, whatever length its sender claims.
const AHEAD: usize = 32;

/// A client whose message holds memory, or is the only one of its call, must send `PROGRESS` more bytes in this time.
const PATIENCE: Duration = Duration::from_secs(30);
const PROGRESS: usize = 16 << 10;

/// Collects messages, one after the other.
#[derive(Default)]
pub(crate) struct Arriving {
    memory: Buffer,
    /// The server whose limits apply.
    calls: Option<Calls>,
    held: Vec<HeldBytes>,
    /// By this time, the message must have this length.
    due: Option<(Instant, usize)>,
    alarm: Alarm,
    /// The call cannot begin without the message, so the timeout also runs while it holds no memory.
    is_needed: bool,
}

impl Arriving {
    pub(crate) fn at(server: &Calls) -> Self {
        Self { calls: Some(server.clone()), ..Self::default() }
    }

    /// Lets the timeout run from the first wait on. Between the messages of a stream, a client may be quiet for any time.
    pub(crate) fn insist(&mut self) {
        self.is_needed = true;
    }

    pub(crate) fn len(&self) -> usize {
        self.memory.len()
    }

    /// Adds a piece of a message that has at most `most` bytes.
    pub(crate) fn push(&mut self, piece: &[u8], most: usize) -> Result<(), Status> {
        let len = self.len() + piece.len();
        if len > self.memory.capacity() {
            let capacity = len.saturating_mul(AHEAD).min(most).max(len);
            if let Some(calls) = self.calls.as_ref().filter(|_| capacity > SHORT) {
                self.held.push(calls.hold_request(capacity - self.memory.capacity())?);
            }
            self.memory.reserve(capacity);
        }
        self.memory.extend(piece);
        if !self.held.is_empty() && self.due.is_none_or(|(_, enough)| len >= enough) {
            self.due = Some((Instant::now() + PATIENCE, len + PROGRESS));
        }
        Ok(())
    }

    /// The message. Its memory still counts, until [`Self::release`].
    pub(crate) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.memory).freeze()
    }

    pub(crate) fn release(&mut self) {
        self.held.clear();
        self.due = None;
    }

    /// Waits for the next piece, but not for a client that has stopped sending.
    pub(crate) async fn wait<T>(&mut self, piece: impl Future<Output = T>) -> Result<T, Status> {
        let mut piece = pin!(piece);
        poll_fn(|cx| {
            if let Poll::Ready(piece) = piece.as_mut().poll(cx) {
                return Poll::Ready(Ok(piece));
            }
            // Most requests are complete already, and read no clock.
            if self.is_needed && self.due.is_none() {
                self.due = Some((Instant::now() + PATIENCE, self.len() + PROGRESS));
            }
            let Some(calls) = &self.calls else { return Poll::Pending };
            let is_late = self.alarm.poll(calls.dispatcher(), self.due.map(|(due, _)| due), cx);
            is_late.map(|()| {
                Err(Status::deadline_exceeded(format!("the rest of the request did not come for {PATIENCE:?}")))
            })
        })
        .await
    }
}
