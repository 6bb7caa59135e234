//! Clients read and write while leaders fail. What they see must be linearizable.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use rustix::process::Signal;
use todc_utils::specifications::register::{RegisterOperation as Operation, RegisterSpecification};
use todc_utils::{Action, History, WGLChecker};
use ucblk::disk::OpenVolume;

use crate::bed::{Bed, eventually, read, sleep, write};

const CLIENTS: usize = 6;

/// The clients move on to the next block after so many operations, which keeps the history of each block short enough to check.
const PER_BLOCK: u64 = 100;

const BLOCKS: u64 = 4096;

/// An operation that has ended. Its times are ticks of a counter.
#[derive(Debug, Clone, Copy)]
struct Ended {
    client: usize,
    block: u64,
    is_write: bool,
    /// A write that was fenced may have taken effect in an earlier attempt.
    has_failed: bool,
    value: u64,
    times: [u64; 2],
}

struct Load {
    owner: Mutex<Arc<OpenVolume>>,
    clock: AtomicU64,
    ended: Mutex<Vec<Ended>>,
    stops: AtomicBool,
}

impl Load {
    /// A client keeps its owner until that fails, so after a take-over there are two writers.
    async fn client(self: Arc<Self>, client: usize, seed: u64) {
        let (mut rng, mut disk) = (fastrand::Rng::with_seed(seed), self.owner.lock().unwrap().clone());
        while !self.stops.load(SeqCst) {
            let began = self.clock.fetch_add(1, SeqCst);
            let newest = began / 2 / PER_BLOCK;
            let (block, is_write) = (if rng.u8(..4) == 0 { rng.u64(..=newest) } else { newest } % BLOCKS, rng.bool());
            let result =
                if is_write { write(&disk, block, began).await.map(|()| began) } else { read(&disk, block).await };
            let (has_failed, times) = (result.is_err(), [began, self.clock.fetch_add(1, SeqCst)]);
            if is_write || !has_failed {
                let value = *result.as_ref().unwrap_or(&began);
                self.ended.lock().unwrap().push(Ended { client, block, is_write, has_failed, value, times });
            }
            if let Err(error) = result {
                assert!(error.to_string().contains("taken the volume over"), "{error}");
                disk = self.owner.lock().unwrap().clone();
            }
            sleep(rng.u64(..3)).await;
        }
    }

    /// Waits until the clients have made some more operations.
    async fn advances(&self) {
        let goal = self.ended.lock().unwrap().len() + 100;
        eventually("the clients advance", async || (self.ended.lock().unwrap().len() >= goal).then_some(())).await;
    }
}

fn is_linearizable(block: &[Ended]) -> bool {
    let seen: HashSet<u64> = block.iter().filter(|ended| !ended.is_write).map(|ended| ended.value).collect();
    let mut actions = Vec::new();
    // A failed write that nobody has seen explains nothing.
    for ended in block.iter().filter(|ended| !ended.has_failed || seen.contains(&ended.value)) {
        let (call, response) = match ended.is_write {
            true => (Operation::Write(ended.value), Operation::Write(ended.value)),
            false => (Operation::Read(None), Operation::Read(Some(ended.value))),
        };
        actions.push((ended.times[0], (ended.client, Action::Call(call))));
        actions.push((ended.times[1], (ended.client, Action::Response(response))));
    }
    actions.sort_by_key(|(time, _)| *time);
    let actions: Vec<_> = actions.into_iter().map(|(_, action)| action).collect();
    actions.is_empty() || WGLChecker::<RegisterSpecification<u64>>::is_linearizable(History::from_actions(actions))
}

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Kill,
    Stop,
    CutOff,
    Terminate,
    KillAll,
    SecondWriter,
    Replace,
}

