//! What the replicas of a node share.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::peers::Peers;
use super::probe::Probe;
use super::queue::QueuedNetwork;
use super::settings::Settings;
use super::space::Space;
use crate::store::snapshot::Transfers;

pub(super) struct Host {
    pub(super) settings: Settings,
    pub(super) network: QueuedNetwork,
    pub(super) transfers: Arc<Transfers>,
    /// A permit for each snapshot that a client is reading.
    pub(super) snapshots: Arc<Semaphore>,
    pub(super) peers: Arc<Peers>,
    pub(super) probe: Probe,
    pub(super) space: Space,
}
