//! `status`.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Result, bail};

use super::recency;
use super::text::{say, size, table};
use crate::cluster::{Cluster, Found, Survey};
use crate::proto::{NodeInfo, ReplicaInfo, Role, Voters};

/// A replica keeps up if it has applied what its leader had applied this long before.
const LAG: Duration = Duration::from_millis(500);

/// The state of a volume, as the last line counts it.
#[derive(Clone, Copy, PartialEq)]
enum Health {
    NoQuorum,
    NoLeader,
    /// It has a quorum and a leader, but a replica is missing or has a note.
    Degraded,
    Well,
}

/// Prints all nodes and replicas. It succeeds only if all are running and up to date, so that any one node may stop.
pub async fn status(cluster: &Cluster) -> Result<()> {
    let earlier = applied(&cluster.survey().await.answered()?);
    tokio::time::sleep(LAG).await;
    if let Some(summary) = print(cluster, &cluster.survey().await.answered()?, &earlier) {
        bail!(summary);
    }
    Ok(())
}

/// Prints them twice a second.
pub async fn watch(cluster: &Cluster) -> Result<()> {
    let mut earlier = BTreeMap::new();
    loop {
        let (survey, mut out) = (cluster.survey().await, std::io::stdout());
        out.write_all(if out.is_terminal() { b"\x1b[H\x1b[2J" } else { b"\n" })?;
        if let Some(summary) = print(cluster, &survey, &earlier) {
            say(summary);
        }
        earlier = applied(&survey);
        tokio::time::sleep(LAG).await;
    }
}

/// The most entries that a replica of each volume has applied.
fn applied(survey: &Survey) -> BTreeMap<u64, u64> {
    let most = |found: &Found<'_>| found.replicas.iter().map(|(.., info)| info.applied).max().unwrap_or(0);
    survey.volumes().iter().map(|found| (found.volume.id, most(found))).collect()
}

fn connections(node: &NodeInfo) -> String {
    let mut counts = BTreeMap::new();
    node.connections.iter().for_each(|transport| *counts.entry(transport).or_insert(0) += 1);
    counts.iter().map(|(transport, count)| format!("{count} over {transport}")).collect::<Vec<_>>().join(", ")
}

/// Returns a summary unless all is well.
fn print(cluster: &Cluster, survey: &Survey, earlier: &BTreeMap<u64, u64>) -> Option<String> {
    let nodes = survey.0.iter().map(|(address, info)| match info {
        Ok(info) => [address.clone(), format!("{:016x}", info.node), info.cluster.clone(), connections(info)],
        Err(status) => [address.clone(), "-".to_owned(), "-".to_owned(), format!("does not answer: {status}")],
    });
    table(["NODE", "ID", "CLUSTER", "CONNECTIONS"], nodes.collect());
    let mut rows = Vec::new();
    let troubles: Vec<_> =
        survey.nodes().into_iter().flat_map(|(address, info)| troubles(survey, address, info)).collect();
    let mut volumes = Vec::new();
    for found in survey.volumes() {
        volumes.push(replicas(&found, earlier.get(&found.volume.id).copied().unwrap_or(0), &mut rows));
    }
    if !rows.is_empty() {
        say("");
        table(["VOLUME", "NODE", "ROLE", "TERM", "APPLIED", "IMAGE", "LOG", ""], rows);
    }
    let summary = summary(survey, &volumes, troubles.len());
    let mut remarks = troubles;
    remarks.extend(mixed_versions(survey));
    remarks.extend(failing_disks(survey));
    remarks.extend(survey.volumes().iter().filter_map(wait));
    for (found, health) in survey.volumes().iter().zip(&volumes) {
        if *health == Health::NoQuorum {
            remarks.extend(best_log(found));
        } else {
            remarks.extend(stopped_for_good(found).map(|address| rebuild(found, address)));
        }
    }
    remarks.extend(cluster.addresses.iter().filter(|address| is_unused(survey, address)).map(|address| {
        format!("{address} is a member of no volume that the other nodes know, so it may be taken out of --nodes")
    }));
    if !remarks.is_empty() {
        say("");
        remarks.iter().for_each(say);
    }
    summary
}

