//! Logs whose end is torn. The torn write was even answered, which a replica cannot rule out.

use std::os::unix::fs::FileExt;

use ucblk::proto::Role;

use crate::bed::{Bed, eventually, read, sleep, write};

/// Zeroes the end of a stopped node's log, and takes its mark back to the start of the newest file.
pub fn tear(bed: &Bed, node: usize) {
    let newest = bed.log_files(node).into_iter().rfind(|path| path.metadata().unwrap().len() > 0).unwrap();
    let mut content = std::fs::read(&newest).unwrap();
    let kept = content.len().saturating_sub(2000).max(20).min(content.len());
    content[kept..].fill(0);
    std::fs::write(&newest, content).unwrap();

    let name = newest.file_name().unwrap().to_str().unwrap();
    let start = raft_log::chunked_wal::Config::parse_chunk_file_name(name).unwrap().max(1).to_le_bytes();
    let mark = std::fs::File::options().write(true).open(bed.folder(node).join("log.end")).unwrap();
    mark.write_all_at(&[&start[..], &crc32c::crc32c(&start).to_le_bytes()].concat(), 0).unwrap();
}

async fn with_one_write(mut bed: Bed) -> (Bed, ucblk::disk::OpenVolume) {
    bed = bed.with_volume("64K").await;
    let disk = bed.open().await;
    write(&disk, 0, 1).await.unwrap();
    bed.becomes_well().await;
    (bed, disk)
}

pub async fn any_number_of_torn_replicas_recover() {
    let (mut bed, disk) = with_one_write(Bed::new("tcp", "--election-timeout 300")).await;
    for count in 1..=3 {
        write(&disk, count as u64, 2).await.unwrap();
        bed.becomes_well().await;

        // The leader comes last, so it first remembers more of its followers than they do.
        let leader = bed.leader().await;
        let nodes = &[bed.others(leader), vec![leader]].concat()[..count];
        for node in nodes {
            bed.kill(*node);
            tear(&bed, *node);
        }
        bed.start(nodes).await;
        bed.becomes_well().await;
    }

    for (block, value) in [(0, 1), (1, 2), (2, 2)] {
        assert_eq!(read(&disk, block).await.unwrap(), value);
    }
    bed.sh("! ls node?/volumes/*/log.torn").await;
    bed.assert_equal_images().await;
}

pub async fn a_torn_replica_elects_nobody_who_lacks_its_entries() {
    let (mut bed, disk) = with_one_write(Bed::new("tcp", "--election-timeout 300")).await;
    let [torn, absent, whole] = bed.members;
    bed.kill(absent);
    write(&disk, 0, 2).await.unwrap();
    bed.nodes.clear();
    tear(&bed, torn);

    let stays_without_a_leader = async |bed: &Bed| {
        sleep(2500).await;
        for node in [torn, absent] {
            assert_ne!(bed.replica(node).await.role(), Role::Leader);
        }
    };
    bed.start(&[torn, absent]).await;
    stays_without_a_leader(&bed).await;
    bed.refuses("status", "its log was torn").await;

    // The third replica tells about its log, but does not stand for election.
    let term = bed.replica(torn).await.term;
    let options = std::mem::replace(&mut bed.options, vec!["--election-timeout=60000".to_owned()]);
    bed.start(&[whole]).await;
    eventually("it has heard all", async || (bed.replica(torn).await.term > term).then_some(())).await;
    bed.kill(whole);
    stays_without_a_leader(&bed).await;

    // That replica needs only the vote of the torn one.
    bed.kill(absent);
    bed.options = options;
    bed.start(&[whole]).await;
    bed.leader().await;
    assert_eq!(read(&disk, 0).await.unwrap(), 2);
}

pub async fn status_and_salvage_name_a_torn_log_that_is_the_most_recent() {
    let (mut bed, disk) = with_one_write(Bed::new("tcp", "--election-timeout 300")).await;
    let [torn, stale, _lost] = bed.members;
    bed.kill(stale);
    write(&disk, 0, 2).await.unwrap();
    write(&disk, 1, 3).await.unwrap();
    bed.nodes.clear();
    tear(&bed, torn);

    bed.start(&[torn, stale]).await;
    let recent = format!("log of v is on {} (", bed.address(torn));
    let report = bed.refuses("status", &recent).await;
    let end = report.split([';', '(']).find(|part| part.starts_with("term ")).unwrap();

    bed.kill(stale);
    let report = bed.refuses(&format!("salvage node{stale} v stale --accept mixed"), "--accept stale").await;
    assert!(report.contains(&format!("a more recent log is on {} ({end})", bed.address(torn))), "{report}");
    bed.run(&format!("salvage node{stale} v accepted --accept mixed,stale")).await;
    bed.sh("echo the token of another cluster >other.token").await;
    bed.refuses(&format!("salvage node{stale} v blind --accept mixed --token-file other.token"), "refuses this client")
        .await;

    bed.kill(torn);
    bed.refuses(&format!("salvage node{torn} v torn"), &format!("its log ends at {end}\n")).await;
    assert_eq!(["stale", "torn"].map(|name| std::fs::read(bed.root.join(name)).unwrap()[0]), [1, 2]);
}
