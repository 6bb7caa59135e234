//! The memory of a message that arrives in pieces.

use std::{
    future::poll_fn,
    pin::pin,
    task::Poll,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ucrpc_rpc::{
    Deadline, Status,
    server::{Calls, HeldBytes},
};

use super::SHORT;

/// A message gets at most this many times the memory of what has arrived, whatever length its sender claims.
const AHEAD: usize = 32;

/// A client whose message holds memory, or is the only one of its call, must send `PROGRESS` more bytes in this time.
const PATIENCE: Duration = Duration::from_secs(30);
const PROGRESS: usize = 16 << 10;

/// Collects messages, one after the other.
#[derive(Default)]
pub(crate) struct Arriving {
    bytes: Vec<u8>,
    /// The server whose limits apply.
    calls: Option<Calls>,
    held: Vec<HeldBytes>,
    /// By this time, the message must have this length.
    due: Option<(Instant, usize)>,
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
        self.bytes.len()
    }

    /// Adds a piece of a message that has at most `most` bytes.
    pub(crate) fn push(&mut self, piece: &[u8], most: usize) -> Result<(), Status> {
        let len = self.len() + piece.len();
        if len > self.bytes.capacity() {
            let capacity = len.saturating_mul(AHEAD).min(most).max(len);
            if let Some(calls) = self.calls.as_ref().filter(|_| capacity > SHORT) {
                self.held.push(calls.hold_request(capacity - self.bytes.capacity())?);
            }
            self.bytes.reserve_exact(capacity - self.len());
        }
        self.bytes.extend_from_slice(piece);
        if !self.held.is_empty() && self.due.is_none_or(|(_, enough)| len >= enough) {
            self.due = Some((Instant::now() + PATIENCE, len + PROGRESS));
        }
        Ok(())
    }

    /// The message. Its memory still counts, until [`Self::release`].
    pub(crate) fn take(&mut self) -> Bytes {
        self.bytes.shrink_to_fit();
        std::mem::take(&mut self.bytes).into()
    }

    pub(crate) fn release(&mut self) {
        self.held.clear();
        self.due = None;
    }

    /// Waits for the next piece, but not for a client that has stopped sending.
    pub(crate) async fn wait<T>(&mut self, piece: impl Future<Output = T>) -> Result<T, Status> {
        let mut piece = pin!(piece);
        if self.is_needed && self.due.is_none() {
            // Most requests are complete already, and read no clock.
            if let Poll::Ready(piece) = poll_fn(|cx| Poll::Ready(piece.as_mut().poll(cx))).await {
                return Ok(piece);
            }
            self.due = Some((Instant::now() + PATIENCE, self.len() + PROGRESS));
        }
        let (Some(calls), Some((due, _))) = (&self.calls, self.due) else { return Ok(piece.await) };
        let piece = calls.within(Deadline::at(due), async { Ok(piece.await) }).await;
        piece.map_err(|_| Status::deadline_exceeded(format!("the rest of the request did not come for {PATIENCE:?}")))
    }
}
