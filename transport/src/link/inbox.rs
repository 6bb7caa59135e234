//! Frames for a reader that runs on the dispatcher's own thread. They wait in a plain list with a plain waker, while
//! readers on other threads use the lock-free queue and an atomic waker. This saves ten atomic read-modify-writes per
//! frame.
//!
//! The reader may move to another thread at any time. The order of frames stays the same, because the reader empties
//! the queue before it looks at this list, and the whole list moves to the queue before any later frame goes there.

use std::{
    collections::VecDeque,
    sync::atomic::Ordering::{Acquire, Relaxed},
    task::Waker,
};

use bytes::Bytes;

use crate::{Body, Error, Frame, link::core::ConnCore, queue::Sender, shared::connection::NO_RECEIVER};

/// The list of frames for a reader on the dispatcher's own thread.
#[derive(Default)]
pub(crate) struct Inbox {
    /// Frames without a body. They come before those in `frames`.
    heads: VecDeque<Bytes>,
    frames: VecDeque<Frame>,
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
        self.heads.is_empty() && self.frames.is_empty()
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Frame> {
        self.heads.pop_front().map(Frame::from).or_else(|| self.frames.pop_front())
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

    /// Moves the first frames that have no body to `batch`. Returns true if no others wait, and the next one wakes `waker`.
    #[inline]
    pub(crate) fn fetch(&mut self, batch: &mut VecDeque<Bytes>, waker: &Waker) -> bool {
        if batch.is_empty() {
            std::mem::swap(batch, &mut self.heads)
        } else {
            batch.append(&mut self.heads)
        }
        self.waits = true;
        self.frames.is_empty() && self.reader.as_ref().is_some_and(|known| known.will_wake(waker))
    }

    /// Moves all frames to the queue; later frames go there directly. Returns the waker of the reader that waited here.
    fn leave(&mut self, deliver: &Sender<Frame>) -> Option<Waker> {
        while let Some(frame) = self.pop() {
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
    pub(crate) fn hand_over(&mut self, frame: Frame) {
        if matches!(frame.body, Body::Empty) { self.hand_over_head(frame.head) } else { self.hand_over_any(frame) }
    }

    /// Does the same for a frame without a body.
    #[inline(always)]
    pub(crate) fn hand_over_head(&mut self, head: Bytes) {
        if self.inbox.reader.is_none() || !self.inbox.frames.is_empty() {
            return self.hand_over_any(head.into());
        }
        self.count_received(head.len() as u64);
        self.inbox.heads.push_back(head);
    }

    #[inline]
    fn count_received(&self, bytes: u64) {
        let counters = &self.shared.counters;
        counters.frames_received.add(1);
        counters.bytes_received.add(bytes);
    }

    #[inline(never)]
    fn hand_over_any(&mut self, frame: Frame) {
        let bytes = frame.len();
        self.count_received(bytes);
        if self.inbox.reader.is_some() {
            return self.inbox.frames.push_back(frame);
        }
        // This fails if the application dropped the receiver. Every arriving frame then counts as consumed.
        if self.deliver.push(frame, bytes).is_err() {
            self.shared.announce();
        }
    }

    /// Frames and bytes that the application has not taken yet.
    #[inline]
    pub(crate) fn untaken(&self) -> (usize, u64) {
        let (shared, frames) = (&*self.shared, self.shared.consumed_frames.load(Acquire));
        if frames == NO_RECEIVER || self.inbox.ended {
            return (0, 0);
        }
        let bytes = shared.counters.bytes_received.get() - shared.consumed_bytes.load(Acquire);
        ((shared.counters.frames_received.get() - frames) as usize, bytes)
    }

    /// Lets the receiver report often enough what it has taken, if no more than `window` bytes may wait for it.
    pub(crate) fn report_within(&self, window: u64) {
        self.shared.tell_bytes.fetch_min((window / 8).max(1), Relaxed);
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
