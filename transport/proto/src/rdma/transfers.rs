//! The bodies that are under way on a connection over UCX. Each has one record on each side, from its announcement until its end.
//!
//! [`Outbound`] chooses the way of each frame, and keeps its body until the peer has read it. [`Inbound`] decides which of the peer's
//! bodies gets memory and a place in the queue pair next. [`Pacing`] derives from the sender's records whether a further block would
//! take the room of small calls.

mod hold;
mod inbound;
mod outbound;
mod pacing;
mod resources;
#[cfg(test)]
mod tests;

pub use self::{
    inbound::{Inbound, ReadLimits, Stage, TransferId},
    outbound::{Anchor, End, JOINED, Kept, LONE, MAX_SENDS, Outbound, SMALL, Shape, Thresholds, Unread, Way},
    pacing::{Pacing, Progress, Source, Verdict, Window},
    resources::Resources,
};

pub struct Transfers<R: Resources> {
    pub outbound: Outbound<R>,
    pub inbound: Inbound<R>,
}

impl<R: Resources> Transfers<R> {
    /// The sends and fetches in progress.
    #[inline]
    pub fn running(&self) -> u32 {
        self.outbound.sends() + self.inbound.fetches()
    }
}
