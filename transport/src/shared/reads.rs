//! The bodies that a peer's RDMA card has yet to read from this process. Later frames of their connection arrive behind them, unless
//! the protocol lets those pass.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use crate::{Body, Frame, memory, proto::part};

/// Returns true if the frame with this head need not wait for earlier ones.
type IsIndependent = fn(&[u8]) -> bool;

/// The rendezvous sends of one connection over RDMA. Only the thread that runs its loop changes the count.
#[derive(Debug)]
pub struct CardReads {
    rendezvous_from: u64,
    credit: u64,
    peer_lets_pass: bool,
    passing: OnceLock<IsIndependent>,
    bytes: AtomicU64,
    total_read: AtomicU64,
    is_awaited: AtomicBool,
    /// For monitoring: the bytes of the peer's own frames that were in our memory when the connection's timer last fired.
    incoming: AtomicU64,
}

impl CardReads {
    pub(crate) fn new(rendezvous_from: u64, credit: u64, peer_lets_pass: bool) -> Self {
        Self {
            rendezvous_from,
            credit,
            peer_lets_pass,
            passing: OnceLock::new(),
            bytes: AtomicU64::new(0),
            total_read: AtomicU64::new(0),
            is_awaited: AtomicBool::new(false),
            incoming: AtomicU64::new(0),
        }
    }

    /// The bytes of the peer's receive window.
    pub fn credit(&self) -> u64 {
        self.credit
    }

    /// Returns true if the peer's build has [`Self::allow_passing`].
    pub fn peer_lets_pass(&self) -> bool {
        self.peer_lets_pass
    }

    /// From now on, independent frames of the peer are delivered without waiting for the bodies before them.
    #[inline]
    pub fn allow_passing(&self, is_independent: IsIndependent) {
        self.passing.get_or_init(|| is_independent);
    }

    #[inline]
    pub(crate) fn passing(&self) -> Option<IsIndependent> {
        self.passing.get().copied()
    }

    /// Bytes of all bodies that the peer has read or refused.
    pub fn total_read(&self) -> u64 {
        self.total_read.load(Relaxed)
    }

    /// Bytes of the bodies that have been announced, and that the peer has neither read nor refused.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Asks for a call of the protocol's `read` when the next body has been read. A waker would take the loop away from a caller that
    /// has borrowed it. Another thread than the loop's may ask just too late, so it needs a timer as well.
    pub fn await_next(&self) {
        self.is_awaited.store(true, Relaxed);
    }

    /// Returns true if the frame's body is sent by rendezvous, and so counts in [`Self::bytes`].
    pub fn counts(&self, frame: &Frame) -> bool {
        frame.body.len() >= self.rendezvous_from
    }

    /// Returns true if the card reads nearly all of the frame where it is, so that sending it takes no copy and no registration.
    pub fn is_in_place(&self, frame: &Frame) -> bool {
        let is_part = |piece: &[u8]| piece.len() >= part::LONG && memory::is_registered(piece);
        let is_registered = match &frame.body {
            Body::Bytes(bytes) => memory::is_registered(bytes),
            Body::Buf(buf) => memory::is_registered(buf),
            Body::Segments(pieces) => pieces.iter().all(|piece| is_part(piece)),
            _ => false,
        };
        is_registered && frame.head.len() < memory::LARGE
    }

    pub(crate) fn incoming(&self) -> u64 {
        self.incoming.load(Relaxed)
    }

    pub(crate) fn set_incoming(&self, bytes: u64) {
        self.incoming.store(bytes, Relaxed);
    }

    pub(crate) fn on_announced(&self, len: u64) {
        self.bytes.store(self.bytes() + len, Relaxed);
    }

    /// Returns true if the protocol has asked to know.
    pub(crate) fn on_read(&self, len: u64) -> bool {
        self.bytes.store(self.bytes() - len, Relaxed);
        self.total_read.store(self.total_read() + len, Relaxed);
        self.is_awaited.swap(false, Relaxed)
    }
}