/// Counts what is wrong, beginning with the worst.
fn summary(survey: &Survey, volumes: &[Health], troubles: usize) -> Option<String> {
    let share = |count: usize, all: usize, what: &str| (count > 0).then(|| format!("{count} of {all} {what}"));
    let having = |health, what| share(volumes.iter().filter(|other| **other == health).count(), volumes.len(), what);
    let silent = survey.0.iter().filter(|(_, info)| info.is_err()).count();
    let counts = [
        having(Health::NoQuorum, "volumes without a quorum"),
        having(Health::NoLeader, "volumes without a leader that answers"),
        having(Health::Degraded, "volumes degraded but with a quorum"),
        share(silent, silent + survey.nodes().len(), "nodes not answering"),
        share(failing_disks(survey).len(), survey.nodes().len(), "disks failing"),
        (troubles > 0).then(|| format!("{troubles} of the links and disks cut or full")),
    ];
    let counts: Vec<_> = counts.into_iter().flatten().collect();
    (!counts.is_empty()).then(|| format!("a node or a volume needs attention: {}", counts.join(", ")))
}

/// Returns true if `address` does not answer, and the other nodes know of no member there.
fn is_unused(survey: &Survey, address: &str) -> bool {
    // A failed replica may not know its members.
    let is_elsewhere = |found: &Found<'_>| {
        let members = found.members().members;
        !members.is_empty() && members.iter().all(|member| member.address != address)
    };
    is_down(survey, address) && !survey.nodes().is_empty() && survey.volumes().iter().all(is_elsewhere)
}

fn is_down(survey: &Survey, address: &str) -> bool {
    survey.0.iter().any(|(other, info)| other == address && info.is_err())
}

/// Returns true if most voters work. During a change of voters, that must hold for both sets.
fn has_quorum(found: &Found<'_>) -> bool {
    let works = |voter: &&u64| {
        found.replica(**voter).is_some_and(|(_, info)| info.role() != Role::Failed && !info.is_stalled && !info.is_torn)
            && found.best().is_some_and(|best| !best.silent.contains(voter))
    };
    let has_majority = |set: &Voters| 2 * set.replicas.iter().filter(works).count() > set.replicas.len();
    let voters = found.members().voters;
    !voters.is_empty() && voters.iter().all(has_majority)
}

/// Why a node could not stand in for another.
fn troubles(survey: &Survey, address: &str, info: &NodeInfo) -> Vec<String> {
    let cuts = info
        .unreachable
        .iter()
        .filter(|peer| !is_down(survey, peer))
        .map(|peer| format!("{address} cannot reach {peer}"));
    let is_full = info.room == Some(0) && !info.replicas.is_empty();
    cuts.chain(is_full.then(|| format!("{address} has no room for new data"))).collect()
}

/// Names the nodes that the others refuse, because they have another version of the messages between nodes.
fn mixed_versions(survey: &Survey) -> Option<String> {
    let nodes = survey.nodes();
    let newest = nodes.iter().map(|(_, info)| info.raft_version).max()?;
    let older: Vec<_> =
        nodes.iter().filter(|(_, info)| info.raft_version < newest).map(|(address, _)| *address).collect();
    (!older.is_empty()).then(|| {
        format!(
            "the nodes run releases of ucblk that refuse each other; restart {} with the release of the others",
            older.join(" and ")
        )
    })
}

fn failing_disks(survey: &Survey) -> Vec<String> {
    let failing = survey.nodes().into_iter().filter(|(_, info)| !info.disk_failure.is_empty());
    failing.map(|(address, info)| format!("the disk of {address} fails: {}", info.disk_failure)).collect()
}

fn wait(found: &Found<'_>) -> Option<String> {
    let seconds =
        found.replicas.iter().map(|(.., info)| info.owner_wait_seconds).max().filter(|seconds| *seconds > 0)?;
    Some(format!("the export of {} has been waiting for {seconds} s", found.volume.name))
}

/// Where to salvage a volume without a quorum, unless two replicas only wait for their disks or for each other.
fn best_log(found: &Found<'_>) -> Vec<String> {
    let replicas = || found.replicas.iter().map(|(.., info)| info);
    let may_return =
        |info: &ReplicaInfo| info.awaits_disk || (!info.is_torn && ![Role::Failed, Role::Empty].contains(&info.role()));
    if replicas().filter(|info| may_return(info)).count() > 1 {
        return Vec::new();
    }

    let name = &found.volume.name;
    let told = replicas().filter(|info| info.last_entry.is_some()).count();
    let best = recency::most_recent(found).map(|(last, addresses)| {
        format!(
            "the most recent log of {name} is on {} ({}; logs compared: {told}); if the others are lost for good, salvage it there",
            addresses.join(" and "),
            recency::show(last)
        )
    });

    let stopped: Vec<_> = stopped_for_good(found).collect();
    let others = (!stopped.is_empty()).then(|| {
        format!(
            "{name} has stopped on {}, whose files may have the latest writes, so keep them; if no quorum returns, salvage it there \
             too, and create a new volume from the image whose log is the most recent",
            stopped.join(" and ")
        )
    });
    best.into_iter().chain(others).collect()
}

