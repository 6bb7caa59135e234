//! A seed draws two troubles on different nodes and one command of an operator, which overlap while a client writes. The third
//! node may be returning from a long absence meanwhile.
//!
//! Every answered write must stay readable, and whatever exits with 0 must hold a state that the volume had. When the troubles end, three
//! equal replicas must return, by themselves or by the manual's remedy. The last check follows a remount, because the page cache
//! hides what a disk has lost. The cases need root and loop devices.

use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use fastrand::Rng;
use rustix::process::Signal;
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{BLOCK, Bed, eventually, filled, output, read, sleep, write};
use crate::pools;
use crate::sick::Frozen;

const MIB: u64 = 1 << 20;

/// The model covers so many blocks. The MiB after them only serves to make the logs move on.
const BLOCKS: u64 = 1024;

/// The client leaves the first blocks alone, so that damage stays there until it is repaired.
const COLD: u64 = 64;

/// The node that `replace` moves a replica to.
const SPARE: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    Killed,
    Terminated,
    Paused,
    CutOff,
    HungDisk,
    FullDisk,
    /// The disk loses the writes to blocks that were free, and Linux may evict their pages.
    FullPool,
    FlippedBits,
    LostHashes,
    TornLog,
    ShortImage,
    LostLogFile,
    LostNode,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    Snapshot,
    Clone,
    Verify,
    Resize,
    Replace,
    Salvage,
}

use Trouble::*;

impl Trouble {
    /// Each kind is equally likely, because faults mostly need two kinds to meet.
    fn draw(rng: &mut Rng) -> Self {
        let kinds: [&[Self]; 5] = [
            &[Killed, Terminated, Paused, CutOff, HungDisk],
            &[FullDisk],
            &[FullPool],
            &[FlippedBits, LostHashes],
            &[TornLog, ShortImage, LostLogFile, LostNode],
        ];
        let kind = rng.choice(kinds).unwrap();
        *rng.choice(kind).unwrap()
    }

    /// Two of these may destroy both copies of an answered write.
    fn loses_writes(self) -> bool {
        matches!(self, TornLog | ShortImage | LostLogFile | LostNode)
    }

    async fn begin(self, bed: &mut Bed, node: usize, rng: &mut Rng) -> Option<Frozen> {
        let open = |path| std::fs::File::options().write(true).open(path).unwrap();
        match self {
            Killed => bed.kill(node),
            Terminated => assert!(bed.nodes.remove(&node).unwrap().terminate().await),
            Paused => bed.nodes[&node].signal(Signal::STOP),
            CutOff => bed.cut_off(Some(node)),
            HungDisk => return Some(Frozen::new(bed, node).await),
            FullDisk => {
                let filler = format!("node{node}/filler");
                bed.sh(&format!("fallocate -l 1G {filler} || cat /dev/zero >>{filler} || :")).await;
            }
            FullPool => pools::fill(bed, node).await,
            FlippedBits => (0..8).for_each(|_| bed.flip(node, rng.u64(..COLD * BLOCK), rng.u8(..8))),
            LostHashes => open(bed.sums(node)).write_all_at(&[0; 8 * COLD as usize], 0).unwrap(),
            TornLog | ShortImage | LostLogFile | LostNode => {
                bed.kill(node);
                match self {
                    TornLog => crate::tears::tear(bed, node),
                    ShortImage => open(bed.image(node)).set_len(MIB).unwrap(),
                    LostLogFile => std::fs::remove_file(bed.log_files(node).pop().unwrap()).unwrap(),
                    _ => drop(bed.sh(&format!("rm -r node{node}/*")).await),
                }
                bed.start(&[node]).await;
            }
        }
        None
    }

    async fn end(self, bed: &mut Bed, node: usize) {
        match self {
            Killed | Terminated => bed.start(&[node]).await,
            Paused => bed.nodes[&node].signal(Signal::CONT),
            CutOff => bed.cut_off(None),
            FullDisk => std::fs::remove_file(bed.dir(node).join("filler")).unwrap(),
            FullPool => pools::extend(bed, node).await,
            _ => {}
        }
    }
}

