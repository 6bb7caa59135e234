//! A node's files.
//!
//! ```text
//! node                 the format, the cluster's name and the node's id, as text
//! probe                synced every few seconds, and never read
//! volumes/ID/log/      raft-log's files
//! volumes/ID/log.end   how far the log has been synced
//! volumes/ID/log.torn  exists from the cut of a torn log until the replica has caught up
//! volumes/ID/data.N    the raw, sparse image
//! volumes/ID/hashes.N  the checksums of its blocks
//! volumes/ID/sums.N    those of the release 768573b6, until all are replaced
//! volumes/ID/state     the last checkpoint
//! ```

mod changes;
pub(crate) mod delta;
pub(crate) mod directory;
pub(crate) mod file;
pub(crate) mod frozen;
#[cfg(fuzzing)]
pub(crate) mod fuzz;
pub(crate) mod image;
pub(crate) mod log;
mod mark;
mod patch;
mod record;
pub(crate) mod repair;
pub(crate) mod room;
pub(crate) mod salvage;
pub(crate) mod snapshot;
mod sparse;
mod state;
pub(crate) mod sums;
mod tear;
mod transfer;
pub(crate) mod volume;
mod wal;

#[cfg(test)]
mod tests;