/// The addresses of the failed replicas that their nodes will not open again.
fn stopped_for_good<'a>(found: &Found<'a>) -> impl Iterator<Item = &'a str> {
    let stays = |info: &ReplicaInfo| info.role() == Role::Failed && !info.awaits_disk && !info.has_run_out_of_room();
    found.replicas.iter().filter(move |(.., info)| stays(info)).map(|(address, ..)| *address)
}

fn rebuild(found: &Found<'_>, address: &str) -> String {
    format!(
        "{} has stopped on {address}, and cannot afford to lose another replica; if its files there are damaged, stop that node, move \
         its folder volumes/{:016x} away, start it, and run `ucblk replace {address} {address}`",
        found.volume.name, found.volume.id
    )
}

fn failure(info: &ReplicaInfo) -> String {
    if info.has_run_out_of_room() {
        return format!("starts again when its disk has room: {}", info.failure);
    }
    if info.awaits_disk {
        return format!("starts again when its disk works: {}", info.failure);
    }
    info.failure.clone()
}

/// Each replica should have applied `goal` entries.
fn replicas(found: &Found<'_>, goal: u64, rows: &mut Vec<[String; 8]>) -> Health {
    let (name, members) = (&found.volume.name, found.members());
    let has_quorum = has_quorum(found);
    let mut is_well = true;
    let row = |address: &str, info: &ReplicaInfo, note: String| {
        // A replica that could not be opened knows neither its members nor these figures.
        let is_known = info.role() != Role::Failed || info.members.is_some();
        let figures = [info.term.to_string(), info.applied.to_string(), size(info.image_bytes), size(info.log_bytes)];
        let [term, applied, image, log] = figures.map(|figure| if is_known { figure } else { "-".to_owned() });
        [name.clone(), address.to_owned(), info.role().as_str_name().to_lowercase(), term, applied, image, log, note]
    };
    for (address, _, info) in &found.replicas {
        let is_member = members.members.iter().any(|member| member.replica == info.replica);
        let note = match info.receiving {
            _ if info.role() == Role::Failed => failure(info),
            _ if info.is_stalled => "its disk has stalled".to_owned(),
            Some(bytes) => format!("has received {} of the image", size(bytes)),
            None if !is_member => "is no member".to_owned(),
            None if info.is_torn => "its log was torn, so it needs all other voters to catch up".to_owned(),
            None if found.best().is_some_and(|best| best.silent.contains(&info.replica)) => {
                "does not answer its leader, whose log says why".to_owned()
            }
            None if info.applied < goal && info.lacking > 0 => {
                format!("needs {} more room to receive the image", size(info.lacking))
            }
            None if !members.is_voter(info.replica) => "is the target of an unfinished `replace`".to_owned(),
            None if info.damaged_pieces > 0 => "has damaged blocks that are not repaired yet".to_owned(),
            None if info.applied < goal => "is catching up".to_owned(),
            None if !has_quorum => "its volume has no quorum".to_owned(),
            None => String::new(),
        };
        is_well &= note.is_empty();
        let note = if !note.is_empty() {
            note
        } else if info.unsummed > 0 {
            format!("{} have no checksums yet", size(info.unsummed))
        } else if info.unhashed > 0 {
            format!("{} still have CRCs instead of hashes", size(info.unhashed))
        } else {
            String::new()
        };
        rows.push(row(address, info, note));
    }
    for member in members.members.iter().filter(|member| found.replicas.iter().all(|(_, node, _)| *node != member.node))
    {
        is_well = false;
        let what = if members.is_voter(member.replica) { "was" } else { "an unfinished `replace` had its target" };
        let cells =
            [name, &member.address, "missing", "-", "-", "-", "-", &format!("{what} on the node {:016x}", member.node)];
        rows.push(cells.map(str::to_owned));
    }
    if !has_quorum {
        Health::NoQuorum
    } else if found.best().is_none_or(|best| best.role() != Role::Leader) {
        Health::NoLeader
    } else if is_well {
        Health::Well
    } else {
        Health::Degraded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_with_the_older_messages_are_named() {
        let remark = |versions: [u32; 3]| {
            let node =
                |(raft_version, node)| (format!("n{node}"), Ok(NodeInfo { node, raft_version, ..NodeInfo::default() }));
            mixed_versions(&Survey(versions.into_iter().zip(1..).map(node).collect()))
        };
        assert_eq!(remark([2, 2, 2]), None);
        assert!(remark([0, 2, 0]).unwrap().contains("refuse each other; restart n1 and n3 with"));
    }
}
