//! What a replica remembers to decide whether it rests.

use std::sync::Mutex;
use std::time::Instant;

use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct Rest {
    pub(super) state: Mutex<State>,
    /// Tells a follower that a client has turned to it, probably because the leader does not answer.
    pub(super) doubt: Notify,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) is_resting: bool,
    /// It has rested since it last proposed an entry.
    pub(super) has_rested: bool,
    pub(super) woken: Option<Instant>,
    /// At a leader: the term and the number of entries at which all members are, and since when.
    pub(super) in_step: Option<((u64, u64), Instant)>,
    /// At a follower that rests: since when its leader's node has not answered.
    pub(super) unheard: Option<Instant>,
}
