//! The replicas of a node, and how they come and go.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ucrpc::raw::call::RawResponse;
use ucrpc::{ClientInterceptor, Code, Status};
use ucrpc_openraft::__private::{Gate, insert_with_gate};
use ucrpc_openraft::{Groups, Network};

use super::host::Host;
use super::peers::Peers;
use super::probe::Probe;
use super::queue::QueuedNetwork;
use super::replica::upkeep::Upkeep;
use super::replica::{Abstention, Replica};
use super::settings::{Settings, parse_name};
use super::space::Space;
use crate::access::Access;
use crate::machine::check_volume_size;
use crate::proto::{Identity, ReplicaInfo, Role};
use crate::store::directory::Directory;
use crate::store::file::blocking;
use crate::store::folder::Folder;
use crate::store::snapshot::Transfers;
use crate::store::volume::Volume;
use crate::types::{Peer, Types};

/// Each replica has a thread, a few files and tens of megabytes of recent entries.
const MAX_REPLICAS: usize = 1024;

/// The snapshots that a node sends at a time. They share the rate of transfers, whose pieces must not wait for 10 s.
const MAX_SNAPSHOTS: usize = 4;

/// The version of what nodes put into openraft's messages. Nodes with different ones refuse each other.
const PROTOCOL: u32 = 1;

/// An append includes the follower's sync, which can wait for seconds behind a checkpoint.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

/// A peer's refusal is logged once in this time for each code, and for at most so many codes, because the peer chooses them.
const LOG_PERIOD: Duration = Duration::from_secs(60);
const LOGGED_CODES: usize = 8;

#[derive(Clone)]
enum Slot {
    Running(Arc<Replica>),
    /// It could not be opened, and its files are left alone.
    Failed(Arc<ReplicaInfo>),
}

impl Slot {
    fn describe(&self) -> ReplicaInfo {
        match self {
            Self::Running(replica) => replica.describe(),
            Self::Failed(info) => (**info).clone(),
        }
    }
}

pub(super) struct Replicas {
    pub(super) directory: Arc<Directory>,
    pub(super) host: Arc<Host>,
    groups: Groups<Types, Volume>,
    slots: RwLock<BTreeMap<u64, Slot>>,
    /// Held while a replica is created or removed.
    changing: tokio::sync::Mutex<()>,
}

/// Logs why a peer refuses calls, each reason at most once a minute. openraft's own log would repeat it with each heartbeat.
struct Refusals {
    address: String,
    /// The codes of the last minute.
    logged: Mutex<Vec<(Code, Instant)>>,
}

impl ClientInterceptor for Refusals {
    fn response(&self, result: &mut Result<RawResponse, Status>) {
        // Timeouts are common under load, and a group is missing for a moment whenever a volume is deleted.
        let is_worth = |status: &&Status| ![Code::ERPCTIMEDOUT, Code::ECANCELED, Code::ENOENT].contains(&status.code());
        if let Some(status) = result.as_ref().err().filter(is_worth) {
            let mut logged = self.logged.lock().unwrap();
            logged.retain(|(_, at)| at.elapsed() < LOG_PERIOD);
            if logged.len() < LOGGED_CODES && logged.iter().all(|(code, _)| *code != status.code()) {
                logged.push((status.code(), Instant::now()));
                tracing::warn!(
                    "a call to the node {} failed: {}",
                    self.address.escape_debug(),
                    status.to_string().escape_debug()
                );
            }
        }
    }
}

fn failed(error: io::Error) -> Status {
    Status::new(Code::EIO, error.to_string())
}

/// Returns false if the error says that the files are wrong, and true if the system could not reach them.
fn may_pass(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, Other, UnexpectedEof};
    !matches!(error.kind(), InvalidData | NotFound | Other | UnexpectedEof)
}

impl Replicas {
    pub(super) async fn open(path: &Path, settings: Settings, access: Access) -> io::Result<Self> {
        let directory = Arc::new(Directory::open(path, &settings.cluster)?);
        let peers = Arc::new(Peers::new(access.clone()));
        let dial = move |peer: &Peer| {
            let refusals = Refusals { address: peer.address.clone(), logged: Mutex::default() };
            access.dial(&peer.address).timeout(APPEND_TIMEOUT).interceptor(refusals)
        };
        let name = format!("{} (protocol {PROTOCOL})", settings.cluster);
        let host = Arc::new(Host {
            network: QueuedNetwork::new(Network::new(&name, dial), peers.clone()),
            transfers: Arc::new(Transfers::new(settings.transfer_rate)),
            snapshots: Arc::new(tokio::sync::Semaphore::new(MAX_SNAPSHOTS)),
            space: Space::new(directory.clone(), peers.clone()),
            probe: Probe::default(),
            peers,
            settings,
        });
        let this = Self { directory, host, groups: Groups::new(&name), slots: RwLock::default(), changing: ().into() };
        for id in this.directory.volumes()? {
            if let Err(error) = this.start(id).await {
                tracing::error!("a replica stays unused, and its files are left as they are: {error}");
            }
        }
        Ok(this)
    }

    pub(super) fn raft_service(&self) -> impl ucrpc::Service + use<> {
        self.groups.service()
    }

    async fn start(&self, id: u64) -> io::Result<u64> {
        self.start_with(id, self.host.settings.election_timeout).await
    }

