//! The bodies that a peer's RDMA card has yet to read from this process. Later frames of their connection arrive behind them.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    task::Waker,
};

use atomic_waker::AtomicWaker;

use crate::{Body, Frame, memory, proto::part};

/// The rendezvous sends of one connection over RDMA. Only its loop changes the count.
#[derive(Debug)]
pub struct CardReads {
    gbit: u16,
    rendezvous_from: u64,
    bytes: AtomicU64,
    waiter: AtomicWaker,
}

impl CardReads {
    pub(crate) fn new(gbit: u16, rendezvous_from: u64) -> Self {
        Self { gbit, rendezvous_from, bytes: AtomicU64::new(0), waiter: AtomicWaker::new() }
    }

    /// The rate of the local port, Gb/s. It is 0 if the port does not say.
    pub fn gbit(&self) -> u16 {
        self.gbit
    }

    /// Bytes of the bodies that have been announced, and that the peer has neither read nor refused.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Wakes `waker` when the next body has been read. It replaces the previous one. Look at [`Self::bytes`] afterwards.
    pub fn register(&self, waker: &Waker) {
        self.waiter.register(waker);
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

    pub(crate) fn on_announced(&self, len: u64) {
        self.bytes.fetch_add(len, Ordering::Relaxed);
    }

    pub(crate) fn on_read(&self, len: u64) {
        // The waker's own atomic orders this before the waiter's next look.
        self.bytes.fetch_sub(len, Ordering::Relaxed);
        self.waiter.wake();
    }
}