/// The block that the write with this number fills with it. All blocks begin with 1.
fn target(number: u64) -> u64 {
    Rng::with_seed(number).u64(COLD..BLOCKS)
}

fn state_after(number: u64) -> Vec<u64> {
    let mut blocks = vec![1; BLOCKS as usize];
    for number in 2..=number {
        blocks[target(number) as usize] = number;
    }
    blocks
}

/// Checks that an image is the state after some write, and returns the number of that.
fn moment_of(image: &[u8]) -> u64 {
    let blocks = || image[..(BLOCKS * BLOCK) as usize].chunks(BLOCK as usize);
    let last = blocks().map(|block| u64::from_le_bytes(*block.first_chunk().unwrap())).max().unwrap();
    assert!(last < 1 << 20, "the image has a value that was never written");

    for (index, (block, value)) in blocks().zip(state_after(last)).enumerate() {
        assert!(block == filled(value, BLOCK), "the image has write {last}, but block {index} lacks write {value}");
    }
    last
}

/// Has one request under way at a time, so the volume's states are those of [`state_after`].
async fn client(disk: &OpenVolume, answered: &AtomicU64, stop: &AtomicBool, mut rng: Rng) {
    while !stop.load(SeqCst) {
        let number = answered.load(SeqCst) + 1;
        match write(disk, target(number), number).await {
            Ok(()) => {
                answered.store(number, SeqCst);
                let block = rng.u64(..BLOCKS);
                assert_eq!(read(disk, block).await.unwrap(), state_after(number)[block as usize], "block {block}");
            }
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::StorageFull, "{error}"),
        }
        sleep(60).await;
    }
}

async fn succeeds(bed: &Bed, line: &str) {
    let mut last = String::new();
    eventually(&format!("`{line}` succeeds"), async || {
        let (is_ok, text) = output(bed.command(line)).await;
        if !is_ok && text != last {
            println!("{text}");
            last = text;
        }
        if !is_ok {
            sleep(1000).await;
        }
        is_ok.then_some(())
    })
    .await;
}

/// The manual's remedy for a damaged replica or a lost node.
async fn replace_if_lost(bed: &mut Bed, node: usize) {
    let replicas = bed.cluster().describe(&bed.address(node)).await.unwrap().replicas;
    if replicas.first().is_some_and(|info| info.role() != Role::Failed) {
        return;
    }

    bed.kill(node);
    bed.sh(&format!("rm -rf node{node}/volumes/*")).await;
    bed.start(&[node]).await;
    succeeds(bed, &format!("replace {0} {0}", bed.address(node))).await;
}

#[derive(Debug)]
struct Plan {
    /// This node needs a transfer, and starts just before the command.
    returning: Option<usize>,
    /// Each with its node.
    troubles: [(Trouble, usize); 2],
    /// So many of them begin before the command.
    early: usize,
    order: Order,
    /// The node that `replace` or `salvage` names.
    subject: usize,
}

impl Plan {
    fn draw(rng: &mut Rng, leader: usize) -> Self {
        let all = loop {
            let pair = [Trouble::draw(rng), Trouble::draw(rng)];
            // Nodes may share a pool.
            if (pair[0] != pair[1] || pair[0] == FullPool) && !pair.iter().all(|trouble| trouble.loses_writes()) {
                break pair;
            }
        };

        let mut nodes = [0, 1, 2].map(|step| (leader + step) % 3);
        rng.shuffle(&mut nodes);
        // The log is kept for a follower, but not for a former leader. Damage on both others would leave no copy that is known to be good.
        let damages_both = all.iter().all(|trouble| matches!(trouble, FlippedBits | LostHashes));
        let returning = (nodes[2] == leader && !damages_both).then_some(leader);

        // A snapshot lasts longest, so it can meet a trouble in the most ways.
        let orders = [
            Order::Snapshot,
            Order::Snapshot,
            Order::Snapshot,
            Order::Clone,
            Order::Verify,
            Order::Resize,
            Order::Replace,
            Order::Salvage,
        ];
        let order = rng.choice(orders).unwrap();
        // The bed finds a replica's files only while its node has exactly one.
        let early = if matches!(order, Order::Clone | Order::Replace) { 2 } else { rng.usize(..=2) };
        let subject = match order {
            Order::Replace => nodes[usize::from(all[1].loses_writes())],
            _ if early > 0 && all[0] != HungDisk && all[0] != Paused => nodes[0],
            _ => nodes[2],
        };
        Self { returning, troubles: [(all[0], nodes[0]), (all[1], nodes[1])], early, order, subject }
    }

