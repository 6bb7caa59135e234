//! What a leader asks before it proposes a resize. Once in the log, that would stop every replica that cannot apply it.

use futures_util::future::try_join_all;
use ucrpc::Status;

use super::Replica;
use crate::machine::check_volume_size;
use crate::proto::Identity;
use crate::store::file::blocking;

impl Replica {
    /// Fails if this node's file system has no files of this size.
    pub(in crate::node) async fn check_size(&self, size: u64) -> Result<(), Status> {
        check_volume_size(size).map_err(Status::invalid_argument)?;
        let home = self.volume.home().clone();
        blocking(move || home.scratch_image(size).map(drop))
            .await
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }

    pub(super) async fn check_node(&self, address: &String, size: u64) -> Result<(), Status> {
        let checked = self.host.peers.client(address)?.check_size(Identity { size, ..self.identity() }).await;
        checked
            .map(drop)
            .map_err(|status| Status::invalid_argument(format!("{address} does not confirm the size: {status}")))
    }

    pub(super) async fn check_resize(&self, size: u64) -> Result<(), Status> {
        self.confirm().await?;
        self.check_size(size).await?;
        let others = self.other_members();
        try_join_all(others.iter().map(|(_, peer)| self.check_node(&peer.address, size))).await.map(drop)
    }
}
