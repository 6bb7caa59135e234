//! Frames for a reader that runs on the dispatcher's own thread. They wait in a plain list with a plain waker, while
//! readers on other threads use the lock-free queue and an atomic waker. This saves ten atomic read-modify-writes per
//! frame.
//!
//! The reader may move to another thread at any time. The order of frames stays the same, because the reader empties
//! the queue before it looks at this list, and the whole list moves to the queue before any later frame goes there.

use std::{collections::VecDeque, task::Waker};

use crate::{Error, Frame, link::core::ConnCore, queue::Sender, shared::connection::NO_RECEIVER};

/// The list of frames for a reader on the dispatcher's own thread.
#[derive(Default)]
pub(crate) struct Inbox {
    frames: VecDeque<Frame>,
    bytes: u64,
    /// The waker of the reader that polled on this thread last. While it is set, frames go to this list.
    reader: Option<Waker>,
    /// The reader found no frame and must be woken.
    waits: bool,
    /// The connection has ended. The reader finds the remaining frames, and the error, in the queue.
    ended: bool,
}

/// What a reader on the dispatcher's own thread finds.
pub(crate) enum Here {
    Frame(Frame),
    /// No frame yet. The reader will be woken.
    Nothing,
    /// The frames are in the queue instead.
    Elsewhere,
}

impl Inbox {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Frame> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }

    /// Returns the next frame, or registers the waker in place of `replaced`.
    #[inline(always)]
    pub(crate) fn poll(&mut self, waker: &Waker, replaced: &mut Option<Waker>) -> Here {
        if let Some(frame) = self.pop() {
            return Here::Frame(frame);
        }
        if self.ended {
            return Here::Elsewhere;
        }
        self.waits = true;
        if !self.reader.as_ref().is_some_and(|known| known.will_wake(waker)) {
            *replaced = self.reader.replace(waker.clone());
        }
        Here::Nothing
    }

    /// Moves all frames to the queue; later frames go there directly. Returns the waker of the reader that waited here.
    fn leave(&mut self, deliver: &Sender<Frame>) -> Option<Waker> {
        self.bytes = 0;
        for frame in self.frames.drain(..) {
            let len = frame.len();
            // This fails if the application dropped the receiver. Nobody wants the frame then.
            let _ = deliver.push(frame, len);
        }
        self.waits = false;
        self.reader.take()
    }
}

impl ConnCore {
    /// Passes a frame to the application. The caller wakes the reader.
    #[inline(always)]
    pub(crate) fn hand_over(&mut self, frame: Frame) {
        let (bytes, counters) = (frame.len(), &self.shared.counters);
        counters.frames_received.add(1);
        counters.bytes_received.add(bytes);
        if self.inbox.reader.is_none() {
            return self.send_elsewhere(frame, bytes);
        }
        self.inbox.bytes += bytes;
        if self.inbox.frames.capacity() == 0 {
            // A push would make room for four. Most connections never have more than one.
            self.inbox.frames.reserve_exact(1);
        }
        self.inbox.frames.push_back(frame);
    }

    #[inline(never)]
    fn send_elsewhere(&self, frame: Frame, bytes: u64) {
        // This fails if the application dropped the receiver. Every arriving frame then counts as consumed.
        if self.deliver.push(frame, bytes).is_err() {
            self.shared.announce();
        }
    }

    /// Frames and bytes that the application has not taken yet.
    #[inline]
    pub(crate) fn untaken(&self) -> (usize, u64) {
        (self.deliver.len() + self.inbox.frames.len(), self.deliver.bytes() + self.inbox.bytes)
    }

    /// Lets the receiver report often enough what it has taken, if no more than `window` bytes may wait for it.
    pub(crate) fn report_within(&self, window: u64) {
        self.shared.tell_bytes.fetch_min((window / 8).max(1), std::sync::atomic::Ordering::Relaxed);
    }

    /// Wakes the reader, on whichever thread it waits.
    #[inline]
    pub(crate) fn wake_reader(&mut self) {
        match &self.inbox.reader {
            Some(reader) if self.inbox.waits => {
                self.inbox.waits = false;
                reader.wake_by_ref();
            }
            Some(_) => {}
            None => self.shared.reader.wake(),
        }
    }

    /// If the reader has moved to another thread, moves its frames to the queue.
    #[inline]
    pub(crate) fn follow_reader(&mut self) {
        use std::sync::atomic::Ordering::{Acquire, Relaxed};
        if self.inbox.reader.is_none() {
            return;
        }
        let gone = self.shared.consumed_frames.load(Acquire) == NO_RECEIVER;
        // The reader clears the flag before it announces the connection, and the announcement leads here.
        if gone || !self.shared.reads_here.load(Relaxed) {
            self.inbox.leave(&self.deliver);
            self.shared.reader.wake();
        }
    }

    /// Ends the connection for its handles. They still receive every frame that has arrived.
    pub(crate) fn finish(&mut self, error: Error) {
        let reader = self.inbox.leave(&self.deliver);
        self.inbox.ended = true;
        self.shared.finish(error);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}
