//! Snapshots as streams of pieces.

use std::io;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use ucrpc::Bytes;

/// The pieces of a snapshot. They arrive in order and with their boundaries. Each may have up to 15 MiB, and 1 MiB is a good size.
pub type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// How the `SnapshotData` of your state machine travels.
///
/// A transfer fails if no piece moves for 10 s, or for openraft's `install_snapshot_timeout` if that is longer. openraft then starts
/// it again. Once the last piece has been sent, the follower may take any time to read the rest and to install the snapshot.
pub trait SnapshotData: Sized + Send + 'static {
    /// What a group needs to receive a snapshot, such as its directory. You give it to [`Groups::insert`](crate::Groups::insert).
    type Receiver: Send + Sync + 'static;

    /// Turns a snapshot into pieces, at the leader. The stream is dropped when the transfer ends.
    fn into_pieces(self) -> Pieces;

    /// Makes a snapshot from its pieces, at a follower. A group receives one snapshot at a time.
    ///
    /// `pieces` ends without an error only if all have arrived. The future may be dropped at any time, and openraft may drop the
    /// result without installing it, so remove temporary files in `Drop`.
    fn from_pieces(receiver: &Self::Receiver, pieces: Pieces) -> impl Future<Output = io::Result<Self>> + Send;
}

/// A snapshot in memory. Its receiver is the largest size that the group accepts, in bytes.
impl SnapshotData for Bytes {
    type Receiver = usize;

    fn into_pieces(mut self) -> Pieces {
        let next = move || (!self.is_empty()).then(|| Ok(self.split_to(self.len().min(1 << 20))));
        stream::iter(std::iter::from_fn(next)).boxed()
    }

    async fn from_pieces(limit: &usize, mut pieces: Pieces) -> io::Result<Self> {
        let mut all = Vec::new();
        while let Some(piece) = pieces.try_next().await? {
            if piece.len() > limit - all.len() {
                return Err(io::Error::other(format!("the snapshot exceeds the limit of {limit} bytes")));
            }
            all.extend_from_slice(&piece);
        }
        Ok(all.into())
    }
}

/// How long a transfer may make no progress. openraft's default of 200 ms would end it at the first slow write.
pub(crate) fn stall_timeout(install_snapshot_timeout: Duration) -> Duration {
    install_snapshot_timeout.max(Duration::from_secs(10))
}

pub(crate) fn stalled(timeout: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("the snapshot made no progress for {timeout:?}"))
}
