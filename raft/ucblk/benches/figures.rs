//! Measures the figures of `docs/raft.md` and of `README.md` here, with three nodes and default settings on this host.
//!
//! `cargo bench -p ucblk --bench figures [PART...]`. [`PARTS`] has the parts, and `fio` stands for all that begin with it.
//! The nodes' files go below `TMPDIR`, and take up to 12 GiB.

#[allow(dead_code)]
#[path = "../tests/cluster/bed.rs"]
mod bed;

use std::cell::Cell;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use bed::{Bed, eventually, filled, shell, sleep, spawn, write};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use testkit::process::Process;
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;

const TRANSPORTS: [(&str, &str); 3] = [("shared memory", "auto"), ("TCP", "tcp"), ("UCX", "ucx")];

const PARTS: [&str; 9] =
    ["fio-auto", "fio-tcp", "fio-ucx", "fio-qemu", "convert", "cost", "pause", "transfer", "groups"];

const URI: &str = "'nbd+unix:///v?socket=v.sock'";

const FIO: &str = "fio --name=v --ioengine=nbd --minimal";

/// The direction, the KiB of a request, and the requests in flight.
const LOADS: [(&str, u32, u32); 6] =
    [("write", 4, 1), ("write", 4, 128), ("read", 4, 1), ("read", 4, 128), ("write", 1024, 8), ("read", 1024, 8)];

/// Each figure is the median of so many rounds, in which the contenders take turns.
const ROUNDS: usize = 5;

/// An NBD server at [`URI`] in the bed's directory.
struct Contender {
    name: String,
    server: Process,
    bed: Bed,
}

impl Contender {
    async fn ucblk(name: String, bed: Bed, size: &str) -> Self {
        let bed = bed.with_volume(size).await;
        Self { name, server: bed.export().await, bed }
    }

    async fn qemu(cache: &str, size: &str) -> Self {
        let bed = Bed::new("tcp", "");
        let line =
            format!("truncate -s {size} image; exec qemu-nbd -t -f raw -x v -k $PWD/v.sock --cache={cache} image");
        let server = spawn(&mut shell(&bed.root, &line));
        eventually("qemu-nbd listens", async || bed.root.join("v.sock").exists().then_some(())).await;
        Self { name: format!("`qemu-nbd --cache={cache}`, one file"), server, bed }
    }

    /// The CPU time of the NBD server and its nodes so far, in microseconds.
    fn cpu_time(&self) -> f64 {
        let ticks = |process: &Process| {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id())).unwrap();
            // These are `utime` and `stime` of proc_pid_stat(5).
            stat.rsplit_once(") ")
                .unwrap()
                .1
                .split(' ')
                .skip(11)
                .take(2)
                .map(|ticks| ticks.parse::<f64>().unwrap())
                .sum::<f64>()
        };
        self.bed.nodes.values().chain([&self.server]).map(ticks).sum::<f64>() * 10_000.0
    }

    /// Returns the requests per second of one of the [`LOADS`], and the CPU time of each.
    async fn measure(&self, (direction, kibibytes, depth): (&str, u32, u32)) -> [f64; 2] {
        let before = self.cpu_time();
        let load = format!("--rw=rand{direction} --bs={kibibytes}k --iodepth={depth} --time_based --runtime=1");
        let out = self.bed.sh(&format!("{FIO} --uri={URI} {load}; sync")).await;

        // fio's terse line has the total KiB, the bandwidth and the rate of each direction from here on.
        let first = if direction == "read" { 5 } else { 46 };
        let field = |at| out.lines().find_map(|line| line.split(';').nth(at)?.parse::<f64>().ok()).expect(&out);
        [field(first + 2), (self.cpu_time() - before) * f64::from(kibibytes) / field(first)]
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The sum of a field of `/proc/PID/task/*/status` over a node's threads, or its value for the process.
fn status(process: &Process, field: &str, of_threads: bool) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", process.id())).unwrap().flatten();
    let texts = tasks
        .take(if of_threads { usize::MAX } else { 1 })
        .filter_map(|task| std::fs::read_to_string(task.path().join("status")).ok());
    let value = |text: String| {
        text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse::<u64>().ok())
    };
    texts.filter_map(value).sum()
}

