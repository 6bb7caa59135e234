//! What a replica may do after the torn end of its log was cut off. It may have forgotten votes, and entries that a quorum has counted on.
//!
//! Each of those is known to another voter: a vote to its candidate, and an entry to the rest of its quorum. So the replica first hears all
//! other voters. It then moves to a term after all of theirs, in which it has not voted, and in which no leader has old acknowledgements
//! from it. Until it has caught up, it votes as if it had the most recent of their logs.

use std::sync::Mutex;

use ucrpc::Status;
use ucrpc_openraft::__private::Gate;

use crate::types::{LogId, Types};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Stage {
    /// It takes no part in raft.
    Asking,
    CatchingUp {
        /// The term that it has moved to.
        term: u64,
        /// What a candidate's log must reach. It is `None` if a voter names no entry, and then no candidate gets a vote.
        needed: Option<LogId>,
    },
    Whole,
}

pub(super) struct Recovery(Mutex<Stage>);

impl Recovery {
    pub(super) fn new(is_torn: bool) -> Self {
        Self(Mutex::new(if is_torn { Stage::Asking } else { Stage::Whole }))
    }

    pub(super) fn stage(&self) -> Stage {
        *self.0.lock().unwrap()
    }

    pub(super) fn advance(&self, stage: Stage) {
        *self.0.lock().unwrap() = stage;
    }
}

impl Gate<Types> for Recovery {
    fn check_request(&self) -> Result<(), Status> {
        if self.stage() == Stage::Asking {
            return Err(Status::unavailable("the replica's log was torn, so it waits until all other voters answer"));
        }
        Ok(())
    }

    fn check_candidate(&self, last: Option<&LogId>) -> Result<(), Status> {
        match self.stage() {
            Stage::Whole => Ok(()),
            Stage::CatchingUp { needed: Some(needed), .. } if last >= Some(&needed) => Ok(()),
            _ => Err(Status::unavailable("the replica's log was torn, and the candidate may lack what it has lost")),
        }
    }
}
