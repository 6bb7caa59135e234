//! [openraft]'s network over ucrpc, so that raft runs over RDMA, shared memory or TCP.
//!
//! | you want to | use |
//! |---|---|
//! | let a node call its peers | [`Network`] |
//! | let it answer them | [`Groups`], a service for your server |
//! | replicate large data without serializing it | [`Blob`] |
//! | commit many small writes faster | [`Batcher`] |
//! | stream snapshots | [`SnapshotData`] |
//! | call your own service at the leader | [`Leader`] in the client, and [`redirect_write`] and [`redirect_read`] in the handler |
//!
//! The log and the state machine are the application's. The README has a complete node.

mod batcher;
mod blob;
mod codec;
mod groups;
mod leader;
mod network;
mod pacing;
mod redial;
mod redirect;
mod snapshot;
mod timeouts;
mod wire;

pub use batcher::Batcher;
pub use blob::Blob;
pub use codec::{Codec, Postcard};
pub use groups::Groups;
pub use leader::Leader;
pub use network::{GroupNetwork, Network, PeerNetwork};
/// The version of openraft that this crate was built for.
pub use openraft;
pub use redirect::{not_leader, redirect_read, redirect_write};
pub use snapshot::{Pieces, SnapshotData};
#[cfg(any(fuzzing, test))]
pub use wire::fuzz;

/// For ucblk. This is not public API.
#[doc(hidden)]
pub mod __private {
    pub use crate::groups::{Gate, insert_with_gate};
    pub use crate::leader::unordered_leader;
    pub use crate::redial::{Attempt, Redialing};
    pub use crate::timeouts::AdaptiveTimeout;
    pub use crate::wire::VERSION;
}
