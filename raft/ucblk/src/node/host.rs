//! What the replicas of a node share.

use std::sync::Arc;

use ucrpc_openraft::Network;

use super::peers::Peers;
use super::settings::Settings;
use super::space::Space;
use crate::store::snapshot::Pace;
use crate::types::Types;

pub(super) struct Host {
    pub(super) settings: Settings,
    pub(super) network: Network<Types>,
    /// Limits the snapshots that the node sends.
    pub(super) pace: Arc<Pace>,
    pub(super) peers: Arc<Peers>,
    pub(super) space: Space,
}
