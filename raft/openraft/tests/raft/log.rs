//! A raft log in memory, for any type config. The benchmark uses it too.

use std::collections::VecDeque;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{LogIdOptionExt, LogState, RaftLogReader, RaftTypeConfig};

#[derive(Clone, Default)]
pub struct Log<C: RaftTypeConfig>(Arc<Mutex<Stored<C>>>);

struct Stored<C: RaftTypeConfig> {
    vote: Option<VoteOf<C>>,
    purged: Option<LogIdOf<C>>,
    entries: VecDeque<C::Entry>,
}

impl<C: RaftTypeConfig> Default for Stored<C> {
    fn default() -> Self {
        Self { vote: None, purged: None, entries: VecDeque::new() }
    }
}

impl<C: RaftTypeConfig> Stored<C> {
    /// The number of entries before `index`.
    fn before(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, RaftEntry::index);
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogReader<C> for Log<C> {
    async fn try_get_log_entries<R: RangeBounds<u64>>(&mut self, range: R) -> io::Result<Vec<C::Entry>> {
        let log = self.0.lock().unwrap();
        let start = match range.start_bound() {
            Bound::Included(&index) | Bound::Excluded(&index) => log.before(index),
            Bound::Unbounded => 0,
        };
        let wanted = |entry: &&C::Entry| range.contains(&entry.index());
        Ok(log.entries.range(start..).skip_while(|entry| !wanted(entry)).take_while(wanted).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.0.lock().unwrap().vote.clone())
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogStorage<C> for Log<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let log = self.0.lock().unwrap();
        let last_log_id = log.entries.back().map(RaftEntry::log_id).or(log.purged.clone());
        Ok(LogState { last_purged_log_id: log.purged.clone(), last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        self.0.lock().unwrap().vote = Some(vote.clone());
        Ok(())
    }

    async fn append<I: IntoIterator<Item = C::Entry>>(&mut self, entries: I, done: IOFlushed<C>) -> io::Result<()> {
        self.0.lock().unwrap().entries.extend(entries);
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        let mut log = self.0.lock().unwrap();
        let kept = log.before(last.next_index());
        log.entries.truncate(kept);
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<C>) -> io::Result<()> {
        let mut log = self.0.lock().unwrap();
        let gone = log.before(last.index() + 1);
        log.entries.drain(..gone);
        log.purged = Some(last);
        Ok(())
    }
}
