//! Bodies whose fetches wait while another thread registers their memory (`memory/prepare.rs`).

use crate::{
    Error,
    buffer::Target,
    link::{
        core::ConnCore,
        ucx::{parts::Remote, reads::Read, workers::UcxOp},
    },
    ucx::{FetchWait, Worker},
};

/// A fetch that has its memory. It counts as one fetch of its connection.
pub(super) struct Fetch {
    pub(super) seq: u32,
    pub(super) data: Remote,
    pub(super) target: Target,
    /// What to do with the body.
    pub(super) op: UcxOp,
}

pub(super) enum Transfer {
    /// It waits for its own buffer.
    Fetch(Fetch),
    /// It waits for one buffer of a list, or for one that it is copied through.
    Read(Read),
}

/// The transfers of one connection that wait, oldest first. Each is a send in progress at the peer, and has taken its credit.
#[derive(Default)]
pub(super) struct Unprepared(Vec<(FetchWait, Transfer)>);

impl Unprepared {
    /// Keeps a fetch whose memory is not registered yet, and returns any other. The connection is served when that has changed.
    pub(super) fn filter(&mut self, core: &ConnCore, worker: &Worker, fetch: Fetch) -> Option<Fetch> {
        let Some(wait) = fetch.target.pool_buffer().and_then(|buf| worker.prepare_target(buf, || core.waker())) else {
            return Some(fetch);
        };

        self.0.push((wait, Transfer::Fetch(fetch)));
        None
    }

    /// Does the same with a read.
    #[inline]
    pub(super) fn filter_read(&mut self, core: &ConnCore, worker: &Worker, mut read: Read) -> Option<Read> {
        let wait = match &mut read {
            Read::Whole { source, buf, .. } => worker.prepare_copy(buf, source.len(), || core.waker()),
            Read::Part { window, .. } => worker.prepare_window(window, || core.waker()),
        };
        let Some(wait) = wait else { return Some(read) };

        self.0.push((wait, Transfer::Read(read)));
        None
    }

    /// Takes the transfers that can start.
    pub(super) fn take_ready(&mut self) -> Vec<(FetchWait, Transfer)> {
        let (ready, waiting) = self.0.drain(..).partition(|(wait, _)| wait.is_over());
        self.0 = waiting;
        ready
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives up all transfers, and tells those who wait for them.
    pub(super) fn fail(&mut self, error: &Error) {
        for (_, transfer) in self.0.drain(..) {
            if let Transfer::Fetch(Fetch { mut op, .. }) | Transfer::Read(Read::Whole { mut op, .. }) = transfer {
                op.fail(error);
            }
        }
    }
}
