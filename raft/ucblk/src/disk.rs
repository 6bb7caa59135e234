//! A volume's one owner.
//!
//! The export numbers its writes and repeats them at a new leader, and replicas skip the numbers that they have seen. When an NBD
//! connection closes, the export holds the requests of the others back until that connection's changes have ended. For a read, the
//! leader confirms with a second node that it still leads. An export that cannot reach the leader for a few seconds asks a follower to
//! take over.

mod outage;

use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;
use ucrpc::{Code, Response, Status};
use ucrpc_openraft::__private::AdaptiveTimeout;
use ucrpc_openraft::Leader;

use crate::cluster::{Cluster, Found, PATIENCE};
use crate::machine::{FILLER, WRITE_WINDOW};
use crate::nbd::{Disk, Extent};
use crate::pending::Pending;
use crate::proto::change::Kind;
use crate::proto::volume_client::VolumeClient;
use crate::proto::{
    Change, Close, Identity, Member, Open, Outcome, Proposal, ReadRequest, VolumeId, VolumeInfo, Write,
};
use crate::types::unique;

const FENCED: &str = "another client has taken the volume over";

/// The bytes of the reads under way, and of the writes. Others wait here, so that a long queue before a slow disk does not use up their timeout.
const UNDER_WAY: usize = 32 << 20;

/// How long a volume whose I/O has failed tries to close. There is probably no leader to wait for.
const CLOSE_AFTER_FAILURE: Duration = Duration::from_secs(3);

/// The errors that are a leader's last word on a request: it is malformed, the disks are full, or no replica can read the data.
const ANSWERS: [Code; 3] = [Code::EINVAL, Code::EDQUOT, Code::EIO];

/// The pause before a request is repeated after any other error, which may come at once, as that for a wrong token does.
const PAUSE: Duration = Duration::from_millis(200);

