//! How a replica sends a client the volume as it was at one moment.
//!
//! A follower sends its image at `--transfer-rate`, and sets the old content of each block aside that changes before it is sent. The
//! snapshot fails if the disk gets nearly full. The leader is asked last, because its writers would wait for those copies. A node sends
//! four snapshots at a time, and further commands wait. The next command replaces a `FILE.unfinished` that a killed one has left.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use ucrpc::{Code, Status};

use super::Replica;
use crate::proto::{Patch, SnapshotPart, SnapshotRequest};
use crate::store::frozen::Frozen;
use crate::store::image::Mismatch;

/// A piece with a damaged block is read this often, with pauses in which the node repairs it.
const ATTEMPTS: usize = 20;
const PAUSE: Duration = Duration::from_millis(250);

fn failed(error: io::Error) -> Status {
    Status::new(Code::EIO, error.to_string())
}

impl Replica {
    /// The moment is that of its return.
    pub(in crate::node) async fn snapshot(
        self: Arc<Self>,
        request: SnapshotRequest,
    ) -> Result<impl Stream<Item = Result<SnapshotPart, Status>>, Status> {
        let permit = self.host.snapshots.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("the node is sending too many other snapshots"))?;
        let applied = self.raft.wait(None).applied_index_at_least(Some(request.index), "snapshot").await;
        applied.map_err(|error| Status::unavailable(error.to_string()))?;
        let frozen = self.volume.freeze(request.generation, request.size).await.map_err(failed)?;
        Ok(stream::try_unfold((self, frozen, permit), |(replica, frozen, permit)| async move {
            let Some(patch) = replica.next_patch(&frozen).await.map_err(failed)? else { return Ok(None) };
            let patch = patch.seal();
            replica.host.transfers.pace.wait(patch.len()).await;
            Ok(Some((SnapshotPart { patch }, (replica, frozen, permit))))
        }))
    }

    async fn next_patch(&self, frozen: &Arc<Frozen>) -> io::Result<Option<Patch>> {
        for _ in 1..ATTEMPTS {
            match self.volume.read_frozen(frozen.clone()).await {
                Err(error) if error.get_ref().is_some_and(|cause| cause.is::<Mismatch>()) => {
                    tokio::time::sleep(PAUSE).await;
                }
                result => return result,
            }
        }
        self.volume.read_frozen(frozen.clone()).await
    }
}
