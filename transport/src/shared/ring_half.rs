//! The sending half of a connection over shared memory. As with a socket, any thread may copy a small frame into it, so a caller
//! needs neither the loop nor the queue.

use crate::{
    Result,
    lock::Mutex,
    proto::header::{MAX_HEADER, MIN_HEADER},
    shared::{
        connection::{Copied, Direct, Outgoing, Shared},
        send::Numbering,
    },
    shm::Writer,
};

pub(crate) struct RingHalf {
    pub(crate) writer: Writer,
    pub(crate) numbering: Numbering,
    /// The link has a data frame that has its number, and is not in the ring yet.
    pub(crate) is_blocked: bool,
}

impl RingHalf {
    /// Copies a frame without a body into the ring. Returns false if there is no room or no credit for it.
    #[inline(always)]
    pub(crate) fn push_small(&mut self, shared: &Shared, head: &[u8]) -> Result<bool> {
        if self.is_blocked || !self.writer.has_room(head.len())? || !self.numbering.admit(shared, head.len() as u64) {
            return Ok(false);
        }
        let mut header = [0; MAX_HEADER];
        // Credit goes in frames of its own, which cost no system call here.
        self.numbering.proto.header(None, None).encode(&mut header);
        self.writer.push_small(&header[..MIN_HEADER], head);
        Ok(true)
    }
}

/// The half is `None` after the connection's end, so that a handle keeps no shared memory. The order is kept, because the dispatcher
/// takes frames from the queue only while it holds the same lock.
impl Direct for Mutex<Option<RingHalf>> {
    fn send(&self, shared: &Shared, outgoing: &mut Option<Outgoing>, _: u64) {
        // In a byte stream, an empty frame stands for small writes, which only the dispatcher may take.
        let is_sent = |out: &mut Outgoing| {
            let is_small = out.frame.body.is_empty() && !out.frame.head.is_empty();
            is_small && !matches!(self.copy(shared, &out.frame.head, false), Copied::No)
        };
        if let Some(done) = outgoing.take_if(is_sent).and_then(|out| out.done) {
            done.complete(Ok(()));
        }
    }

    fn copy(&self, shared: &Shared, head: &[u8], more: bool) -> Copied {
        let Some(mut half) = self.try_lock() else { return Copied::No };
        // Whoever begins the close handshake counts the sent frames under the same lock.
        let Some(half) = half.as_mut().filter(|_| shared.is_open() && shared.queue.is_empty()) else {
            return Copied::No;
        };
        let is_first = half.writer.is_published();
        // The dispatcher finds an error again, when it sends this frame.
        if !matches!(half.push_small(shared, head), Ok(true)) {
            return Copied::No;
        }
        if !more {
            half.writer.publish();
            shared.counters.written_by_caller.add(1);
        }
        if is_first && more { Copied::First } else { Copied::Yes }
    }

    fn write_copied(&self, shared: &Shared) -> bool {
        let Some(mut half) = self.try_lock() else { return false };
        let Some(half) = half.as_mut().filter(|_| shared.is_open()) else { return false };
        half.writer.publish();
        shared.counters.written_by_caller.add(1);
        true
    }
}
