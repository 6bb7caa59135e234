//! A volume's one owner. It numbers its writes, so that it may repeat them at a new leader.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::sync::Semaphore;
use ucrpc::{Response, Status};
use ucrpc_openraft::Leader;

use crate::cluster::{Cluster, Found, PATIENCE};
use crate::machine::WRITE_WINDOW;
use crate::nbd::Disk;
use crate::proto::change::Kind;
use crate::proto::volume_client::VolumeClient;
use crate::proto::{Change, Close, Identity, Open, Outcome, Proposal, ReadRequest, VolumeId, Write};
use crate::types::unique;

const FENCED: &str = "another client has taken the volume over";

/// The bytes of the reads under way, and of the writes. Others wait here, so that a long queue before a slow disk does not use up their timeout.
const UNDER_WAY: usize = 32 << 20;

/// How long a volume whose I/O has failed tries to close. There is probably no leader to wait for.
const CLOSE_AFTER_FAILURE: Duration = Duration::from_secs(3);

/// An open volume.
pub struct OpenVolume {
    leader: VolumeClient<Leader>,
    volume: Identity,
    epoch: u64,
    numbers: Mutex<Numbers>,
    reads: Semaphore,
    writes: Semaphore,
    /// Once it is set, all I/O fails.
    failure: OnceLock<String>,
}

#[derive(Default)]
struct Numbers {
    next: u64,
    unanswered: BTreeSet<u64>,
}

/// A write without an answer. If it is dropped, the write may still arrive, and overwrite a later one.
struct Unanswered<'a>(&'a OpenVolume);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.fail("a write was given up before its answer");
    }
}

impl OpenVolume {
    /// Makes this process the owner. That needs `take_over` if the last owner has not closed the volume.
    pub async fn open(cluster: &Cluster, found: &Found<'_>, take_over: bool) -> Result<Self> {
        let (leader, volume) = (cluster.leader(found)?, found.volume.clone());
        let [reads, writes] = [UNDER_WAY; 2].map(Semaphore::new);
        let this = Self {
            leader,
            volume,
            epoch: unique(),
            numbers: Mutex::default(),
            reads,
            writes,
            failure: OnceLock::new(),
        };
        let (name, cannot) = (&this.volume.name, || format!("cannot open {}", this.volume.name));
        let info =
            this.leader.inspect(VolumeId { volume: this.volume.id }).timeout(PATIENCE).await.with_context(cannot)?;
        let last = info.into_message().ownership.unwrap_or_default();
        ensure!(
            take_over || !last.is_open,
            "{name} is open, by {}; if that process is gone or must stop, add --take-over",
            last.owner
        );
        let owner =
            format!("process {} on {}", std::process::id(), rustix::system::uname().nodename().to_string_lossy());
        let opened = this.propose(Kind::Open(Open { from: last.epoch, epoch: this.epoch, owner }), Bytes::new()).await;
        ensure!(!opened.with_context(cannot)?.is_fenced, "another client has just opened {name}");
        Ok(this)
    }

    /// Lets the next client open the volume. Writes that are still under way then have no effect.
    pub async fn close(&self) -> Result<()> {
        let timeout = if self.failure.get().is_some() { CLOSE_AFTER_FAILURE } else { PATIENCE };
        let change = Some(Change { kind: Some(Kind::Close(Close { epoch: self.epoch })) });
        let closed = self.leader.propose(Proposal { volume: self.volume.id, change }).timeout(timeout).await;
        let closed = closed.with_context(|| {
            format!("cannot close {}, so if it still exists, its next owner needs --take-over", self.volume.name)
        })?;
        ensure!(!closed.is_fenced, FENCED);
        self.failure.get().map_or(Ok(()), |why| Err(anyhow::anyhow!("{why}")))
    }

    /// Learns of new members and of a new owner while it is polled. It never ends.
    pub async fn watch(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(2)).await;
            let Ok(info) = self.leader.inspect(VolumeId { volume: self.volume.id }).await else { continue };
            for member in info.members.iter().flat_map(|members| &members.members) {
                let _ = self.leader.caller().add(&member.address);
            }
            if info.ownership.as_ref().is_some_and(|now| now.epoch != self.epoch) {
                self.fail(FENCED);
            }
        }
    }

    async fn propose(&self, kind: Kind, data: Bytes) -> Result<Response<Outcome>, Status> {
        let proposal = Proposal { volume: self.volume.id, change: Some(Change { kind: Some(kind) }) };
        self.leader.propose(proposal).attachment(data).timeout(PATIENCE).await
    }

    fn fail(&self, why: &str) -> io::Error {
        let first = self.failure.get_or_init(|| {
            tracing::error!("all I/O of {} fails from now on: {}", self.volume.name, why.escape_debug());
            why.to_owned()
        });
        io::Error::other(first.clone())
    }

    fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |why| Err(io::Error::other(why.clone())))
    }

    /// The next write's number and the lowest one without an answer, unless they are too far apart.
    fn take_number(&self) -> Option<(u64, u64)> {
        let mut numbers = self.numbers.lock().unwrap();
        let (number, done) = (numbers.next, numbers.unanswered.first().copied().unwrap_or(numbers.next));
        (number - done < WRITE_WINDOW).then(|| {
            numbers.next += 1;
            numbers.unanswered.insert(number);
            (number, done)
        })
    }

    async fn change(&self, offset: u64, data: Bytes, zeroes: u64) -> io::Result<()> {
        let _under_way = self.writes.acquire_many(data.len().clamp(4096, UNDER_WAY) as u32).await;
        let (number, done) = loop {
            self.check()?;
            match self.take_number() {
                Some(numbers) => break numbers,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        let unanswered = Unanswered(self);
        match self.propose(Kind::Write(Write { epoch: self.epoch, number, done, offset, zeroes }), data).await {
            Ok(outcome) if outcome.is_fenced => Err(self.fail(FENCED)),
            Ok(_) => {
                std::mem::forget(unanswered);
                self.numbers.lock().unwrap().unanswered.remove(&number);
                Ok(())
            }
            Err(status) => Err(self.fail(&format!("a write has failed, and may still take effect: {status}"))),
        }
    }
}

impl Disk for OpenVolume {
    fn name(&self) -> &str {
        &self.volume.name
    }

    fn size(&self) -> u64 {
        self.volume.size
    }

    async fn read(&self, offset: u64, len: u32) -> io::Result<Bytes> {
        let _under_way = self.reads.acquire_many(len.min(UNDER_WAY as u32)).await;
        self.check()?;
        let request = ReadRequest { volume: self.volume.id, epoch: self.epoch, offset, len };
        let reply = self.leader.read(request).timeout(PATIENCE).await.map_err(io::Error::other)?;
        if reply.is_fenced {
            return Err(self.fail(FENCED));
        }
        self.check().map(|()| reply.raw.attachment)
    }

    async fn write(&self, offset: u64, data: Bytes) -> io::Result<()> {
        self.change(offset, data, 0).await
    }

    async fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        self.change(offset, Bytes::new(), len).await
    }
}
