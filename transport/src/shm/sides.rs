//! The parts that the halves of a connection share with lent bytes: both segments, and the bell.

use std::{
    os::fd::OwnedFd,
    sync::{Arc, atomic::AtomicUsize},
};

use super::{
    segment::{OwnSegment, PeerSegment},
    socket::{Note, Socket},
    words::{Mine, Theirs, Word},
};
use crate::memory::budget::{self, MAPPINGS, reserve};

/// Both sides of a connection.
pub(super) struct Sides {
    pub(super) mine: Arc<OwnSegment>,
    pub(super) peer: Arc<PeerSegment>,
    pub(super) socket: Socket,
    /// The peer's event descriptor, if the peer is trusted and this process has descriptors to spare. A hostile one could make our
    /// write to it block forever.
    pub(super) bell: Option<OwnedFd>,
    /// Whether the peer runs as our user.
    pub(super) trusted: bool,
    /// Bytes of the largest frame that has arrived since we last sent one above the idle budget. It is only a hint, and orders nothing.
    pub(super) largest_received: AtomicUsize,
}

impl Sides {
    /// Tells the peer whether this process is short of mappings.
    pub(super) fn report_mappings(&self) {
        self.mine.store(Word::FewMappings, budget::is_still_short_of_mappings().into());
    }

    /// Returns true if either process is short of mappings. A new buffer takes one in both.
    pub(super) fn has_few_mappings(&self) -> bool {
        MAPPINGS.is_exceeded() || self.peer.load(Word::FewMappings) != 0
    }

    /// Returns false if a new buffer must go through the socket, because the last mappings are for the pool.
    pub(super) fn may_map(&self) -> bool {
        reserve::hold()
    }

    /// Wakes the peer.
    #[cold]
    pub(super) fn ring(&self) {
        // While the peer lives, this fails only if an event is waiting already. The socket reports the peer's death.
        let _ = match &self.bell {
            Some(bell) => rustix::io::write(bell, &1_u64.to_ne_bytes()).map(drop).map_err(Into::into),
            None => self.socket.send(Note::Ring, &[]).map(drop),
        };
    }
}