async fn cause(fault: Fault, bed: &mut Bed, load: &Load) {
    let leader = bed.leader().await;
    match fault {
        Fault::Kill | Fault::Terminate => {
            let node = bed.nodes.remove(&leader).unwrap();
            if matches!(fault, Fault::Terminate) {
                assert!(node.terminate().await);
            } else {
                drop(node);
            }
            load.advances().await;
            bed.start(&[leader]).await;
        }
        Fault::Stop => {
            bed.nodes[&leader].signal(Signal::STOP);
            load.advances().await;
            bed.nodes[&leader].signal(Signal::CONT);
        }
        Fault::CutOff => {
            bed.cut_off(Some(leader));
            bed.leader_among(&bed.others(leader)).await;
            load.advances().await;
            bed.cut_off(None);
        }
        Fault::KillAll => {
            bed.nodes.clear();
            bed.start_all().await;
        }
        Fault::SecondWriter => {
            let second = Arc::new(bed.open().await);
            *load.owner.lock().unwrap() = second;
        }
        Fault::Replace => {
            // The clients learn of a node only if it has a new address, so the addresses take turns.
            let new = (0..4).find(|node| !bed.members.contains(node)).unwrap();
            let _ = std::fs::remove_dir_all(bed.dir(new));
            bed.start(&[new]).await;
            bed.run(&format!("replace {} {}", bed.address(leader), bed.address(new))).await;
            bed.members = bed.members.map(|node| if node == leader { new } else { node });
            load.advances().await;
            bed.kill(leader);
        }
    }
    load.advances().await;
}

/// Causes each of the faults once in a round, and checks the history, the replicas and the transport between the nodes.
pub async fn run(mut bed: Bed, faults: &[Fault], rounds: usize, transport: &str) {
    let seed = std::env::var("UCBLK_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("over {transport}, UCBLK_SEED={seed}");
    bed.can_cut = true;
    let (mut rng, mut bed) = (fastrand::Rng::with_seed(seed), bed.with_volume("16M").await);
    let owner = Arc::new(bed.open().await).into();
    let load = Arc::new(Load { owner, clock: 1.into(), ended: Mutex::default(), stops: false.into() });
    let clients = futures_util::future::try_join_all(
        (0..CLIENTS).map(|client| tokio::spawn(load.clone().client(client, rng.u64(..)))),
    );
    let cause_all = async {
        for _ in 0..rounds {
            let mut faults = faults.to_vec();
            rng.shuffle(&mut faults);
            for fault in faults {
                cause(fault, &mut bed, &load).await;
            }
        }
        load.stops.store(true, SeqCst);
        Ok(())
    };
    tokio::try_join!(clients, cause_all).unwrap();
    bed.assert_equal_images().await;
    let (follower, cluster) = (bed.others(bed.leader().await)[0], bed.cluster());
    eventually(&format!("a follower has its two connections over {transport}"), async || {
        let connections = cluster.describe(&bed.address(follower)).await.ok()?.connections;
        (connections.iter().filter(|other| other.starts_with(transport)).count() > 2).then_some(())
    })
    .await;

    let (disk, mut ended) = (bed.open().await, std::mem::take(&mut *load.ended.lock().unwrap()));
    for block in ended.iter().map(|ended| ended.block).collect::<HashSet<_>>() {
        let value = read(&disk, block).await.unwrap();
        ended.push(Ended {
            client: 0,
            block,
            is_write: false,
            has_failed: false,
            value,
            times: [u64::MAX - 1, u64::MAX],
        });
    }
    ended.sort_by_key(|ended| (ended.block, ended.times));
    for block in ended.chunk_by(|a, b| a.block == b.block) {
        assert!(is_linearizable(block), "with UCBLK_SEED={seed}, this is not linearizable: {block:?}");
    }
    println!("over {transport}, {} operations under {} faults are linearizable", ended.len(), rounds * faults.len());
}

pub async fn is_linearizable_under_faults(scheme: &str) {
    use Fault::*;
    let transport = if scheme == "auto" { "shared memory" } else { scheme };
    let rounds = if std::env::var_os("UCRPC_LONG").is_some() { 20 } else { 1 };
    run(
        Bed::new(scheme, "--checkpoint 1M"),
        &[Kill, Stop, CutOff, Terminate, KillAll, SecondWriter, Replace],
        rounds,
        transport,
    )
    .await;
}

pub async fn the_check_notices_a_stale_read() {
    let write = |value, began| Ended {
        client: 0,
        block: 0,
        is_write: true,
        has_failed: false,
        value,
        times: [began, began + 2],
    };
    let read = |value, began| Ended { client: 1, is_write: false, ..write(value, began) };
    assert!(is_linearizable(&[write(1, 0), write(2, 10), read(1, 11)]));
    assert!(!is_linearizable(&[write(1, 0), write(2, 10), read(1, 13)]));
    assert!(is_linearizable(&[write(1, 0), Ended { has_failed: true, ..write(2, 10) }, read(1, 13)]));
    assert!(!is_linearizable(&[Ended { has_failed: true, ..write(2, 10) }, read(0, 13), read(2, 20)]));
}
