//! Bodies whose fetches wait while another thread registers their memory (`memory/prepare.rs`).

use crate::{
    Error,
    buffer::Target,
    link::{
        core::ConnCore,
        ucx::{parts::Remote, workers::UcxOp},
    },
    memory::Preparation,
};

/// A fetch that has its memory. It counts as one fetch of its connection.
pub(super) struct Fetch {
    pub(super) seq: u32,
    pub(super) data: Remote,
    pub(super) target: Target,
    /// What to do with the body.
    pub(super) op: UcxOp,
}

/// The fetches of one connection that wait, oldest first. Each is a send in progress at the peer, and has taken its credit.
#[derive(Default)]
pub(super) struct Unprepared(Vec<(Preparation, Fetch)>);

impl Unprepared {
    /// Keeps a fetch whose memory is not registered yet, and returns any other. The connection is served when that has changed.
    pub(super) fn filter(&mut self, core: &ConnCore, fetch: Fetch) -> Option<Fetch> {
        let waker = || {
            let connection = core.shared.clone();
            move || connection.announce()
        };
        let Some(preparation) = fetch.target.pool_buffer().and_then(|buf| buf.prepare(waker)) else {
            return Some(fetch);
        };

        self.0.push((preparation, fetch));
        None
    }

    /// Takes the fetches that can start. Each must do so before its preparation is dropped.
    pub(super) fn take_ready(&mut self) -> Vec<(Preparation, Fetch)> {
        let (ready, waiting) = self.0.drain(..).partition(|(preparation, _)| preparation.is_done());
        self.0 = waiting;
        ready
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives up all fetches, and tells those who wait for them.
    pub(super) fn fail(&mut self, error: &Error) {
        self.0.drain(..).for_each(|(_, mut fetch)| fetch.op.fail(error));
    }
}