    /// Returns true if only the returning node may have intact copies of the cold blocks. Nobody knows if it has missed a write to them.
    fn may_lose_cold_blocks(&self) -> bool {
        let has = |kinds: &[Trouble]| self.troubles.iter().any(|(trouble, _)| kinds.contains(trouble));
        self.returning.is_some() && has(&[FlippedBits, LostHashes]) && has(&[ShortImage, LostLogFile, LostNode])
    }

    /// Returns true if the pool of `node` is full while another replica may be lost, so that the volume needs `node` for a quorum.
    fn needs_full_pool_of(&self, node: usize) -> bool {
        self.troubles.contains(&(FullPool, node)) && self.troubles.iter().any(|(trouble, _)| trouble.loses_writes())
    }

    /// Does what the command needs, and returns its line.
    async fn prepare(&self, bed: &mut Bed) -> String {
        match self.order {
            Order::Snapshot => "snapshot v saved".to_owned(),
            Order::Clone => "create clone --from-volume v".to_owned(),
            Order::Verify => "verify v".to_owned(),
            Order::Resize => "resize v 6M".to_owned(),
            Order::Replace => {
                bed.start(&[SPARE]).await;
                format!("replace {} {}", bed.address(self.subject), bed.address(SPARE))
            }
            Order::Salvage => {
                let process = bed.nodes.remove(&self.subject);
                let was_running = process.is_some();
                // A node that is killed during a failed sync has a torn log, and would wait for the lost replica.
                if let Some(process) = process.filter(|_| self.needs_full_pool_of(self.subject)) {
                    assert!(process.terminate().await);
                }
                bed.sh(&format!("mkdir stopped; cp -a node{}/volumes stopped", self.subject)).await;
                if was_running {
                    bed.start(&[self.subject]).await;
                }
                "salvage stopped v saved --accept mixed,stale".to_owned()
            }
        }
    }

    /// `before` is the last write that was answered before the command began.
    async fn check_success(&self, bed: &Bed, before: u64) {
        let saved = || moment_of(&std::fs::read(bed.root.join("saved")).unwrap());
        match self.order {
            Order::Snapshot => assert!(saved() >= before),
            Order::Clone => {
                succeeds(bed, "snapshot clone saved").await;
                assert!(saved() >= before);
            }
            Order::Salvage => assert!(saved() >= 1),
            Order::Resize => assert_eq!(bed.cluster().survey().await.find("v").unwrap().volume.size, 6 * MIB),
            Order::Verify | Order::Replace => {}
        }
    }

