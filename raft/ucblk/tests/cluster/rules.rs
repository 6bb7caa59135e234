//! One case for each rule that random faults may miss. `cargo xtask mutate --raft` takes each rule out, and expects its case to fail.

use ucblk::nbd::Disk;
use ucblk::proto::change::Kind;
use ucblk::proto::volume_client::VolumeClient;
use ucblk::proto::{Change, Checksum, Close, Open, Outcome, Proposal, ReadRequest, Write};
use ucrpc::{Bytes, Code, Status};
use ucrpc_openraft::Leader;

use crate::bed::{BLOCK, Bed, eventually, filled, read, write};

/// A client that chooses its own epochs and numbers.
struct Raw(VolumeClient<Leader>, u64);

impl Raw {
    async fn new(bed: &Bed) -> Self {
        let (cluster, survey) = (bed.cluster(), bed.cluster().survey().await);
        let found = survey.find("v").unwrap();
        Self(cluster.leader(&found).unwrap(), found.volume.id)
    }

    async fn propose(&self, kind: Option<Kind>, data: Bytes) -> Result<Outcome, Status> {
        let call = self.0.submit(Proposal { volume: self.1, change: Some(Change { kind }) });
        Ok(call.attachment(data).await?.into_message())
    }

    /// Each of these returns false if the request was fenced.
    async fn open(&self, from: u64, epoch: u64) -> bool {
        !self
            .propose(Some(Kind::Open(Open { from, epoch, owner: String::new() })), Bytes::new())
            .await
            .unwrap()
            .is_fenced
    }

    async fn close(&self, epoch: u64) -> bool {
        !self.propose(Some(Kind::Close(Close { epoch })), Bytes::new()).await.unwrap().is_fenced
    }

    async fn write(&self, epoch: u64, number: u64, done: u64, value: u64) -> bool {
        let write = Write { epoch, number, done, offset: 0, zeroes: 0 };
        !self.propose(Some(Kind::Write(write)), filled(value, BLOCK)).await.unwrap().is_fenced
    }

    fn first_block(&self, epoch: u64) -> ReadRequest {
        ReadRequest { volume: self.1, epoch, len: 8, ..ReadRequest::default() }
    }

    async fn read(&self, epoch: u64) -> Option<u64> {
        let reply = self.0.read(self.first_block(epoch)).timeout(ucblk::cluster::PATIENCE).await.unwrap();
        assert_eq!(reply.is_fenced, reply.attachment().is_empty());
        reply.attachment()[..].try_into().ok().map(u64::from_le_bytes)
    }
}

pub async fn a_deposed_leader_answers_no_read() {
    let mut bed = Bed::new("tcp", "");
    bed.can_cut = true;
    let bed = bed.with_volume("1M").await;
    let raw = Raw::new(&bed).await;
    assert!(raw.open(0, 1).await && raw.write(1, 0, 0, 10).await);
    let old = bed.leader().await;
    bed.cut_off(Some(old));
    bed.leader_among(&bed.others(old)).await;
    assert!(raw.write(1, 1, 1, 20).await);
    let answer = bed.direct(old).read(raw.first_block(1)).await;
    assert_eq!(answer.map(|stale| stale.attachment().clone()).map_err(|status| status.code()), Err(Code::EAGAIN));
    assert_eq!(raw.read(1).await, Some(20));
}

pub async fn a_repeated_write_takes_effect_once() {
    let mut bed = Bed::new("tcp", "--checkpoint 1M").with_volume("4M").await;
    let raw = Raw::new(&bed).await;
    assert!(raw.open(0, 1).await);
    // Write 0 stays unanswered, so the replicas must remember the numbers above it.
    for (number, value) in [(1, 10), (2, 20), (1, 10)] {
        assert!(raw.write(1, number, 0, value).await);
    }
    assert_eq!(raw.read(1).await, Some(20));

    // The numbers are in the checkpoint, after the entries are purged.
    let mut number = 2;
    eventually("the log is purged", async || {
        number += 1;
        let filler = Write { epoch: 1, number, done: 0, offset: 1 << 20, zeroes: 0 };
        raw.propose(Some(Kind::Write(filler)), filled(1, 1 << 18)).await.unwrap();
        let first_file = |node| bed.folder(node).join("log/r-00_000_000_000_000_000_000.wal").exists();
        assert!(number > 3 || first_file(0));
        (!bed.members.into_iter().any(first_file)).then_some(())
    })
    .await;
    bed.nodes.clear();
    bed.start_all().await;
    assert!(raw.write(1, 1, 0, 10).await);
    assert_eq!(raw.read(1).await, Some(20));

    assert!(raw.write(1, 0, 0, 30).await);
    assert_eq!(raw.read(1).await, Some(30), "a late first copy takes effect");
    assert!(raw.write(1, number + 1, number + 1, 40).await && raw.write(1, 0, 0, 30).await);
    assert_eq!(raw.read(1).await, Some(40));
}

