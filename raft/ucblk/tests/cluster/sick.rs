//! Outages, sick nodes and full disks make a client wait, and end no volume.

use std::io::ErrorKind;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use ucblk::access::{Access, Adjust};
use ucblk::cluster::{Cluster, PATIENCE};
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::Role;
use ucrpc::raw::client::RawCall;
use ucrpc::{ClientInterceptor, Status};

use crate::bed::{Bed, eventually, filled, output, read, shell, write};
use crate::commands::PATIENT;
use crate::files::Mount;

/// Runs `work` as the export would, and fails if it hangs.
async fn watched<T>(disk: &OpenVolume, cluster: &Cluster, work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = tokio::time::timeout(Duration::from_secs(150), work) => result.expect("it hangs"),
        () = disk.watch(cluster) => unreachable!(),
    }
}

pub async fn requests_outlast_a_long_outage() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    let (disk, cluster) = (bed.open().await, bed.cluster());
    write(&disk, 1, 7).await.unwrap();
    [0, 1].into_iter().for_each(|node| bed.kill(node));
    let outage = async {
        let longer_than_a_call = tokio::time::sleep(PATIENCE + Duration::from_secs(2));
        assert!(!bed.status_says("the export of v has been waiting").await);
        longer_than_a_call.await;
        bed.start(&[0, 1]).await;
    };
    let work = async { tokio::join!(write(&disk, 0, 1), read(&disk, 1), outage) };
    let (written, found, ()) = watched(&disk, &cluster, work).await;
    written.unwrap();
    assert_eq!((found.unwrap(), read(&disk, 0).await.unwrap()), (7, 1));
}

pub async fn deletion_ends_the_wait() {
    let bed = Bed::new("tcp", "").with_volume("1M").await;
    let disk = bed.open().await;
    bed.run("delete v --force").await;
    let error = watched(&disk, &bed.cluster(), write(&disk, 0, 1)).await.unwrap_err();
    assert!(error.to_string().contains("has been deleted") && disk.check().is_err(), "{error}");
}

pub async fn a_follower_leads_for_an_owner_that_cannot_reach_the_leader() {
    static UNREACHABLE: OnceLock<String> = OnceLock::new();
    struct Link(String);
    impl ClientInterceptor for Link {
        fn request(&self, _: &mut RawCall) -> Result<(), Status> {
            if UNREACHABLE.get() == Some(&self.0) {
                Err(Status::unavailable("the test has cut this link"))
            } else {
                Ok(())
            }
        }
    }
    let bed = Bed::new("tcp", PATIENT).with_volume("1M").await;
    let access =
        Access { adjust: Some(|to, channel| channel.interceptor(Link(to.to_owned()))), ..crate::bed::access() };
    let cluster = Cluster::new(bed.cluster().addresses, access);
    let disk = OpenVolume::open(&cluster, &cluster.survey().await.find("v").unwrap(), false).await.unwrap();
    let leader = bed.leader().await;
    UNREACHABLE.set(bed.address(leader)).unwrap();
    watched(&disk, &cluster, write(&disk, 0, 1)).await.unwrap();
    assert_ne!(bed.leader().await, leader);
}

pub async fn a_waiting_owner_repeats_neither_connections_nor_data() {
    /// Each new channel and each call, with its address.
    static SEEN: Mutex<Vec<String>> = Mutex::new(Vec::new());
    struct Link(String);
    impl ClientInterceptor for Link {
        fn request(&self, call: &mut RawCall) -> Result<(), Status> {
            SEEN.lock().unwrap().push(format!("{} {}", call.method.method, self.0));
            Ok(())
        }
    }
    let adjust: Adjust = |to, channel| {
        SEEN.lock().unwrap().push(format!("channel {to}"));
        channel.interceptor(Link(to.to_owned()))
    };
    let seen = |text: &str| SEEN.lock().unwrap().iter().filter(|line| line.contains(text)).count();

    // Within this timeout, the leader stays.
    let mut bed = Bed::new("auto", "--election-timeout 60000").with_volume("1M").await;
    let cluster = Cluster::new(bed.cluster().addresses, Access { adjust: Some(adjust), ..crate::bed::access() });
    let disk = OpenVolume::open(&cluster, &cluster.survey().await.find("v").unwrap(), false).await.unwrap();
    let followers = bed.others(bed.leader().await);
    followers.iter().for_each(|node| bed.kill(*node));

    let proposals = seen("Propose ");
    let outage = async {
        eventually("two surveys have ended", async || (seen("ReportWait ") >= 2).then_some(())).await;
        assert_eq!(seen("Propose "), proposals + 1);
        bed.start(&followers).await;
    };
    tokio::join!(watched(&disk, &cluster, write(&disk, 0, 1)), outage).0.unwrap();
    assert_eq!(["channel auto:", "channel tcp:", "Describe auto:"].map(seen), [3, 3, 0]);
}

pub async fn a_read_error_stops_the_replica_and_reaches_no_client() {
    let bed = Bed::new("tcp", PATIENT).with_volume("1M").await;
    let disk = bed.open().await;
    write(&disk, 100, 7).await.unwrap();
    let shorten = async |node| bed.sh(&format!("truncate -s 4096 {}", bed.image(node).display())).await;
    let first = bed.leader().await;
    shorten(first).await;
    assert_eq!(read(&disk, 100).await.unwrap(), 7);
    bed.refuses("status", "a read has failed").await;
    eventually("the log says why", async || bed.log(first).contains("a read has failed").then_some(())).await;

    // The last two are needed for a quorum, so the second error ends only its own read.
    shorten(bed.leader().await).await;
    assert!(read(&disk, 100).await.is_err());
    assert_eq!(read(&disk, 0).await.unwrap(), 0);
}

