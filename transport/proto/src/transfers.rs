//! The bodies that are under way on a connection over UCX. Each has one record on each side, from its announcement until its end.
//!
//! [`Outbound`] chooses the way of each frame, and keeps its body until the peer has read it. [`Inbound`] decides which of the peer's
//! bodies gets memory and a place in the queue pair next. [`Pacing`] derives from the sender's records whether a further block would
//! take the room of small calls.

mod inbound;
mod outbound;
mod pacing;
#[cfg(test)]
mod tests;

pub use self::{
    inbound::{Inbound, ReadLimits, Stage, TransferId},
    outbound::{Anchor, End, Kept, Outbound, Shape, Unread, Way},
    pacing::{Pacing, Progress, Source, Verdict, Window},
};

/// How many sends of one connection may be in progress in UCX. More would only queue inside UCX, without a limit; and
/// while anything is queued there, UCX over shared memory reports busy instead of arming.
pub const MAX_SENDS: u32 = 48;

/// Frames up to this size, bytes, are copied into one contiguous message. That is cheaper than a second slice or a reference.
pub const SMALL: u64 = 8 << 10;

/// A list up to this size, bytes, is joined whole, because that costs less than several rendezvous.
pub const JOINED: usize = 256 << 10;

/// What the transport keeps in the records. The state machine never looks inside.
pub trait Resources {
    /// Memory that the peer reads directly.
    type Exposed;
    /// The pieces of a list that have not been announced.
    type List;
    /// What happens with the peer's data once it has arrived.
    type Purpose;
    /// Data that is still at the peer.
    type Remote;
    /// Such data together with the memory for it.
    type Read;
    type Registration;
    /// The memory of a body that arrives in parts.
    type Assembly;
}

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
