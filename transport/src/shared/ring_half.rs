//! The sending half of a connection over shared memory, which the application's threads may use while the dispatcher does not.
//!
//! A dispatcher that looks at a connection's rings owns this half, and takes no lock for a frame. When it stops looking, it leaves
//! the half in a [`Parked`]. Another thread can then write a small frame itself, and need not wake the dispatcher.

use std::sync::Arc;

use crate::{
    Result,
    lock::Mutex,
    proto::header::{MAX_HEADER, MIN_HEADER},
    shared::{
        connection::{Direct, Outgoing, Phase, Shared},
        send::Numbering,
    },
    shm::Writer,
};

pub(crate) struct RingHalf {
    pub(crate) writer: Writer,
    pub(crate) numbering: Numbering,
}

/// Has the half while its dispatcher does not. The dispatcher leaves it here only if no frame is half sent.
pub(crate) type Parked = Arc<Mutex<Option<Box<RingHalf>>>>;

impl RingHalf {
    /// Copies a frame without a body into the ring. Returns false if there is no room or no credit for it.
    #[inline(always)]
    pub(crate) fn push_small(&mut self, shared: &Shared, head: &[u8]) -> Result<bool> {
        if !self.writer.has_room(head.len())? || !self.numbering.admit(shared, head.len() as u64) {
            return Ok(false);
        }
        let mut header = [0; MAX_HEADER];
        // Credit goes in frames of its own, which cost no system call here.
        self.numbering.proto.header(None, None).encode(&mut header);
        self.writer.push_small(&header[..MIN_HEADER], head);
        Ok(true)
    }
}

/// Sends a small frame on the caller's own thread, if the half is parked. The order is kept, because the dispatcher takes frames from
/// the queue only while it has the half.
impl Direct for Mutex<Option<Box<RingHalf>>> {
    fn send(&self, shared: &Shared, outgoing: &mut Option<Outgoing>, _: u64) {
        // In a byte stream, an empty frame stands for small writes, which only the dispatcher may take.
        let is_small = |out: &&Outgoing| out.frame.body.is_empty() && !out.frame.head.is_empty();
        let Some(out) = outgoing.as_ref().filter(is_small) else { return };
        let Some(mut parked) = self.try_lock() else { return };
        // Whoever says goodbye counts the sent frames under the same lock.
        let Some(half) = parked.as_mut().filter(|_| shared.phase() == Phase::Open && shared.queue.is_empty()) else {
            return;
        };
        // The dispatcher finds an error again, when it sends this frame.
        if half.push_small(shared, &out.frame.head) != Ok(true) {
            return;
        }
        half.writer.publish();
        shared.counters.written_by_caller.add(1);
        drop(parked);
        if let Some(done) = outgoing.take().and_then(|out| out.done) {
            done.complete(Ok(()));
        }
    }
}