pub async fn an_old_owner_is_fenced() {
    let bed = Bed::new("tcp", "").with_volume("1M").await;
    let raw = Raw::new(&bed).await;
    assert!(raw.open(0, 1).await && raw.write(1, 0, 0, 10).await);
    assert!(raw.open(1, 2).await && raw.write(2, 0, 0, 20).await);
    assert!(!raw.write(1, 1, 1, 11).await && !raw.close(1).await);
    assert!(!raw.open(0, 1).await, "a late copy of the first open");
    assert_eq!((raw.read(1).await, raw.read(2).await), (None, Some(20)));

    // A repeated open keeps the numbers, and none reopens a closed volume.
    assert!(raw.write(2, 1, 0, 21).await && raw.open(1, 2).await && raw.write(2, 0, 0, 20).await);
    assert!(raw.close(2).await && raw.close(2).await && !raw.open(1, 2).await && !raw.write(2, 2, 2, 22).await);

    let first = bed.open().await;
    bed.refuses("nbd v", "--take-over").await;
    let second = bed.open().await;
    assert!(write(&first, 0, 30).await.is_err() && first.close().await.is_err());
    assert_eq!(read(&second, 0).await.unwrap(), 21);
    second.close().await.unwrap();
    assert!(read(&first, 0).await.is_err(), "the old owner never reopens");
}

pub async fn an_unanswered_write_fails_all_io() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    let disk = bed.open().await.with_time_limit(Some(std::time::Duration::from_secs(2)));
    let followers = bed.others(bed.leader().await);
    followers.iter().for_each(|node| bed.kill(*node));
    let error = write(&disk, 0, 1).await.unwrap_err().to_string();
    assert!(error.contains("may still take effect"), "{error}");
    bed.start(&followers).await;
    bed.leader().await;
    assert!(read(&disk, 1).await.is_err() && write(&disk, 1, 2).await.is_err());
    assert!(read(&bed.open().await, 0).await.unwrap() <= 1);
}

pub async fn bad_requests_stop_no_replica() {
    let bed = Bed::new("tcp", "").with_volume("64M").await;
    let (raw, good) = (Raw::new(&bed).await, Write { epoch: 1, ..Write::default() });
    assert!(raw.open(0, 1).await);
    for (kind, len) in [
        (None, 0),
        (Some(Kind::Write(good)), (1 << 20) + 8),
        (Some(Kind::Write(Write { offset: (64 << 20) - 7, ..good })), 8),
        (Some(Kind::Write(Write { offset: u64::MAX, ..good })), 8),
        (Some(Kind::Write(Write { offset: 1, zeroes: u64::MAX, ..good })), 0),
        (Some(Kind::Write(Write { zeroes: 8, ..good })), 8),
        (Some(Kind::Write(Write { number: 1 << 16, ..good })), 8),
        (Some(Kind::Write(Write { done: 1, ..good })), 8),
        (Some(Kind::Checksum(Checksum { offset: 0, len: 64 << 20 })), 0),
        (Some(Kind::Open(Open { from: 1, epoch: 2, owner: "x".repeat(1 << 20) })), 0),
    ] {
        assert_eq!(raw.propose(kind, filled(1, len)).await.unwrap_err().code(), Code::EINVAL);
    }
    for (offset, len) in [(0, u32::MAX), (u64::MAX, 1), (64 << 20, 1)] {
        assert_eq!(
            raw.0.read(ReadRequest { offset, len, ..raw.first_block(1) }).await.unwrap_err().code(),
            Code::EINVAL
        );
    }

    let beyond = ReadRequest { offset: 1, map_len: 64 << 20, ..raw.first_block(1) };
    assert_eq!(raw.0.read(beyond).await.unwrap_err().code(), Code::EINVAL);

    // The most demanding honest client: four times the bytes that may be under way, up to the last one.
    let disk = bed.open().await;
    let writes = (0..64).map(|at| disk.write(at << 20, filled(at + 1, 1 << 20)));
    futures_util::future::try_join_all(writes).await.unwrap();
    assert_eq!(disk.read(63 << 20, 1 << 20).await.unwrap(), filled(64, 1 << 20));
    disk.zero(3, (64 << 20) - 3).await.unwrap();
    assert_eq!(disk.read(0, 16).await.unwrap(), [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0][..]);
    assert!(bed.replica(bed.leader().await).await.image_bytes < 1 << 20, "zeroes take no space");
    bed.assert_equal_images().await;
}
