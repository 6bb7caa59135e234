//! How a replica gets good copies of its damaged blocks, and serves its own to the others.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ucrpc::{Code, Status};

use super::Replica;
use crate::proto::{Empty, PieceReply, PieceRequest, ReplicaInfo};
use crate::store::image::{Image, Mismatch, PIECE};
use crate::store::repair::Copy;
use crate::store::sums::Sum;
use crate::types::Peer;

/// A copy does not fit if its block has just been written again. So a read tries this often, with a pause for the write to arrive here.
const ATTEMPTS: usize = 5;
const PAUSE: Duration = Duration::from_millis(100);

/// How long a repair waits for this replica to catch up with its copies.
const CATCH_UP: Duration = Duration::from_secs(3);

/// How a repair has ended.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::node) enum Repair {
    Done,
    /// A replica that may have a good copy does not answer, or the copies have come too early.
    Later,
    /// A block is damaged on all replicas.
    Lost,
    /// Other replicas may be intact, but their copies do not fit, or they are too old to send any.
    Unfit,
}

impl Replica {
    /// Answers another replica.
    pub(in crate::node) async fn piece(&self, request: PieceRequest) -> Result<(PieceReply, Vec<u8>), Status> {
        let applied = self.raft.wait(None).applied_index_at_least(request.applied.checked_sub(1), "piece").await;
        applied.map_err(|error| Status::unavailable(error.to_string()))?;
        let image = self.volume.live().image.clone();
        if !request.offset.is_multiple_of(PIECE) || request.offset >= image.size() {
            return Err(Status::invalid_argument("the volume has no piece at this offset"));
        }
        self.volume.inspect(image, request.offset).await.map_err(|error| Status::new(Code::EIO, error.to_string()))
    }

    /// See `Node.Vouch`.
    pub(in crate::node) fn vouch(&self) {
        let generation = self.volume.live().image.generation();
        *self.vouched.lock().unwrap() = Some(generation);
    }

    /// Returns false until the log has been replayed. Before that, a crash may have left blocks without their checksums.
    pub(in crate::node) fn is_settled(&self) -> bool {
        let metrics = self.metrics();
        metrics.running_state.is_ok()
            && metrics.last_applied.is_some()
            && metrics.last_applied >= self.volume.live().replays_to
    }

    /// Returns true when this replica has applied all entries that were committed before the call.
    async fn catches_up(&self) -> bool {
        let applied = async {
            let last = self.committed().await?.checked_sub(1);
            self.raft.wait(None).applied_index_at_least(last, "repair").await.ok()
        };
        matches!(tokio::time::timeout(CATCH_UP, applied).await, Ok(Some(_)))
    }

    /// With `is_blind`, no hash here can check the copy, so it also asks whether the other replica has checksums for it.
    async fn fetch(&self, (replica, peer): (u64, Peer), request: PieceRequest, is_blind: bool) -> Result<Copy, Status> {
        let node = self.host.peers.client(&peer.address)?;
        let has_sums = |info: &ReplicaInfo| {
            let size = info.volume.as_ref().map_or(0, |volume| volume.size);
            info.replica == replica && request.offset < size.saturating_sub(info.unsummed)
        };
        let is_reliable = is_blind && node.describe(Empty {}).await?.replicas.iter().any(has_sums);

        let reply = node.get_piece(request).await?;
        let data = reply.attachment().clone();
        let PieceReply { bad, hashes } = reply.into_message();
        Ok(Copy { data, bad, hashes, is_reliable })
    }

    /// Mends the piece at `offset` with the copies of the other voters, or gives it its first checksums.
    pub(in crate::node) async fn repair(&self, image: &Arc<Image>, offset: u64) -> io::Result<Repair> {
        let before = self.volume.begin_repair(image.clone(), offset).await?;
        let is_blind = before.iter().any(|sum| matches!(sum, Sum::Void(_)));

        let applied = self.volume.live().reached();
        let request = PieceRequest { volume: self.identity().id, offset, applied };
        let ask = |voter| self.fetch(voter, request, is_blind);
        let answers = join_all(self.other_voters().into_iter().map(ask)).await;
        let is_one_silent = answers.iter().any(Result::is_err);
        let bad: Vec<_> =
            answers.iter().map(|answer| answer.as_ref().map_or(Vec::new(), |copy| copy.bad.clone())).collect();

        let mut copies: Vec<_> = answers.into_iter().flatten().collect();
        let is_behind = is_blind && !self.catches_up().await;
        if is_behind {
            copies.iter_mut().for_each(|copy| copy.is_reliable = false);
        }
        if *self.vouched.lock().unwrap() != Some(image.generation()) {
            copies.iter_mut().for_each(|copy| copy.hashes.clear());
        }

        let outcome = self.volume.mend(image.clone(), offset, before, copies).await?;
        if outcome.mended > 0 {
            let name = self.name();
            tracing::warn!(
                "repaired {} damaged blocks of {name} in the MiB at byte {offset}; \
                 check the disk, unless a transfer has just met damage or a power cut",
                outcome.mended
            );
        }
        Ok(match () {
            () if outcome.left.is_empty() => Repair::Done,
            () if is_one_silent => Repair::Later,
            () if outcome.left.iter().all(|block| bad.iter().all(|theirs| theirs.contains(block))) => Repair::Lost,
            () if is_behind || outcome.is_outdated => Repair::Later,
            () => Repair::Unfit,
        })
    }

    /// Reads data for a client, and repairs what is damaged first.
    pub(super) async fn read_intact(&self, image: &Arc<Image>, offset: u64, len: usize) -> Result<Vec<u8>, Status> {
        // A repair may leave damage in its piece that this read does not touch, so the next read decides.
        let mut last: Option<(u64, Repair)> = None;
        let mut attempts = 0;
        loop {
            let error = match self.volume.read(image.clone(), offset, len).await {
                Ok(data) => return Ok(data),
                Err(error) => error,
            };
            let Some(Mismatch(block)) = error.get_ref().and_then(|cause| cause.downcast_ref()) else {
                return Err(self.read_has_failed(error).await);
            };
            let piece = block - block % PIECE;
            match last.filter(|(before, _)| *before == piece).map(|(_, repair)| repair) {
                Some(Repair::Lost) => return Err(Status::new(Code::EIO, format!("{error}, on all replicas"))),
                Some(Repair::Later) => return Err(Status::unavailable(error.to_string())),
                Some(_) if attempts >= ATTEMPTS => return Err(self.read_has_failed(error).await),
                Some(_) => tokio::time::sleep(PAUSE).await,
                None => {}
            }
            attempts += 1;
            // Boxed, so that the future of each read stays small.
            match Box::pin(self.repair(image, piece)).await {
                Ok(repair) => last = Some((piece, repair)),
                Err(error) => return Err(self.read_has_failed(error).await),
            }
        }
    }
}
