//! `verify`: compares the replicas of a volume while it is in use. It names up to 16 damaged blocks in each range.
//!
//! A replica that got its image by a transfer may have copied a difference that no hash shows. So `verify` advises against a replica
//! only if the other two agree and neither is such a copy. `replace` compares in the same way first, unless it has `--from`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;

use super::text::{say, size};
use crate::cluster::{Cluster, Found};
use crate::machine::MAX_CHECKSUM;
use crate::proto::change::Kind;
use crate::proto::{Change, Checksum, ChecksumReply, ChecksumRequest, Proposal};

/// A replica that is further behind than this is left out.
const CATCH_UP: Duration = Duration::from_secs(20);

/// A range with a damaged block is compared again this often, with a pause in which its replica can repair it.
const REPEATS: u32 = 10;
const REPAIR_TIME: Duration = Duration::from_millis(700);

/// What a comparison has found. Replicas are named by their ids.
#[derive(Default)]
pub(super) struct Comparison {
    /// The replicas that were compared to the end.
    pub(super) compared: Vec<u64>,
    skipped: usize,
    /// The replicas with damaged blocks that were not repaired.
    pub(super) damaged: BTreeSet<u64>,
    /// The pairs of replicas that differ somewhere, in both orders.
    pub(super) differing: BTreeSet<(u64, u64)>,
}

/// Fails if the replicas differ, or if one could not be compared.
pub async fn verify(cluster: &Cluster, name: &str) -> Result<()> {
    let survey = cluster.survey().await.answered()?;
    let found = survey.find(name)?;
    let Comparison { compared, skipped, damaged, differing } = compare(cluster, &found, say).await?;

    let agrees = |id: u64| compared.iter().any(|other| *other != id && !differing.contains(&(id, *other)));
    let is_witness = |id: &u64| !agrees(*id) || found.replica(*id).is_none_or(|(_, info)| !info.is_copy);
    let advice = if compared.iter().any(|id| agrees(*id)) && compared.iter().all(is_witness) {
        "on the node whose checksums stand alone, move the replica's folder away, and then use `replace`"
    } else {
        "no two agree that were written independently, so look at the data in these ranges before you remove a replica"
    };
    ensure!(damaged.is_empty(), "{name} has damaged blocks; if no replica has a good copy, write them again");
    ensure!(differing.is_empty(), "the replicas of {name} differ; {advice}");
    ensure!(skipped == 0, "no difference was found, but not all replicas of {name} could be compared");
    say(format!("all {} replicas of {name} have the same {}", compared.len(), size(found.volume.size)));
    Ok(())
}

/// Compares the voters that answer, and gives `report` a line for each finding. It fails if fewer than two remain.
pub(super) async fn compare(cluster: &Cluster, found: &Found<'_>, report: impl Fn(String)) -> Result<Comparison> {
    let leader = cluster.leader(found)?;
    let members = found.members();
    let volume = found.volume.id;
    let (mut replicas, mut skipped) = (Vec::new(), 0);
    let mut skip = |address: &str, why: &str| {
        report(format!("{address} is left out of the comparison: {why}"));
        skipped += 1;
    };
    for member in members.members.iter().filter(|member| members.is_voter(member.replica)) {
        match found.replica(member.replica) {
            Some((address, info)) if info.failure.is_empty() => replicas.push((address, cluster.node(address)?, info)),
            Some((address, info)) => skip(address, &info.failure),
            None => skip(&member.address, "it does not answer, or has lost its replica"),
        }
    }
    let mut differing = BTreeSet::new();
    let mut offset = 0;
    let mut repeats = 0;
    let mut damaged = BTreeSet::new();
    let mut named = BTreeSet::new(); // The nodes whose damage in the current range has been reported.
    while offset < found.volume.size {
        ensure!(replicas.len() > 1, "fewer than two replicas of {} can be compared", found.volume.name);
        let len = MAX_CHECKSUM.min(found.volume.size - offset);
        let change = Some(Change { kind: Some(Kind::Checksum(Checksum { offset, len })) });
        let index = leader.submit(Proposal { volume, change }).await.context("cannot verify")?.index;
        let ask = replicas.iter().map(|(_, node, info)| {
            node.get_checksum(ChecksumRequest { volume, index, generation: info.generation })
                .timeout(CATCH_UP)
                .into_future()
        });
        let (mut answers, mut sums) = (join_all(ask).await.into_iter(), Vec::new());
        replicas.retain(|(address, _, info)| match answers.next().expect("each replica was asked") {
            Ok(sum) => {
                sums.push(((*address, info.replica), sum.into_message()));
                true
            }
            Err(status) => {
                skip(address, &status.to_string());
                false
            }
        });
        for ((address, _), sum) in sums.iter().filter(|(_, sum)| sum.is_damaged) {
            if named.insert(*address) || repeats == REPEATS {
                let what = if repeats < REPEATS { "repairs" } else { "cannot repair" };
                report(format!("{address} {what} {}", damage(sum, offset, len)));
            }
        }
        if sums.iter().any(|(_, sum)| sum.is_damaged) {
            if repeats < REPEATS {
                repeats += 1;
                tokio::time::sleep(REPAIR_TIME).await;
                continue;
            }
            damaged.extend(sums.iter().filter(|(_, sum)| sum.is_damaged).map(|((_, replica), _)| *replica));
        }
        repeats = 0;
        named.clear();
        let pairs = differing_pairs(&sums);
        if !pairs.is_empty() {
            differing.extend(pairs);
            report(format!("bytes {offset} to {} differ: {}", offset + len - 1, show(&sums)));
        }
        offset = sums.iter().map(|(_, sum)| sum.next_data).min().unwrap_or(0).max(offset + len);
    }
    let compared = replicas.iter().map(|(.., info)| info.replica).collect();
    Ok(Comparison { compared, skipped, damaged, differing })
}

fn damage(sum: &ChecksumReply, offset: u64, len: u64) -> String {
    let range = format!("a damaged block in bytes {offset} to {}", offset + len - 1);
    let offsets: Vec<_> = sum.damaged_blocks.iter().map(u64::to_string).collect();
    format!("{range}: 4 KiB at byte {}", offsets.join(", "))
}

fn show(sums: &[((&str, u64), ChecksumReply)]) -> String {
    sums.iter().map(|((address, _), sum)| format!("{:016x} at {address}", sum.hash)).collect::<Vec<_>>().join(", ")
}

/// The pairs of replicas whose checksums differ, each in both orders.
fn differing_pairs(sums: &[((&str, u64), ChecksumReply)]) -> Vec<(u64, u64)> {
    let mut pairs = Vec::new();
    for ((_, replica), sum) in sums {
        let others = sums.iter().filter(|(_, other)| other.hash != sum.hash);
        pairs.extend(others.map(|((_, other), _)| (*replica, *other)));
    }
    pairs
}
