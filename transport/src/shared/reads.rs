//! The bodies that a peer's RDMA card has yet to read from this process. Later frames of their connection arrive behind them, unless
//! the protocol lets those pass.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
};

use crate::{
    Body, Frame, memory,
    proto::{
        part,
        transfers::{Progress, Unread, Window},
    },
};

/// Returns true if the frame with this head need not wait for earlier ones.
type IsIndependent = fn(&[u8]) -> bool;

/// What other threads can see of the sender's records over RDMA. Only the thread that runs the connection's loop changes the counts.
#[derive(Debug)]
pub struct CardReads {
    rendezvous_from: u64,
    /// How much the blocks of calls may leave unread.
    pub window: Window,
    /// How many frames the peer's credit allows in all, including those whose credit it has returned.
    allowed_frames: AtomicU64,
    passing: OnceLock<IsIndependent>,
    bodies: AtomicU32,
    bytes: AtomicU64,
    bodies_read: AtomicU64,
    is_awaited: AtomicBool,
    /// For monitoring: the bytes of the peer's own frames that were in our memory when the connection's timer last fired.
    incoming: AtomicU64,
}

impl CardReads {
    pub(crate) fn new(rendezvous_from: u64, window: Window, frames: u32) -> Self {
        let (passing, bodies, bytes, bodies_read, is_awaited, incoming) = Default::default();
        let allowed_frames = AtomicU64::new(frames.into());
        Self { rendezvous_from, window, allowed_frames, passing, bodies, bytes, bodies_read, is_awaited, incoming }
    }

    /// From now on, independent frames of the peer are delivered without waiting for the bodies before them. Returns true the first time.
    #[inline]
    pub fn allow_passing(&self, is_independent: IsIndependent) -> bool {
        self.passing.get().is_none() && self.passing.set(is_independent).is_ok()
    }

    /// What [`Self::allow_passing`] has been given.
    #[inline]
    pub fn passing(&self) -> Option<IsIndependent> {
        self.passing.get().copied()
    }

    /// Bytes of the bodies that have been announced, and that the peer has neither read nor refused.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The connection has `sent` so many frames and bytes, and its send queue has further `frames` with so many `bytes`. Those count as
    /// bodies, as far as their length allows. A frame that leaves the queue just now may be missing.
    #[inline]
    pub(crate) fn progress(&self, sent: (u64, u64), (frames, bytes): (usize, u64)) -> Progress {
        let announced = Unread { bodies: self.bodies.load(Relaxed), bytes: self.bytes() };
        let bodies = announced.bodies + (frames as u64).min(bytes / memory::LARGE as u64) as u32;
        Progress {
            bodies_read: self.bodies_read.load(Relaxed),
            taken: sent.1 + bytes,
            unread: Unread { bodies, bytes: announced.bytes + bytes },
            announced,
            has_too_many_frames: sent.0 + frames as u64 > self.allowed_frames.load(Relaxed),
        }
    }

    #[inline]
    pub(crate) fn on_credit(&self, frames: u32) {
        self.allowed_frames.store(self.allowed_frames.load(Relaxed) + u64::from(frames), Relaxed);
    }

    /// Asks for a call of the protocol's `read` when the next body has been read. A waker would take the loop away from a caller that
    /// has borrowed it. Another thread than the loop's may ask just too late, so it needs a timer as well.
    pub fn await_next(&self) {
        self.is_awaited.store(true, Relaxed);
    }

    /// Returns true if the frame's body stays here until the peer reads it, unless it is a lone block.
    #[inline]
    pub fn counts(&self, frame: &Frame) -> bool {
        frame.body.len() >= self.rendezvous_from
    }

    /// Returns true if the card reads nearly all of the frame where it is, so that sending it takes no copy and no registration.
    pub fn is_in_place(&self, frame: &Frame) -> bool {
        lies_where(frame, memory::is_registered)
    }

    /// Returns true if the frame fits the window, and will be in place once its memory has been registered.
    pub fn suits(&self, frame: &Frame) -> bool {
        frame.body.len() <= self.window.longest() && lies_where(frame, memory::is_in_region)
    }

    pub(crate) fn incoming(&self) -> u64 {
        self.incoming.load(Relaxed)
    }

    pub(crate) fn set_incoming(&self, bytes: u64) {
        self.incoming.store(bytes, Relaxed);
    }

    #[inline]
    pub(crate) fn publish(&self, unread: Unread) {
        self.bodies.store(unread.bodies, Relaxed);
        self.bytes.store(unread.bytes, Relaxed);
    }

    /// Returns true if the protocol has asked to know.
    #[inline]
    pub(crate) fn on_read(&self, unread: Unread) -> bool {
        self.publish(unread);
        self.bodies_read.store(self.bodies_read.load(Relaxed) + 1, Relaxed);
        self.is_awaited.load(Relaxed) && self.is_awaited.swap(false, Relaxed)
    }
}

fn lies_where(frame: &Frame, is_good: fn(&[u8]) -> bool) -> bool {
    let has_good_body = match &frame.body {
        Body::Bytes(bytes) => is_good(bytes),
        Body::Buf(buf) => is_good(buf),
        Body::Segments(pieces) => pieces.iter().all(|piece| piece.len() >= part::LONG && is_good(piece)),
        _ => false,
    };
    has_good_body && frame.head.len() < memory::LARGE
}
