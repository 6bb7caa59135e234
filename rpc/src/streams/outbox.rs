//! Sends frames in order, and keeps those that the transport has no room for.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use ucrpc_transport::{Frame, SendError, Sender};

use crate::wire::Limits;

/// More than the header and the meta of a stream's frame ever have.
const STREAM_HEAD: usize = 256;

/// The frames that wait to be sent on a connection.
///
/// An error returns one frame, which is lost. After the connection's end, every frame fails in this way.
pub(crate) struct Outbox {
    sender: Sender,
    waiting: VecDeque<Frame>,
    /// Bytes of the frames that wait, from when the transport had no room until all are sent.
    stuck: usize,
    /// Other frames of the connection follow those that wait.
    expects_more: bool,
}

impl Outbox {
    /// An empty outbox. It allocates nothing.
    pub(crate) fn new(sender: Sender) -> Self {
        Self { sender, waiting: VecDeque::new(), stuck: 0, expects_more: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Bytes that wait because the transport has no room.
    #[inline]
    pub(crate) fn stuck(&self) -> usize {
        self.stuck
    }

    /// Says whether other frames of the connection follow the next flush, so that the dispatcher writes them together.
    pub(crate) fn expect_more(&mut self, more: bool) {
        self.expects_more = more;
    }

    /// The longest frame that the peer accepts, bytes.
    pub(crate) fn allowed(&self) -> u64 {
        self.sender.info().map_or(u64::MAX, |info| info.max_message)
    }

    /// The most data that a frame of a stream can carry, bytes.
    pub(crate) fn room(&self, limits: &Limits) -> usize {
        let longest = self.allowed().min(limits.max_body_size.into());
        usize::try_from(longest).unwrap_or(usize::MAX).saturating_sub(STREAM_HEAD).max(1)
    }

    /// Drops all frames that wait.
    pub(crate) fn clear(&mut self) {
        self.waiting.clear();
        self.stuck = 0;
    }

    /// Keeps a frame until the next flush.
    #[inline]
    pub(crate) fn push(&mut self, frame: Frame) {
        if self.stuck > 0 {
            self.stuck += size(&frame);
        }
        if self.waiting.capacity() == 0 {
            // A push would make room for four. Most connections never have more than one.
            self.waiting.reserve_exact(1);
        }
        self.waiting.push_back(frame);
    }

    /// Sends a frame after those that wait. `more` says that others follow in this turn, so that the dispatcher writes
    /// them together.
    pub(crate) fn send(&mut self, frame: Frame, more: bool) -> Result<(), SendError> {
        if !self.waiting.is_empty() {
            self.push(frame);
            return Ok(());
        }
        if let Some(frame) = self.transmit(frame, more)? {
            self.stuck = size(&frame);
            self.waiting.push_back(frame);
        }
        Ok(())
    }

    /// Sends frames while there is room. True if none is left.
    #[inline]
    pub(crate) fn flush(&mut self) -> Result<bool, SendError> {
        let more = self.expects_more || self.waiting.len() > 1;
        while let Some(frame) = self.waiting.pop_front() {
            let stuck = self.stuck;
            if stuck > 0 {
                self.stuck -= size(&frame);
            }
            if let Some(frame) = self.transmit(frame, more)? {
                self.waiting.push_front(frame);
                self.stuck = if stuck > 0 { stuck } else { self.waiting.iter().map(size).sum() };
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends all frames, and waits for room if necessary.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        while !self.flush()? {
            // If the connection has ended, the next flush says so.
            drop(ready!(self.sender.poll_ready(cx)));
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the transport has room, or the connection has ended.
    pub(crate) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.sender.poll_ready(cx).map(drop)
    }

    /// Hands a frame to the transport. It comes back if there is no room.
    #[inline]
    fn transmit(&self, frame: Frame, more: bool) -> Result<Option<Frame>, SendError> {
        match if more { self.sender.send_deferred(frame) } else { self.sender.try_send(frame) } {
            Ok(()) => Ok(None),
            Err(SendError::Full(frame)) => Ok(Some(frame)),
            Err(error) => Err(error),
        }
    }
}

fn size(frame: &Frame) -> usize {
    frame.head.len() + frame.body.len() as usize
}
