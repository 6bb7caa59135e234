//! Refuses new data before it is proposed, if a quorum has no room for it. Once in the log, it would stop the replicas.
//!
//! What a node knows of the disks is up to a second old. So it counts what it has admitted since, and asks again when that may have
//! used up the room. It refuses a write only after it has asked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ucrpc::{Code, Status};

use super::peers::Peers;
use super::retention::SHORT_LOG;
use crate::proto::Role;
use crate::store::directory::Directory;
use crate::store::log::Log;
use crate::store::room::Room;
use crate::types::Peer;

/// A byte goes to the log and to the image, and the leaders on three nodes may count on the same room.
const COST: u64 = 2 * 3;

/// The pause before the disks are asked again, while earlier writes may take the rest of the room.
const PAUSE: Duration = Duration::from_millis(10);

/// How long a write waits for logs to be freed. That takes a checkpoint and three steps of a second each.
const RELEASE_TIME: Duration = Duration::from_secs(15);

pub(super) struct Space {
    directory: Arc<Directory>,
    peers: Arc<Peers>,
    /// The bytes of all writes that this node has admitted, of those that have ended, and of those that had ended before the last look.
    admitted: AtomicU64,
    ended: AtomicU64,
    seen: AtomicU64,
    /// The least room of any node at the last look.
    least: AtomicU64,
}

/// A write is under way until this is dropped.
pub(super) struct Admitted<'a>(&'a Space, u64);

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.0.ended.fetch_add(self.1, Relaxed);
    }
}

/// The disk of a voter that works.
#[derive(Clone, Copy)]
struct Disk {
    room: u64,
    /// What it gets back if it gives up its logs, as it does when it is nearly full.
    logs: u64,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Fits,
    /// The writes under way decide, or the logs that are about to be freed.
    Unsure,
    Full,
    NoQuorum,
}

/// `disks` has an item for each voter, which is `None` if that does not work. `spent` is what writes may have taken of each.
///
/// Equal disks differ by their logs. A quorum that is only so much ahead waits for the third disk, which it would otherwise overrun.
fn judge(disks: &[Option<Disk>], spent: u64, counts_on_logs: bool) -> Verdict {
    let working = || disks.iter().flatten();
    let is_quorum = |least: u64| working().filter(|disk| disk.room >= least).count() > disks.len() / 2;
    let short = working().filter(|disk| disk.room <= spent && counts_on_logs);
    let expected = short.map(|disk| disk.logs).max().unwrap_or(0);
    match () {
        () if is_quorum(spent.saturating_add(expected).saturating_add(1)) => Verdict::Fits,
        () if is_quorum(1) || expected > 0 => Verdict::Unsure,
        () if is_quorum(0) => Verdict::Full,
        () => Verdict::NoQuorum,
    }
}

fn releasable(log_bytes: u64) -> u64 {
    if log_bytes < SHORT_LOG { 0 } else { log_bytes }
}

impl Space {
    pub(super) fn new(directory: Arc<Directory>, peers: Arc<Peers>) -> Self {
        let least = directory.room().bytes.into();
        Self { directory, peers, admitted: 0.into(), ended: 0.into(), seen: 0.into(), least }
    }

    /// Asks all nodes for their room.
    pub(super) async fn look(&self) {
        let ended = self.ended.load(Relaxed);
        self.peers.refresh().await;
        self.least.store(self.directory.room().bytes.min(self.peers.least_room().unwrap_or(u64::MAX)), Relaxed);
        self.seen.fetch_max(ended, Relaxed);
    }

    pub(super) fn room(&self) -> Room {
        self.directory.room()
    }

    fn spent(&self) -> u64 {
        self.admitted.load(Relaxed).saturating_sub(self.seen.load(Relaxed)).saturating_mul(COST)
    }

    fn disk_of(&self, (replica, peer): &(u64, Peer), is_overwrite: bool) -> Option<Disk> {
        self.peers.replica(&peer.address, *replica).filter(|info| info.role() != Role::Failed)?;
        let node = self.peers.node(&peer.address)?;
        let logs = node.replicas.iter().map(|info| releasable(info.log_bytes)).fold(0, u64::saturating_add);
        Some(Disk { room: if is_overwrite { node.overwrite_room } else { node.room() }, logs })
    }

    /// `others` returns the volume's other voters, and `is_overwrite` tells if the write's blocks are allocated. Both are
    /// called only if some disk is nearly full.
    pub(super) async fn admit<F: Future<Output = bool>>(
        &self,
        bytes: u64,
        log: &Log,
        others: impl Fn() -> Vec<(u64, Peer)>,
        is_overwrite: impl FnOnce() -> F,
    ) -> Result<Admitted<'_>, Status> {
        let is_close = || self.least.load(Relaxed) <= self.spent();
        let is_overwrite = is_close() && is_overwrite().await;

        let mut first_look: Option<Instant> = None;
        while is_close() {
            let others = others();
            let room = self.directory.room();
            let room = if is_overwrite { room.for_overwrites } else { room.bytes };
            let own = Disk { room, logs: releasable(log.bytes()) };
            let disks: Vec<_> =
                others.iter().map(|voter| self.disk_of(voter, is_overwrite)).chain([Some(own)]).collect();

            // Logs are kept for a voter that does not work, until overwrites need their room.
            let frees_logs = is_overwrite || disks.iter().all(Option::is_some);
            let counts_on_logs = frees_logs && first_look.is_none_or(|at| at.elapsed() < RELEASE_TIME);
            match judge(&disks, self.spent(), counts_on_logs) {
                Verdict::Fits => break,
                _ if first_look.is_none() => {}
                // raft makes the write wait.
                Verdict::NoQuorum => break,
                Verdict::Unsure => tokio::time::sleep(PAUSE).await,
                Verdict::Full => return Err(Status::new(Code::EDQUOT, "the disks of the volume's nodes are full")),
            }
            self.peers.learn(others.iter().map(|(_, peer)| &peer.address));
            self.look().await;
            first_look.get_or_insert_with(Instant::now);
        }
        self.admitted.fetch_add(bytes, Relaxed);
        Ok(Admitted(self, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_needs_room_on_a_quorum() {
        let judge = |rooms: [Option<u64>; 3], spent| {
            judge(&rooms.map(|room| room.map(|room| Disk { room, logs: 0 })), spent, true)
        };
        assert_eq!(judge([Some(0), Some(11), Some(11)], 10), Verdict::Fits);
        assert_eq!(judge([None, Some(1), Some(1)], 0), Verdict::Fits);
        assert_eq!(judge([Some(0), Some(10), Some(99)], 10), Verdict::Unsure);
        assert_eq!(judge([Some(0), Some(0), Some(99)], 10), Verdict::Full);
        assert_eq!(judge([None, Some(0), Some(99)], 0), Verdict::Full);
        assert_eq!(judge([None, None, Some(0)], 0), Verdict::NoQuorum);
    }

    #[test]
    fn a_write_waits_for_logs_only_if_they_make_the_difference() {
        let disks = |rooms: [u64; 3]| rooms.map(|room| Some(Disk { room, logs: 20 }));
        assert_eq!(judge(&disks([0, 20, 20]), 0, true), Verdict::Unsure);
        assert_eq!(judge(&disks([0, 21, 21]), 0, true), Verdict::Fits);
        assert_eq!(judge(&disks([0, 20, 20]), 0, false), Verdict::Fits);
        assert_eq!(judge(&disks([0, 0, 0]), 0, true), Verdict::Unsure);
        assert_eq!(judge(&disks([0, 0, 0]), 0, false), Verdict::Full);
    }
}