/// An open volume.
pub struct OpenVolume {
    leader: VolumeClient<Leader>,
    volume: Identity,
    epoch: u64,
    /// As the leader has last named them.
    members: Mutex<Vec<Member>>,
    numbers: Mutex<Numbers>,
    reads: Semaphore,
    writes: Semaphore,
    waiting: Pending,
    /// Without it, a long queue before a slow link would fill with copies of the requests in it.
    timeout: AdaptiveTimeout,
    time_limit: Option<Duration>,
    /// Once it is set, all I/O fails.
    failure: watch::Sender<Option<String>>,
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
        Self::open_as(cluster, found, take_over, "process").await
    }

    /// As [`Self::open`]. People see `role` before the id of the process.
    pub(crate) async fn open_as(cluster: &Cluster, found: &Found<'_>, take_over: bool, role: &str) -> Result<Self> {
        let (leader, volume) = (cluster.leader(found)?, found.volume.clone());
        let mut this = Self {
            leader,
            volume,
            epoch: unique(),
            members: found.members().members.into(),
            numbers: Mutex::default(),
            reads: Semaphore::new(UNDER_WAY),
            writes: Semaphore::new(UNDER_WAY),
            waiting: Pending::default(),
            timeout: AdaptiveTimeout::new(PATIENCE),
            time_limit: None,
            failure: watch::Sender::new(None),
        };
        let (name, cannot) = (&found.volume.name, || format!("cannot open {}", found.volume.name));
        let info =
            this.leader.inspect(VolumeId { volume: this.volume.id }).timeout(PATIENCE).await.with_context(cannot)?;
        let VolumeInfo { volume, ownership, .. } = info.into_message();
        this.volume.size = volume.map_or(this.volume.size, |volume| volume.size);
        let last = ownership.unwrap_or_default();
        if !role.starts_with(FILLER) {
            last.check_finished(name)?;
        }
        ensure!(
            take_over || !last.is_open,
            "{name} is open, by {}; if that process is gone or must stop, add --take-over",
            last.owner
        );
        let owner =
            format!("{role} {} on {}", std::process::id(), rustix::system::uname().nodename().to_string_lossy());
        let open = this.proposal(Kind::Open(Open { from: last.epoch, epoch: this.epoch, owner }));
        let opened = this.leader.submit(open).await;
        ensure!(!opened.with_context(cannot)?.is_fenced, "another client has just opened {name}");
        Ok(this)
    }

    /// With a limit, a read that has no answer in time fails. After such a write all I/O fails, because it may still take effect.
    pub fn with_time_limit(self, time_limit: Option<Duration>) -> Self {
        Self { time_limit, ..self }
    }

    /// Lets the next client open the volume. Writes that are still under way then have no effect.
    pub async fn close(&self) -> Result<()> {
        let timeout = if self.check().is_err() { CLOSE_AFTER_FAILURE } else { PATIENCE };
        let closed = self.leader.submit(self.proposal(Kind::Close(Close { epoch: self.epoch }))).timeout(timeout).await;
        let closed = closed.with_context(|| {
            format!("cannot close {}, so if it still exists, its next owner needs --take-over", self.volume.name)
        })?;
        ensure!(!closed.is_fenced, FENCED);
        Ok(self.check()?)
    }

    /// Makes all I/O fail, for a reason that the first caller gives.
    pub(crate) fn fail(&self, why: &str) -> io::Error {
        if self.failure.borrow().is_none() {
            tracing::error!("all I/O of {} fails from now on: {}", self.volume.name, why.escape_debug());
        }
        self.failure.send_modify(|first| _ = first.get_or_insert_with(|| why.to_owned()));
        io::Error::other(self.failure.borrow().clone().unwrap_or_default())
    }

    fn proposal(&self, kind: Kind) -> Proposal {
        Proposal { volume: self.volume.id, change: Some(Change { kind: Some(kind) }) }
    }

    /// Repeats a call until it has an answer, the volume has failed, or the time limit is over. `call` gets the timeout of an attempt.
    async fn until_answered<T, F: Future<Output = Result<T, Status>>>(
        &self,
        call: impl Fn(Duration) -> F,
    ) -> Result<T, Status> {
        let _waiting = self.waiting.begin();
        let began = Instant::now();
        let left = || self.time_limit.unwrap_or(Duration::MAX).saturating_sub(began.elapsed());
        let attempts = async {
            loop {
                let sent = Instant::now();
                let result = call(left().min(self.timeout.get(sent).unwrap_or(PATIENCE))).await;
                self.timeout.note(sent, Instant::now(), &result);
                match result {
                    Err(status) if !ANSWERS.contains(&status.code()) && left() > PAUSE => sleep(PAUSE).await,
                    result => return result,
                }
            }
        };
        let mut failure = self.failure.subscribe();
        tokio::select! {
            biased;
            result = attempts => result,
            _ = failure.wait_for(Option::is_some) => Err(Status::unavailable("the volume has failed")),
        }
    }

    async fn send(&self, write: Write, data: Bytes) -> Result<Response<Outcome>, Status> {
        let call = || self.leader.submit(self.proposal(Kind::Write(write))).attachment(data.clone());
        self.until_answered(|timeout| call().timeout(timeout).into_future()).await
    }

    async fn fetch(&self, request: ReadRequest) -> io::Result<Bytes> {
        self.check()?;
        let request = ReadRequest { volume: self.volume.id, epoch: self.epoch, ..request };
        let reply = self.until_answered(|timeout| self.leader.read(request).timeout(timeout).into_future()).await;
        self.check()?;
        let reply = reply.map_err(io::Error::other)?;
        if reply.is_fenced {
            return Err(self.fail(FENCED));
        }
        Ok(reply.raw.attachment)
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
                None => sleep(Duration::from_millis(5)).await,
            }
        };
        let unanswered = Unanswered(self);
        let write = Write { epoch: self.epoch, number, done, offset, zeroes };
        let mut answer = self.send(write, data).await;
        let is_full = answer.as_ref().is_err_and(|status| status.code() == Code::EDQUOT);
        if is_full {
            // An earlier copy may still be on its way. An empty write uses the number up, so that the copy cannot overwrite a later write.
            answer = self.send(write, Bytes::new()).await;
        }
        match answer {
            Ok(outcome) if outcome.is_fenced => Err(self.fail(FENCED)),
            Ok(_) => {
                std::mem::forget(unanswered);
                self.numbers.lock().unwrap().unanswered.remove(&number);
                if is_full {
                    Err(io::Error::new(io::ErrorKind::StorageFull, "the nodes' disks are full"))
                } else {
                    Ok(())
                }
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

    fn check(&self) -> io::Result<()> {
        self.failure.borrow().clone().map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    async fn read(&self, offset: u64, len: u32) -> io::Result<Bytes> {
        let _under_way = self.reads.acquire_many(len.min(UNDER_WAY as u32)).await;
        self.fetch(ReadRequest { offset, len, ..ReadRequest::default() }).await
    }

    async fn map(&self, offset: u64, len: u32, most: u32) -> io::Result<Vec<Extent>> {
        let answer = self.fetch(ReadRequest { offset, map_len: len, extents: most, ..ReadRequest::default() }).await?;
        let lengths = answer.as_chunks().0.iter().map(|len| u32::from_le_bytes(*len));
        let extents = lengths.zip([true, false].into_iter().cycle()).map(|(len, is_hole)| Extent { len, is_hole });
        Ok(extents.filter(|extent| extent.len > 0).collect())
    }

    async fn write(&self, offset: u64, data: Bytes) -> io::Result<()> {
        self.change(offset, data, 0).await
    }

    async fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        self.change(offset, Bytes::new(), len).await
    }
}
