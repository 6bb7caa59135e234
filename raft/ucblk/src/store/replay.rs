//! Keeps the data of committed entries in the log until they are applied.
//!
//! openraft collects all entries that it is about to apply, and after a restart those are the whole log since the checkpoint. So the
//! log [leaves out](crate::types::Command::is_left_out) the data of all but the first ones, and the volume reads it again in batches.

use std::io;
use std::vec::IntoIter;

use openraft::RaftLogReader;

use super::log::Log;
use crate::types::{Entry, Payload};

/// Completes the entries of one call of `apply`, which come in the order of the log.
pub(super) struct Replay {
    log: Option<Log>,
    ahead: IntoIter<Entry>,
}

impl Replay {
    pub(super) fn new(log: Option<Log>) -> Self {
        Self { log, ahead: IntoIter::default() }
    }

    /// Returns `entry` with its data. The log still has that, because raft purges only what a checkpoint covers.
    pub(super) async fn complete(&mut self, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, Payload::Normal(command) if command.is_left_out) {
            return Ok(entry);
        }
        let id = entry.log_id;
        if let Some(whole) = self.ahead.find(|whole| whole.log_id == id) {
            return Ok(whole);
        }

        if let Some(log) = &mut self.log {
            self.ahead = log.limited_get_log_entries(id.index, u64::MAX).await?.into_iter();
        }
        let whole = self.ahead.next().filter(|whole| whole.log_id == id);
        whole.ok_or_else(|| io::Error::other(format!("the log no longer has the committed entry {id}")))
    }
}
