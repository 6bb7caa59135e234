//! What a node syncs, and when. strace watches its system calls, and makes them slow or fail, so these cases need it and root.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use testkit::process::Process;
use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{Bed, eventually, filled, spawn, write};
use crate::commands::PATIENT;

pub async fn strace(bed: &Bed, node: usize, options: &str) -> Process {
    let (said, pid) = (bed.root.join(format!("strace{node}")), bed.nodes[&node].id().to_string());
    let mut command = Command::new("strace");
    command.args(["-f", "-y", "-p", &pid]).args(options.split(' ')).stderr(File::create(&said).unwrap());
    let strace = spawn(&mut command);
    eventually("strace has attached", async || {
        std::fs::read_to_string(&said).unwrap().contains("attached").then_some(())
    })
    .await;
    strace
}

pub async fn no_write_is_answered_without_a_sync() {
    let bed = Bed::new("tcp", PATIENT).with_volume("1M").await;
    let (disk, followers) = (bed.open().await, bed.others(bed.leader().await));
    let failing = "-e trace=fdatasync -e inject=fdatasync:error=EIO";
    let _first = strace(&bed, followers[0], failing).await;
    write(&disk, 0, 1).await.expect("two logs are enough");
    eventually("the replica stops", async || (bed.replica(followers[0]).await.role() == Role::Failed).then_some(()))
        .await;
    bed.refuses("status", "Input/output error").await;
    let _second = strace(&bed, followers[1], failing).await;
    let answer = tokio::time::timeout(Duration::from_secs(2), write(&disk, 1, 2)).await;
    assert!(answer.is_err(), "a write was answered with one synced log: {answer:?}");
}

pub async fn a_checkpoint_syncs_before_it_renames() {
    let bed = Bed::new("tcp", &format!("{PATIENT} --checkpoint 1M")).with_volume("1M").await;
    let (disk, _strace) =
        (bed.open().await, strace(&bed, 0, "-e trace=fsync,/rename,/unlink -e status=successful").await);
    let calls = eventually("the log is purged", async || {
        disk.write(0, filled(1, 1 << 18)).await.unwrap();
        Some(std::fs::read_to_string(bed.root.join("strace0")).unwrap()).filter(|calls| calls.contains(".wal"))
    })
    .await;
    let folder = format!("{}>", bed.folder(0).display());
    let kinds =
        [("data.0>", "image"), ("state.new>", "state"), ("rename", "rename"), (&folder, "folder"), (".wal", "purge")];
    let kind = |line: &str| kinds.iter().find(|(text, _)| line.contains(text)).map(|(_, kind)| *kind);
    let steps: Vec<_> = calls.lines().filter_map(kind).take_while(|kind| *kind != "purge").collect();
    assert!(steps.starts_with(&["image", "state", "rename", "folder"].repeat(2)), "{calls}");
}

/// Each sync and each write of the image takes longer than a follower waits for a heartbeat.
pub async fn a_slow_disk_causes_no_election() {
    let bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M").with_volume("1M").await;
    let (disk, leader) = (bed.open().await, bed.leader().await);
    let term = bed.replica(leader).await.term;
    let slow = "fsync,fdatasync,pwrite64";
    // With all files, the delays of one batch would add up to a stall, at which a leader hands over.
    let files = ["data.0", "log", "log/r-00_000_000_000_000_000_000.wal"];
    let files = files.map(|file| format!("-P {}", bed.folder(leader).join(file).display())).join(" ");
    let strace = strace(&bed, leader, &format!("{files} -e trace={slow} -e inject={slow}:delay_enter=4500ms")).await;
    // The first begins a new file of the log, and a checkpoint.
    disk.write(0, filled(1, 1 << 20)).await.unwrap();
    write(&disk, 0, 2).await.unwrap();
    assert!(std::fs::read_to_string(bed.root.join(format!("strace{leader}"))).unwrap().contains("DELAYED"));
    strace.terminate().await;
    for node in bed.members {
        assert_eq!(bed.replica(node).await.term, term);
    }
}

pub async fn status_notices_a_dead_disk_below_a_quiet_volume() {
    let bed = Bed::new("tcp", PATIENT).with_volume("1M").await;
    bed.becomes_well().await;
    let _strace = strace(&bed, 0, "-e trace=fdatasync -e inject=fdatasync:error=EIO").await;
    assert!(!bed.status_says(&format!("the disk of {} fails", bed.address(0))).await);
}

/// Each sync takes longer than the default election timeout.
pub async fn slow_disks_elect_a_leader() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    let disk = bed.open().await;
    let leader = bed.leader().await;
    let mut straces = Vec::new();
    for node in bed.others(leader) {
        straces.push(strace(&bed, node, "-e trace=fdatasync -e inject=fdatasync:delay_enter=160ms").await);
    }

    bed.kill(leader);
    let mut survivors = bed.others(leader).into_iter().cycle();
    eventually("there is a leader", async || {
        crate::bed::sleep(250).await;
        (bed.replica(survivors.next()?).await.role() == Role::Leader).then_some(())
    })
    .await;

    // strace slows all system calls down, so on a busy machine no heartbeat would be answered in time.
    for strace in straces {
        strace.terminate().await;
    }
    write(&disk, 0, 1).await.unwrap();
}