    async fn start_with(&self, id: u64, election_timeout: u64) -> io::Result<u64> {
        let folder = Folder::new(&self.directory.folder(id));
        let opened = Replica::open(folder.clone(), id, self.host.clone(), election_timeout).await.map(Arc::new);
        let slot = match &opened {
            Ok(replica) => {
                let gate: Arc<dyn Gate<Types>> = replica.recovery.clone();
                insert_with_gate(&self.groups, id, replica.raft.clone(), replica.volume.clone(), Some(gate));
                tokio::spawn(Upkeep::default().run(Arc::downgrade(replica)));
                Slot::Running(replica.clone())
            }
            Err(error) => {
                let (volume, replica) = Volume::identify(folder.path()).unwrap_or_default();
                let (volume, failure) = (Some(Identity { id, ..volume }), error.to_string());
                Slot::Failed(Arc::new(ReplicaInfo {
                    volume,
                    replica,
                    role: Role::Failed.into(),
                    failure,
                    awaits_disk: folder.failure().is_some() || may_pass(error),
                    ..Default::default()
                }))
            }
        };
        self.slots.write().unwrap().insert(id, slot);
        opened.map(|replica| replica.volume.replica())
    }

    /// An error sends the caller to another node.
    pub(super) fn get(&self, volume: u64) -> Result<Arc<Replica>, Status> {
        match self.slots.read().unwrap().get(&volume) {
            Some(Slot::Running(replica)) => Ok(replica.clone()),
            Some(Slot::Failed(info)) => Err(Status::unavailable(format!("the replica has failed: {}", info.failure))),
            None => Err(Status::unavailable(format!("this node has no replica of the volume {volume:016x}"))),
        }
    }

    pub(super) fn describe(&self) -> Vec<ReplicaInfo> {
        self.slots.read().unwrap().values().map(Slot::describe).collect()
    }

    pub(super) fn running(&self) -> Vec<Arc<Replica>> {
        let running = |slot: &Slot| if let Slot::Running(replica) = slot { Some(replica.clone()) } else { None };
        self.slots.read().unwrap().values().filter_map(running).collect()
    }

    /// Returns the id of this node's replica of the volume, which it creates if there is none. It is not cancel safe.
    pub(super) async fn reserve(&self, volume: Identity) -> Result<u64, Status> {
        parse_name(&volume.name).map_err(Status::invalid_argument)?;
        check_volume_size(volume.size).map_err(Status::invalid_argument)?;
        let (_changing, all, id) = (self.changing.lock().await, self.describe(), volume.id);
        let is_related = |other: &Identity| other.id == id || other.name == volume.name;
        match all.iter().find(|info| info.volume.as_ref().is_some_and(is_related)) {
            Some(info) if info.role() == Role::Failed && info.volume.as_ref().is_some_and(|other| other.id == id) => {
                let folder = self.directory.folder(id);
                let remedy = format!("stop the node, move {} away, and start it again", folder.display());
                let text = if info.awaits_disk {
                    format!("its replica has failed, and starts again when its disk works; if it does not, {remedy}")
                } else {
                    format!("its replica has failed: {remedy}")
                };
                return Err(Status::new(Code::EIO, text));
            }
            // The sizes differ if the volume was resized after an interrupted `replace`.
            Some(info) if info.volume.as_ref().is_some_and(|other| other.id == id && other.name == volume.name) => {
                return Ok(info.replica);
            }
            Some(_) => return Err(Status::already_exists(format!("there is another volume named {}", volume.name))),
            None if all.len() >= MAX_REPLICAS => {
                return Err(Status::resource_exhausted(format!("a node has at most {MAX_REPLICAS} replicas")));
            }
            None => {}
        }
        tracing::info!("making a replica of {}", volume.name);
        let directory = self.directory.clone();
        blocking(move || directory.create(id, |folder| Volume::create(folder, volume))).await.map_err(failed)?;
        self.start(id).await.map_err(failed)
    }

    /// It is not cancel safe.
    pub(super) async fn remove(&self, volume: u64) -> Result<(), Status> {
        let (_changing, directory) = (self.changing.lock().await, self.directory.clone());
        self.groups.remove(volume);
        let slot = self.slots.write().unwrap().remove(&volume);
        if let Some(Slot::Running(replica)) = slot {
            tracing::info!("deleting the replica of {}", replica.name());
            replica.close().await;
        }
        blocking(move || directory.remove(volume)).await.map_err(failed)
    }

    /// Opens a replica again that its disk has stopped.
    pub(super) async fn restart(&self, id: u64) {
        let _changing = self.changing.lock().await;
        let slot = self.slots.read().unwrap().get(&id).cloned();
        let Some(slot) = slot.filter(|slot| slot.describe().awaits_disk) else { return };
        if let Slot::Running(replica) = slot {
            replica.close().await;
        }

        match self.start(id).await {
            Ok(_) => tracing::info!("the replica of the volume {id:016x} runs again, with what its disk has"),
            Err(error) => tracing::error!("a replica stays unused: {error}"),
        }
    }

    /// Opens the replicas whose elections keep failing again, because openraft cannot change its timeouts while it runs.
    pub(super) async fn lengthen_elections(&self) {
        let _changing = self.changing.lock().await;
        let lengthen = |replica: Arc<Replica>| async move {
            let Some(timeout) = replica.longer_election_timeout() else { return };
            tracing::warn!(
                "elections of {} keep failing, probably because a disk syncs slowly, so their timeout is now {timeout} ms; \
                 consider a higher --election-timeout",
                replica.name()
            );

            replica.stop().await;
            if let Err(error) = self.start_with(replica.identity().id, timeout).await {
                tracing::error!("a replica stays unused: {error}");
            }
        };
        join_all(self.running().into_iter().map(lengthen)).await;
    }

    /// Prepares a stop.
    pub(super) async fn hand_over(&self) {
        self.running().iter().for_each(|replica| replica.abstain(Abstention::Stopping, true));
        join_all(self.running().iter().map(|replica| replica.hand_over())).await;
    }

    pub(super) async fn close(&self) {
        let _changing = self.changing.lock().await;
        join_all(self.running().iter().map(|replica| replica.stop())).await;
    }
}
