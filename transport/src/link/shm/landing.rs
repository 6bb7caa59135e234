//! Copies the bodies of large frames out of shared memory, one piece in each turn.

use bytes::Bytes;

use crate::{Body, Frame, buffer::Target, link::core::ConnCore, plan::FetchReply, shared::send::Budget, shm::Shared};

/// A large body on its way into this process's memory.
pub(crate) struct Landing {
    pub(crate) body: Shared,
    pub(crate) target: Target,
    pub(crate) whose: Whose,
}

impl Landing {
    /// Copies the next piece. Returns whether it was the last one.
    pub(crate) fn go_on(&mut self, budget: &mut Budget) -> bool {
        let start = self.target.len() - self.target.left();
        let mut done = start;
        for slice in self.target.missing(budget.bytes) {
            self.body.copy_from(done, slice);
            done += slice.len();
        }
        self.target.advance(done - start);
        budget.spend((done - start) as u64);
        self.target.left() == 0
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
    pub(crate) fn give(self, core: &mut ConnCore, target: Target) {
        let body = Body::arrived_in(target);
        match self {
            Self::Receiver(head) => core.hand_over(Frame { head, body }),
            Self::Fetcher(reply) => reply.done.complete(Ok(body)),
        }
    }
}
