//! Refuses new data before it is proposed, if a quorum has no room for it. Once in the log, it would stop the replicas.
//!
//! What a node knows of the disks is up to a second old. So it counts what it has admitted since, and asks again when that may have
//! used up the room. It refuses a write only after it has asked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ucrpc::{Code, Status};

use super::peers::Peers;
use crate::proto::Role;
use crate::store::directory::Directory;
use crate::types::Peer;

/// A byte goes to the log and to the image, and the leaders on three nodes may count on the same room.
const COST: u64 = 2 * 3;

/// The pause before the disks are asked again, while earlier writes may take the rest of the room.
const PAUSE: Duration = Duration::from_millis(10);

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

#[derive(Debug, PartialEq)]
enum Verdict {
    Fits,
    /// The writes under way decide.
    Unsure,
    Full,
    NoQuorum,
}

/// `rooms` has an item for each voter, which is `None` if that does not work. `spent` is what writes may have taken of each.
fn judge(rooms: &[Option<u64>], spent: u64) -> Verdict {
    let is_quorum = |least: u64| rooms.iter().flatten().filter(|room| **room >= least).count() > rooms.len() / 2;
    match () {
        () if is_quorum(spent.saturating_add(1)) => Verdict::Fits,
        () if is_quorum(1) => Verdict::Unsure,
        () if is_quorum(0) => Verdict::Full,
        () => Verdict::NoQuorum,
    }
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

    fn spent(&self) -> u64 {
        self.admitted.load(Relaxed).saturating_sub(self.seen.load(Relaxed)).saturating_mul(COST)
    }

    fn room_of(&self, (replica, peer): &(u64, Peer)) -> Option<u64> {
        self.peers.replica(&peer.address, *replica).filter(|info| info.role() != Role::Failed)?;
        // A node of 89063b0 does not report its room.
        Some(self.peers.node(&peer.address)?.room.unwrap_or(u64::MAX))
    }

    /// `others` returns the volume's other voters. It is called only if some disk is nearly full.
    pub(super) async fn admit(
        &self,
        bytes: u64,
        others: impl Fn() -> Vec<(u64, Peer)>,
    ) -> Result<Admitted<'_>, Status> {
        let mut has_looked = false;
        while self.least.load(Relaxed) <= self.spent() {
            let others = others();
            let own = Some(self.directory.room().bytes);
            let rooms: Vec<_> = others.iter().map(|voter| self.room_of(voter)).chain([own]).collect();
            match judge(&rooms, self.spent()) {
                Verdict::Fits => break,
                _ if !has_looked => {}
                // raft makes the write wait.
                Verdict::NoQuorum => break,
                Verdict::Unsure => tokio::time::sleep(PAUSE).await,
                Verdict::Full => return Err(Status::new(Code::EDQUOT, "the disks of the volume's nodes are full")),
            }
            self.peers.learn(others.iter().map(|(_, peer)| &peer.address));
            self.look().await;
            has_looked = true;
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
        assert_eq!(judge(&[Some(0), Some(11), Some(11)], 10), Verdict::Fits);
        assert_eq!(judge(&[None, Some(1), Some(1)], 0), Verdict::Fits);
        assert_eq!(judge(&[Some(0), Some(10), Some(99)], 10), Verdict::Unsure);
        assert_eq!(judge(&[Some(0), Some(0), Some(99)], 10), Verdict::Full);
        assert_eq!(judge(&[None, Some(0), Some(99)], 0), Verdict::Full);
        assert_eq!(judge(&[None, None, Some(0)], 0), Verdict::NoQuorum);
    }
}