    async fn carry_out(&self, bed: &mut Bed, disk: &OpenVolume, answered: &AtomicU64, rng: &mut Rng) {
        if let Some(node) = self.returning {
            bed.kill(node);
            bed.outrun_logs(disk, BLOCKS * BLOCK).await;
        }

        let mut frozen = Vec::new();
        for (trouble, node) in &self.troubles[..self.early] {
            frozen.push(trouble.begin(bed, *node, rng).await);
        }
        bed.start(self.returning.as_slice()).await;

        let line = self.prepare(bed).await;
        let before = answered.load(SeqCst);
        let command = tokio::spawn(output(bed.command(&line)));
        for (trouble, node) in &self.troubles[self.early..] {
            sleep(rng.u64(..1000)).await;
            frozen.push(trouble.begin(bed, *node, rng).await);
        }

        let shares_pool = self.order == Order::Replace && self.troubles.iter().any(|(trouble, _)| *trouble == FullPool);
        if shares_pool {
            sleep(rng.u64(..3000)).await;
            pools::fill(bed, SPARE).await;
        }

        sleep(rng.u64(300..3000)).await;
        drop(frozen);
        pools::extend(bed, SPARE).await;
        for (trouble, node) in self.troubles {
            if self.needs_full_pool_of(node) {
                pools::fail_a_sync(bed, node, disk, BLOCKS * BLOCK).await;
            } else if trouble == FullPool && rng.bool() {
                pools::evict(bed, node).await;
            }
            trouble.end(bed, node).await;
        }
        if self.may_lose_cold_blocks() {
            // This is the manual's remedy.
            let rewrite = disk.write(0, filled(1, COLD * BLOCK));
            tokio::time::timeout(Duration::from_secs(90), rewrite).await.expect("two nodes form no quorum").unwrap();
        }

        let (is_ok, text) = command.await.unwrap();
        println!("`{line}` has {}: {}", if is_ok { "succeeded" } else { "failed" }, text.trim());
        if is_ok {
            self.check_success(bed, before).await;
        }

        if bed.run("list").await.contains("clone") {
            succeeds(bed, "delete clone --force").await;
        }
        if self.order == Order::Replace {
            succeeds(bed, &line).await;
            bed.members[self.subject] = SPARE;
        }
        for (trouble, node) in self.troubles {
            // Unlike a power cut, the test can tear the synced record of a purge whose files are gone.
            let heals = trouble == TornLog && !bed.log(node).contains("lost its oldest file");
            if trouble.loses_writes() && !heals && bed.members.contains(&node) {
                replace_if_lost(bed, node).await;
            }
        }
        succeeds(bed, "status").await;
    }
}

pub async fn run(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let mut bed = Bed::new("tcp", "--election-timeout 500 --checkpoint 1M --transfer-rate 1M");
    // The other seeds run the real program. The kinds of trouble do not depend on the leader.
    bed.can_cut = Plan::draw(&mut rng.clone(), 0).troubles.iter().any(|(trouble, _)| *trouble == CutOff);
    let _mounts = pools::on_thin_disks(&bed, &[0, 1, 2, SPARE]).await;
    // A new variable would be dropped before the mounts, and could not remove its folder.
    bed = bed.with_volume("5M").await;
    let disk = bed.open().await;
    let pieces = (0..BLOCKS * BLOCK).step_by(MIB as usize);
    for offset in pieces.clone() {
        disk.write(offset, filled(1, MIB)).await.unwrap();
    }
    bed.becomes_well().await;

    let leader = bed.leader().await;
    let plan = Plan::draw(&mut rng, leader);
    println!("seed {seed}: {plan:?}, while node {leader} leads");

    let answered = AtomicU64::new(1);
    let stop = AtomicBool::new(false);
    let cluster = bed.cluster();
    let writer = client(&disk, &answered, &stop, rng.fork());
    let read_back = async {
        let operator = async {
            eventually("the client writes", async || (answered.load(SeqCst) > 10).then_some(())).await;
            plan.carry_out(&mut bed, &disk, &answered, &mut rng).await;
            stop.store(true, SeqCst);
        };
        tokio::join!(writer, operator);
        if rng.bool() {
            for node in bed.members {
                assert!(bed.nodes.remove(&node).unwrap().terminate().await);
            }
        }
        pools::remount(&mut bed).await;

        let mut image = Vec::new();
        for offset in pieces {
            image.extend_from_slice(&disk.read(offset, MIB as u32).await.unwrap());
        }
        image
    };
    let image = tokio::select! {
        image = tokio::time::timeout(Duration::from_secs(300), read_back) => image.expect("it hangs"),
        () = disk.watch(&cluster) => unreachable!(),
    };

    assert_eq!(moment_of(&image), answered.load(SeqCst));
    succeeds(&bed, "status").await;
    bed.assert_equal_images().await;
}