pub async fn status_notices_followers_that_cannot_reach_each_other() {
    let mut bed = Bed::new("tcp", PATIENT);
    bed.can_cut = true;
    let bed = bed.with_volume("1M").await;
    bed.becomes_well().await;
    let followers = bed.others(bed.leader().await);
    bed.cut(&followers);
    assert!(
        !bed.status_says(&format!("{} cannot reach {}", bed.address(followers[0]), bed.address(followers[1]))).await
    );
    bed.cut(&[]);
    bed.becomes_well().await;
}

/// Gives each node a file system of its own. `mount` is a line of shell for the folder `$d`.
pub async fn on_own_disks(bed: &Bed, mount: &str) -> [Mount; 3] {
    let mounts = [0, 1, 2].map(|node| Mount(bed.dir(node)));
    bed.sh(&format!("PATH=$PATH:/usr/sbin; for d in node0 node1 node2; do mkdir $d; {mount}; done")).await;
    mounts
}

/// Thaws a node's own file system when it is dropped. A process that waits for a frozen one cannot be killed.
pub struct Frozen(std::path::PathBuf);

impl Frozen {
    pub async fn new(bed: &Bed, node: usize) -> Self {
        let frozen = Self(bed.dir(node));
        bed.sh(&format!("PATH=$PATH:/usr/sbin fsfreeze -f node{node}")).await;
        frozen
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = shell(&self.0, "PATH=$PATH:/usr/sbin fsfreeze -u .").status();
    }
}

/// Needs root and loop devices.
pub async fn a_leader_whose_disk_hangs_hands_over() {
    let mut bed = Bed::new("tcp", "--election-timeout 300");
    let _mounts = on_own_disks(&bed, "truncate -s 32M $d.fs; mkfs.ext4 -q $d.fs; mount -o loop $d.fs $d").await;
    bed.start_all().await;
    bed.run("create v 1M").await;
    let (disk, leader) = (bed.open().await, bed.leader().await);
    let frozen = Frozen::new(&bed, leader).await;
    watched(&disk, &bed.cluster(), write(&disk, 0, 1)).await.unwrap();
    assert_eq!(read(&disk, 0).await.unwrap(), 1);
    assert!(!bed.status_says("its disk has stalled").await);
    drop(frozen);
    bed.becomes_well().await;
    bed.assert_equal_images().await;
}

/// Needs root.
pub async fn full_disks_refuse_only_new_data() {
    let mut bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 4M");
    let _mounts = on_own_disks(&bed, "mount -t tmpfs -o size=64M tmpfs $d").await;
    bed.start_all().await;
    bed.run("create v 1G").await;
    let disk = bed.open().await;
    // The most demanding honest client has more under way than the disks can take.
    let fill = join_all((0..80).map(|at| disk.write(at << 20, filled(at + 1, 1 << 20))));
    let results = watched(&disk, &bed.cluster(), fill).await;
    let refused: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert!((1..60).contains(&refused.len()), "{refused:?}");
    assert!(refused.iter().all(|error| error.kind() == ErrorKind::StorageFull), "{refused:?}");
    for (at, _) in (0..).zip(&results).filter(|(_, result)| result.is_ok()) {
        assert_eq!(read(&disk, at << 8).await.unwrap(), at + 1);
    }

    // Overwrites go on, also when their log is larger than the part of the reserve that it may take.
    let mut next = 100;
    while disk.write(next << 20, filled(1, 1 << 18)).await.is_ok() {
        next += 1;
    }
    let allocated = results.iter().position(Result::is_ok).unwrap() as u64;
    for value in 0..12 {
        disk.write(allocated << 20, filled(value, 1 << 18)).await.unwrap();
    }

    // They also do while a node is down, for which the log would otherwise be kept.
    let [first, second] = bed.others(bed.leader().await)[..] else { unreachable!() };
    let absent = if bed.replica(first).await.role() == Role::Failed { first } else { second };
    bed.kill(absent);
    for value in 0..24 {
        watched(&disk, &bed.cluster(), disk.write(allocated << 20, filled(value, 1 << 18))).await.unwrap();
    }
    bed.start(&[absent]).await;

    disk.zero(0, 1 << 30).await.unwrap();
    eventually("there is room again", async || write(&disk, 0, 1).await.ok()).await;
    bed.becomes_well().await;
    for node in bed.members {
        assert_ne!(bed.replica(node).await.role(), Role::Failed);
    }
}

/// Needs QEMU's tools. The client has the options that the manual gives a virtual machine.
pub async fn an_export_that_stops_during_an_outage_fails_no_request() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    let export = bed.export().await;
    [0, 1].into_iter().for_each(|node| bed.kill(node));
    let disk = "driver=raw,file.driver=nbd,file.server.type=unix,file.server.path=v.sock,file.reconnect-delay=120";
    let line = format!("qemu-io --image-opts {disk} -c 'write -P 7 0 4k' -c 'read -P 7 0 4k'");
    let client = tokio::spawn(output(shell(&bed.root, &line)));
    bed.status_says("the export of v has been waiting").await;
    assert!(!export.terminate().await, "it cannot have closed the volume");
    bed.start(&[0, 1]).await;
    let _export = bed.export().await;
    let (is_ok, text) = client.await.unwrap();
    assert!(is_ok && !text.contains("failed"), "{text}");
}
