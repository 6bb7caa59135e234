//! Sends frames in order, and keeps those that the transport has no room for.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use ucrpc_transport::__private::{small, write_burst};
use ucrpc_transport::{Frame, SendError, Sender};

use crate::call::Deadline;
use crate::side::Path;
use crate::wire::Limits;

/// More than the header and the meta of a stream's frame ever have.
const STREAM_HEAD: usize = 256;

/// The frames that wait to be sent on a connection.
///
/// An error returns one frame, which is lost. After the connection's end, every frame fails in this way.
pub(crate) struct Outbox {
    pub(crate) sender: Sender,
    /// Set if frames may take side connections.
    path: Option<Path>,
    waiting: VecDeque<(Frame, Deadline)>,
    /// Bytes of the frames that wait, from when the transport had no room until all are sent.
    stuck: usize,
}

impl Outbox {
    /// An empty outbox. It allocates nothing.
    pub(crate) fn new(sender: Sender, path: Option<Path>) -> Self {
        Self { sender, path, waiting: VecDeque::new(), stuck: 0 }
    }

    /// See [`Path::allow_passing`].
    pub(crate) fn allow_passing(&mut self) {
        self.path.iter_mut().for_each(Path::allow_passing);
    }

    /// Returns true if a small frame takes the main connection now.
    #[inline]
    pub(crate) fn takes_main(&self) -> bool {
        self.path.as_ref().is_none_or(Path::is_main)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Bytes that wait because the transport has no room.
    #[inline]
    pub(crate) fn stuck(&self) -> usize {
        self.stuck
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
        self.push_until(frame, Deadline::NEVER);
    }

    /// Does the same with a frame that may [expire](Self::expire).
    #[inline]
    pub(crate) fn push_until(&mut self, frame: Frame, deadline: Deadline) {
        if self.stuck > 0 {
            self.stuck += size(&frame);
        }
        if self.waiting.capacity() == 0 {
            // A push would make room for four. Most connections never have more than one.
            self.waiting.reserve_exact(1);
        }
        self.waiting.push_back((frame, deadline));
    }

    /// Drops the frames whose deadline has passed. What `replace` returns for one takes its place. Returns the next deadline.
    pub(crate) fn expire(&mut self, now: Instant, mut replace: impl FnMut(&Frame) -> Option<Frame>) -> Deadline {
        let mut next = Deadline::NEVER;
        self.waiting.retain_mut(|(frame, deadline)| {
            if deadline.is_expired(now) {
                let Some(replacement) = replace(frame) else { return false };
                (*frame, *deadline) = (replacement, Deadline::NEVER);
            }
            next = next.min(*deadline);
            true
        });

        if self.stuck > 0 {
            self.stuck = self.waiting_bytes();
        }
        next
    }

    fn waiting_bytes(&self) -> usize {
        self.waiting.iter().map(|(frame, _)| size(frame)).sum()
    }

    /// Copies a small frame straight to the transport if none waits before it. Otherwise it waits for the next flush.
    #[inline]
    pub(crate) fn send_small(&mut self, frame: &[u8], more: bool) {
        self.send_small_with(frame, |sender| sender.send_small(frame, more));
    }

    /// Like [`Self::send_small`], but `copy` gives the frame to the transport, and returns whether that has taken it.
    #[inline(always)]
    pub(super) fn send_small_with(&mut self, frame: &[u8], copy: impl FnOnce(&Sender) -> bool) {
        let is_next = self.is_empty() && self.takes_main();
        if !(is_next && copy(&self.sender)) {
            self.push(small::copy(frame).into());
        }
    }

    /// Sends frames while there is room. True if none is left. `more` says that other frames of the connection follow in this
    /// turn, so that the dispatcher writes them together.
    #[inline]
    pub(crate) fn flush(&mut self, more: bool) -> Result<bool, SendError> {
        let is_burst = self.waiting.len() > 1;
        if is_burst && !more && self.stuck == 0 && self.takes_main() {
            self.write_burst();
        }
        let more = more || is_burst;
        while let Some((frame, deadline)) = self.waiting.pop_front() {
            let stuck = self.stuck;
            if stuck > 0 {
                self.stuck -= size(&frame);
            }
            let sent = match &mut self.path {
                Some(path) => path.send(frame, more),
                None if more => self.sender.send_deferred(frame),
                None => self.sender.try_send(frame),
            };
            match sent {
                Err(SendError::Full(frame)) => {
                    self.waiting.push_front((frame, deadline));
                    self.stuck = if stuck > 0 { stuck } else { self.waiting_bytes() };
                    return Ok(false);
                }
                sent => sent?,
            }
        }
        Ok(true)
    }

    /// Writes small frames together on this thread. That costs less than passing each to the dispatcher, and waking it.
    #[inline(never)]
    fn write_burst(&mut self) {
        let written = write_burst(&self.sender, self.waiting.iter().map(|(frame, _)| frame));
        self.waiting.drain(..written);
    }

    /// Sends all frames, and waits for room if necessary.
    pub(crate) fn poll_flush(&mut self, more: bool, cx: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        while !self.flush(more)? {
            // If the connection has ended, the next flush says so.
            ready!(self.poll_room(cx));
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the transport has room, or the connection has ended.
    pub(crate) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &self.path {
            Some(path) => path.poll_ready(cx),
            None => self.sender.poll_ready(cx).map(drop),
        }
    }
}

fn size(frame: &Frame) -> usize {
    frame.len() as usize
}