async fn terms(bed: &Bed) -> u64 {
    bed.cluster().survey().await.volumes().iter().map(|found| found.best().unwrap().term).sum()
}

async fn fio(server: &str) {
    const SIZE: &str = "128M";
    let contenders = match server {
        "qemu" => vec![Contender::qemu("writethrough", SIZE).await, Contender::qemu("writeback", SIZE).await],
        scheme => {
            let (name, _) = TRANSPORTS.into_iter().find(|(_, known)| *known == scheme).unwrap();
            vec![Contender::ucblk(format!("ucblk over {name}"), Bed::new(scheme, ""), SIZE).await]
        }
    };
    for Contender { bed, .. } in &contenders {
        bed.sh(&format!("{FIO} --uri={URI} --rw=write --bs=1M; sync")).await;
    }

    let names: Vec<_> = contenders.iter().map(|contender| contender.name.as_str()).collect();
    println!("| requests per second (us of CPU time) | {} |\n|---|{}", names.join(" | "), "---:|".repeat(names.len()));
    for load @ (direction, kibibytes, depth) in LOADS {
        let mut results = vec![Vec::new(); contenders.len()];
        for _ in 0..ROUNDS {
            for (contender, results) in contenders.iter().zip(&mut results) {
                results.push(contender.measure(load).await);
            }
        }

        let cells = results.iter().map(|rounds| {
            let [rate, cpu] = [0, 1].map(|at| median(rounds.iter().map(|round| round[at]).collect()));
            format!("{rate:.0} ({cpu:.0})")
        });
        println!("| {direction}s of {kibibytes} KiB, {depth} in flight | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
}

/// The data is 1,024 ranges of 1 MiB at equal distances, and lies in the page cache.
async fn convert() {
    const SIZE: &str = "100G";
    let contenders = [
        Contender::ucblk("ucblk over shared memory".to_owned(), Bed::new("auto", ""), SIZE).await,
        Contender::qemu("writeback", SIZE).await,
    ];
    let fill = format!("fio --name=v --ioengine=nbd --uri={URI} --rw=write:99M --bs=1M --io_size=1G --iodepth=8; sync");
    for Contender { bed, .. } in &contenders {
        bed.sh(&fill).await;
    }
    let mut times = [const { Vec::new() }; 2];
    for _ in 0..ROUNDS {
        for (Contender { bed, .. }, times) in contenders.iter().zip(&mut times) {
            let began = Instant::now();
            bed.sh(&format!("qemu-img convert -f raw -O raw {URI} copy")).await;
            times.push(began.elapsed().as_secs_f64());
            let copied = std::fs::metadata(bed.root.join("copy")).unwrap().blocks() * 512;
            assert_eq!(copied >> 30, 1, "the copy has {copied} bytes of data");
            bed.sh("rm copy; sync").await;
        }
    }
    for (Contender { name, .. }, times) in contenders.iter().zip(times) {
        println!("{name}: `qemu-img convert` takes {:.2} s for 100 GiB with 1 GiB of data", median(times));
    }
}

async fn cost() {
    for (name, scheme) in TRANSPORTS {
        let bed = Bed::new(scheme, "").with_volume("64M").await;
        let (disk, cluster) = (&bed.open().await, bed.cluster());
        let counts = async || {
            let calls: u64 = cluster.survey().await.nodes().iter().map(|(_, node)| node.peer_calls).sum();
            [calls, bed.nodes.values().map(|node| status(node, "voluntary_ctxt_switches:", true)).sum()]
        };
        write(disk, 0, 1).await.unwrap();
        for (depth, writes) in [(1, 3000), (128, 40_000)] {
            let before = counts().await;
            stream::iter(0..writes)
                .for_each_concurrent(depth, |n| async move { write(disk, n * 7919 % 16384, n).await.unwrap() })
                .await;
            let after = counts().await;
            let [calls, sleeps] = [0, 1].map(|at| (after[at] - before[at]) as f64 / writes as f64);
            println!(
                "{name}, {depth} under way: {calls:.2} calls between nodes and {sleeps:.2} sleeps of all nodes for a write"
            );
        }
    }
}

async fn pause() {
    for (name, scheme) in TRANSPORTS {
        let mut bed = Bed::new(scheme, "").with_volume("1M").await;
        let (disk, mut pauses) = (bed.open().await, Vec::new());
        for _ in 0..20 {
            let leader = bed.leader().await;
            write(&disk, 0, 1).await.unwrap();
            let died = Instant::now();
            bed.kill(leader);
            write(&disk, 0, 2).await.unwrap();
            pauses.push(died.elapsed().as_millis());
            bed.start(&[leader]).await;
            sleep(500).await;
        }
        pauses.sort_unstable();
        println!(
            "{name}: 20 pauses after SIGKILL, from {} to {} ms, with the median {}",
            pauses[0], pauses[19], pauses[10]
        );
    }
}

async fn transfer() {
    let mut bed = Bed::new("auto", "").with_volume("100G").await;
    let (disk, written) = (&bed.open().await, Cell::new(0_u64));
    let put = |n: u64| async move { disk.write(n * (50 << 20), filled(n + 1, 1 << 20)).await.unwrap() };
    stream::iter(0..2048).for_each_concurrent(8, put).await;
    bed.start(&[3]).await;
    let (term, began, old) = (terms(&bed).await, Instant::now(), bed.others(bed.leader().await)[0]);
    let writer = async |_| loop {
        disk.write(fastrand::u64(..2048) * (50 << 20), filled(7, 64 << 10)).await.unwrap();
        written.set(written.get() + (64 << 10));
    };
    let line = format!("replace {} {}", bed.address(old), bed.address(3));
    tokio::select! { _ = join_all((0..4).map(writer)) => {}, _ = bed.run(&line) => {} }
    let (took, new) = (began.elapsed(), bed.replica(3).await);
    let memory = bed.nodes.values().map(|node| status(node, "VmHWM:", false) >> 10).max().unwrap();
    println!(
        "a new replica with {} MiB took {took:.1?} while {} MiB were written: {} transfers, {} elections, at most {memory} MiB in a node",
        new.image_bytes >> 20,
        written.get() >> 20,
        new.transfers,
        terms(&bed).await - term
    );
    print!("{}", bed.run("verify v").await);
}

async fn groups() {
    let mut bed = Bed::new("auto", "");
    bed.start_all().await;
    bed.create_many(100).await;
    let (cluster, term, began, writes) = (bed.cluster(), terms(&bed).await, Instant::now(), Cell::new(0));
    let (survey, mut disks) = (cluster.survey().await, Vec::new());
    for found in survey.volumes() {
        disks.push(OpenVolume::open(&cluster, &found, false).await.unwrap());
    }
    let writer = async |disk| {
        while began.elapsed() < Duration::from_secs(20) {
            write(disk, 0, 1).await.unwrap();
            writes.set(writes.get() + 1);
            sleep(fastrand::u64(..200)).await;
        }
    };
    join_all(disks.iter().map(writer)).await;
    println!("100 volumes took {} writes in 20 s, with {} elections", writes.get(), terms(&bed).await - term);
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let named: Vec<_> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    let names = |name: &String, part: &str| part == name || part.split('-').next() == Some(name);
    for name in &named {
        assert!(PARTS.iter().any(|part| names(name, part)), "there is no part {name}");
    }
    for part in PARTS.into_iter().filter(|part| named.is_empty() || named.iter().any(|name| names(name, part))) {
        match part {
            "convert" => convert().await,
            "cost" => cost().await,
            "pause" => pause().await,
            "transfer" => transfer().await,
            "groups" => groups().await,
            _ => fio(part.trim_start_matches("fio-")).await,
        }
    }
}
