//! Volumes that nobody writes to.

use ucblk::proto::{NodeInfo, Role};

use crate::bed::{Bed, eventually, read, sleep, write};
use crate::commands::PATIENT;

async fn describe(bed: &Bed, node: usize) -> NodeInfo {
    bed.cluster().describe(&bed.address(node)).await.unwrap()
}

async fn all_rest(bed: &Bed) {
    for node in bed.members {
        let rests = async || describe(bed, node).await.replicas.iter().all(|info| info.is_resting).then_some(());
        eventually("the replicas rest", rests).await;
    }
}

pub async fn a_resting_volume_sends_no_heartbeats_and_wakes_without_an_election() {
    let bed = Bed::new("tcp", "--election-timeout 1500").with_volume("1M").await;
    let disk = bed.open().await;
    write(&disk, 0, 1).await.unwrap();
    all_rest(&bed).await;
    let leader = bed.leader().await;
    let follower = bed.others(leader)[0];
    // The lease and the election timeouts run out meanwhile.
    sleep(1000).await;
    let before = describe(&bed, follower).await;
    sleep(6000).await;
    assert_eq!(describe(&bed, follower).await.peer_calls, before.peer_calls);
    bed.run("status").await;
    assert_eq!(read(&disk, 0).await.unwrap(), 1);
    assert!(bed.replica(leader).await.is_resting, "a read needs no timers");
    write(&disk, 0, 2).await.unwrap();
    for node in bed.members {
        eventually("it wakes", async || (!bed.replica(node).await.is_resting).then_some(())).await;
    }
    bed.becomes_well().await;
    assert_eq!(bed.replica(leader).await.term, before.replicas[0].term);
}

/// No client asks the followers.
pub async fn resting_followers_replace_a_leader(how: &str) {
    let mut bed = Bed::new("tcp", "--election-timeout 500").with_volume("1M").await;
    let disk = bed.open().await;
    all_rest(&bed).await;
    let leader = bed.leader().await;
    match how {
        "killed" => bed.kill(leader),
        _ => bed.nodes[&leader].signal(rustix::process::Signal::STOP),
    }
    bed.leader_among(&bed.others(leader)).await;
    write(&disk, 0, 1).await.unwrap();
    if let Some(stopped) = bed.nodes.get(&leader) {
        stopped.signal(rustix::process::Signal::CONT);
        all_rest(&bed).await;
    }
}

/// Processor time and memory, unlike elapsed time, can be measured on a busy machine. A volume that rests has no timers, so the
/// election timeout only keeps the nodes from falling behind while the volumes are made.
pub async fn two_hundred_volumes_cost_little() {
    const VOLUMES: usize = 200;
    let mut bed = Bed::new("auto", PATIENT);
    bed.start_all().await;
    let process = format!("/proc/{}", bed.nodes[&0].id());
    let field = |file: &str, at: usize| -> u64 {
        std::fs::read_to_string(format!("{process}/{file}")).unwrap().split(' ').nth(at).unwrap().parse().unwrap()
    };
    // A hundredth of a second each, in user mode and in the kernel.
    let ticks = || field("stat", 13) + field("stat", 14);
    let memory = || {
        let status = std::fs::read_to_string(format!("{process}/status")).unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse().ok());
        kib.map(|kib: u64| kib << 10).unwrap()
    };
    let empty = memory();
    bed.create_many(VOLUMES).await;
    all_rest(&bed).await;
    let before = ticks();
    sleep(20_000).await;
    let (percent, each) = ((ticks() - before) as f64 / 20.0, (memory() - empty) / VOLUMES as u64);
    println!("an idle node takes {percent} % of a core, and {} KiB for each volume", each >> 10);
    assert!(each <= 2 << 20 && percent <= 5.0);
    assert!(describe(&bed, 0).await.replicas.iter().any(|info| info.role() == Role::Leader));
}
