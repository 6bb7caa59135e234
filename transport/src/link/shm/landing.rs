//! Copies the bodies of large frames out of shared memory, one piece in each turn.

use bytes::Bytes;

use crate::{Body, Frame, RecvBuf, link::core::ConnCore, plan::FetchReply, shared::send::Budget, shm::Shared};

/// A large body on its way into this process's memory.
pub(crate) struct Landing {
    pub(crate) body: Shared,
    pub(crate) buf: RecvBuf,
    pub(crate) done: usize,
    pub(crate) whose: Whose,
}

impl Landing {
    /// Copies the next piece. Returns whether it was the last one.
    pub(crate) fn go_on(&mut self, budget: &mut Budget) -> bool {
        let piece = budget.bytes.min(self.body.len() - self.done);
        self.body.copy_from(self.done, &mut self.buf.as_mut_slice()[self.done..][..piece]);
        self.done += piece;
        budget.spend(piece as u64);
        self.done == self.body.len()
    }
}

/// Who waits for a body.
pub(crate) enum Whose {
    /// The receiver of the frame with this head.
    Receiver(Bytes),
    /// The application has the frame already, and fetches the body.
    Fetcher(FetchReply),
}

impl Whose {
    pub(crate) fn give(self, core: &mut ConnCore, buf: RecvBuf) {
        match self {
            Self::Receiver(head) => core.hand_over(Frame { head, body: Body::Buf(buf) }),
            Self::Fetcher(reply) => reply.done.complete(Ok(buf)),
        }
    }
}
