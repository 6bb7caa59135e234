//! The log's files, which the crate raft-log keeps. Its methods block, except where they say otherwise.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;
use tokio::sync::oneshot;

use super::file::{at, list};
use super::record::Stored;
use crate::types::{Entry, LogId, MAX_IO, Payload, Types, Vote, damaged, data_len};

/// A file is full with this many records, whatever their size.
const FILE_RECORDS: usize = 1 << 16;

/// The most that a record adds to an entry's data.
const RECORD_OVERHEAD: usize = 1 << 10;

impl raft_log::Types for Types {
    type LogId = Stored<LogId>;
    type LogPayload = Stored<Payload>;
    type Vote = Stored<Vote>;
    type Callback = Synced;
    /// Never written.
    type UserData = Stored<LogId>;

    fn log_index(id: &Self::LogId) -> u64 {
        id.0.index
    }

    fn payload_size(payload: &Self::LogPayload) -> u64 {
        data_len(&payload.0) as u64
    }
}

pub(crate) struct Synced(oneshot::Sender<io::Result<()>>);

impl raft_log::Callback for Synced {
    fn send(self, result: io::Result<()>) {
        let _ = self.0.send(result);
    }
}

/// A change of the log.
pub(super) enum Edit {
    Append(Vec<Entry>),
    Vote(Vote),
    /// Removes the entries from this index on.
    Truncate(u64),
    Purge(LogId),
}

pub(super) struct Wal {
    log: RaftLog<Types>,
    path: PathBuf,
    file_bytes: usize,
    /// A lower bound of the bytes that fit into the open file, where each record counts with [`RECORD_OVERHEAD`].
    room: usize,
}

impl Wal {
    pub(super) fn create(path: &Path) -> io::Result<()> {
        std::fs::create_dir(path).map_err(at(path))?;
        Self::load(path, MAX_IO).map(drop)
    }

    /// A log without files is refused. A replica that has forgotten its vote and its entries must not take part in an election.
    pub(super) fn open(path: &Path, file_bytes: usize) -> io::Result<Self> {
        let has_content =
            |name: &String| name.ends_with(".wal") && path.join(name).metadata().is_ok_and(|file| file.len() > 0);
        if !list(path)?.iter().any(has_content) {
            return Err(at(path)(damaged("the log's files are missing")));
        }
        Self::load(path, file_bytes)
    }

    fn load(path: &Path, file_bytes: usize) -> io::Result<Self> {
        let mut config =
            raft_log::Config::new(path.to_str().ok_or_else(|| at(path)(damaged("the path is not UTF-8")))?);
        // The default would add 1 ms to each write. `Log` collects the entries that arrive during a sync.
        config.wal.flush_batch_wait = Some(Duration::ZERO);
        (config.wal.chunk_max_size, config.wal.chunk_max_records) = (Some(file_bytes), Some(FILE_RECORDS));
        config.wal.read_buffer_size = Some(MAX_IO);
        // raft-log cannot read from the open file. After a truncation it may evict that file's entries, unless they all fit.
        (config.log_cache_capacity, config.log_cache_max_items) =
            (Some(file_bytes + 2 * MAX_IO), Some(FILE_RECORDS + 2));
        let log = RaftLog::open(Arc::new(config)).map_err(at(path))?;
        let mut wal = Self { log, path: path.to_owned(), file_bytes, room: 0 };
        // A process that was killed may have left entries that are readable, but not yet on the disk.
        drop(wal.write(Vec::new())?);
        wal.log.wait_worker_idle().map_err(at(path))?;
        Ok(wal)
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.log.log_state().vote().map(|vote| vote.0)
    }

    pub(super) fn purged(&self) -> Option<LogId> {
        self.log.log_state().purged().map(|id| id.0)
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.log.log_state().last().map(|id| id.0)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.log.on_disk_size()
    }

    /// The entries of `range` that exist. It stops after the one with which they have `budget` bytes.
    pub(super) fn read(&self, range: Range<u64>, mut budget: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for found in self.log.read(range.start, range.end) {
            let (Stored(log_id), Stored(payload)) = found.map_err(at(&self.path))?;
            entries.push(Entry { log_id, payload });
            budget = budget.saturating_sub(crate::types::weight(&entries[entries.len() - 1]));
            if budget == 0 {
                break;
            }
        }
        Ok(entries)
    }

    /// What `edits` take of the open file, if they are appends that are short enough for raft's thread to copy.
    fn short(edits: &[Edit]) -> Option<usize> {
        let record = |entry: &Entry| match &entry.payload {
            Payload::Membership(_) => None,
            payload => Some(data_len(payload) + RECORD_OVERHEAD),
        };
        let len = edits.iter().map(|edit| match edit {
            Edit::Append(entries) => entries.iter().map(record).sum::<Option<usize>>(),
            _ => None,
        });
        len.sum::<Option<usize>>().filter(|len| *len <= MAX_IO)
    }

    /// Returns true if [`Self::write`] would only copy these edits to raft-log's thread, and not begin a new file.
    pub(super) fn takes_without_blocking(&self, edits: &[Edit]) -> bool {
        Self::short(edits).is_some_and(|len| len < self.room)
    }

    /// Makes the edits and starts a sync, which the result waits for.
    pub(super) fn write(&mut self, edits: Vec<Edit>) -> io::Result<impl Future<Output = io::Result<()>> + use<>> {
        let room = Self::short(&edits).and_then(|len| self.room.checked_sub(len)).filter(|room| *room > 0);
        let (tell, told) = oneshot::channel();
        let made = edits.into_iter().try_for_each(|edit| self.edit(edit));
        if let Err(error) = made.and_then(|()| self.log.flush(true, Some(Synced(tell)))) {
            // If raft-log's thread has ended, it knows why.
            return Err(at(&self.path)(self.log.wait_worker_idle().err().unwrap_or(error)));
        }
        self.room = room.unwrap_or_else(|| {
            let open = self.log.stat().open_chunk;
            let records = FILE_RECORDS.saturating_sub(open.records_count as usize);
            self.file_bytes.saturating_sub(open.size as usize).min(records * RECORD_OVERHEAD)
        });
        Ok(async { told.await.map_err(io::Error::other)? })
    }

    /// Explains a sync that has failed.
    pub(super) fn failure(&self, error: io::Error) -> io::Error {
        at(&self.path)(self.log.wait_worker_idle().err().unwrap_or(error))
    }

    fn edit(&mut self, edit: Edit) -> io::Result<()> {
        match edit {
            Edit::Append(entries) => self
                .log
                .append(entries.into_iter().map(|entry| (Stored(entry.log_id), Stored(entry.payload))))
                .map(drop),
            Edit::Vote(vote) => self.log.save_vote(Stored(vote)).map(drop),
            Edit::Truncate(from) if self.last().is_some_and(|last| last.index >= from) => {
                self.log.truncate(from).map(drop)
            }
            Edit::Truncate(_) => Ok(()),
            Edit::Purge(last) => self.log.purge(Stored(last)).map(drop),
        }
    }
}
