//! `status`.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::text::{say, size, table};
use crate::cluster::{Cluster, Found, Survey};
use crate::proto::{NodeInfo, ReplicaInfo, Role};

/// A replica keeps up if it has applied what its leader had applied this long before.
const LAG: Duration = Duration::from_millis(500);

/// Prints all nodes and replicas. It succeeds only if all are running and up to date, so that any one node may stop.
pub async fn status(cluster: &Cluster) -> Result<()> {
    let earlier = applied(&cluster.survey().await.answered()?);
    tokio::time::sleep(LAG).await;
    ensure!(print(&cluster.survey().await.answered()?, &earlier), "a node or a volume needs attention");
    Ok(())
}

/// Prints them twice a second.
pub async fn watch(cluster: &Cluster) -> Result<()> {
    let mut earlier = BTreeMap::new();
    loop {
        let (survey, mut out) = (cluster.survey().await, std::io::stdout());
        out.write_all(if out.is_terminal() { b"\x1b[H\x1b[2J" } else { b"\n" })?;
        print(&survey, &earlier);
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

/// Returns true if all is well.
fn print(survey: &Survey, earlier: &BTreeMap<u64, u64>) -> bool {
    let nodes = survey.0.iter().map(|(address, info)| match info {
        Ok(info) => [address.clone(), format!("{:016x}", info.node), info.cluster.clone(), connections(info)],
        Err(status) => [address.clone(), "-".to_owned(), "-".to_owned(), format!("does not answer: {status}")],
    });
    table(["NODE", "ID", "CLUSTER", "CONNECTIONS"], nodes.collect());
    let mut rows = Vec::new();
    let troubles: Vec<_> =
        survey.nodes().into_iter().flat_map(|(address, info)| troubles(survey, address, info)).collect();
    let mut is_well = troubles.is_empty() && survey.0.iter().all(|(_, info)| info.is_ok());
    for found in survey.volumes() {
        is_well &= replicas(&found, earlier.get(&found.volume.id).copied().unwrap_or(0), &mut rows);
    }
    if !rows.is_empty() {
        say("");
        table(["VOLUME", "NODE", "ROLE", "TERM", "APPLIED", "IMAGE", "LOG", ""], rows);
    }
    let remarks: Vec<_> = troubles.into_iter().chain(survey.volumes().iter().filter_map(wait)).collect();
    if !remarks.is_empty() {
        say("");
        remarks.iter().for_each(say);
    }
    is_well
}

/// Why a node could not stand in for another. A node of 89063b0 reports nothing of this.
fn troubles(survey: &Survey, address: &str, info: &NodeInfo) -> Vec<String> {
    let is_down = |peer: &String| survey.0.iter().any(|(other, info)| other == peer && info.is_err());
    let cuts =
        info.unreachable.iter().filter(|peer| !is_down(peer)).map(|peer| format!("{address} cannot reach {peer}"));
    let is_full = info.room == Some(0) && !info.replicas.is_empty();
    cuts.chain(is_full.then(|| format!("{address} has no room for new data"))).collect()
}

fn wait(found: &Found<'_>) -> Option<String> {
    let seconds =
        found.replicas.iter().map(|(.., info)| info.owner_wait_seconds).max().filter(|seconds| *seconds > 0)?;
    Some(format!("the export of {} has been waiting for {seconds} s", found.volume.name))
}

/// Each replica should have applied `goal` entries.
fn replicas(found: &Found<'_>, goal: u64, rows: &mut Vec<[String; 8]>) -> bool {
    let (name, members) = (&found.volume.name, found.members());
    let mut is_well = found.best().is_some_and(|best| best.role() == Role::Leader);
    let row = |address: &str, info: &ReplicaInfo, note: String| {
        let (role, term, applied) =
            (info.role().as_str_name().to_lowercase(), info.term.to_string(), info.applied.to_string());
        [name.clone(), address.to_owned(), role, term, applied, size(info.image_bytes), size(info.log_bytes), note]
    };
    for (address, _, info) in &found.replicas {
        let is_member = members.members.iter().any(|member| member.replica == info.replica);
        let note = match info.receiving {
            _ if info.role() == Role::Failed => info.failure.clone(),
            _ if info.is_stalled => "its disk has stalled".to_owned(),
            Some(bytes) => format!("has received {} of the image", size(bytes)),
            None if !is_member => "is no member".to_owned(),
            None if found.best().is_some_and(|best| best.silent.contains(&info.replica)) => {
                "does not answer its leader, whose log says why".to_owned()
            }
            None if info.applied < goal && info.lacking > 0 => {
                format!("needs {} more room to receive the image", size(info.lacking))
            }
            None if !members.is_voter(info.replica) => "is the target of an unfinished `replace`".to_owned(),
            None if info.damaged_pieces > 0 => "has damaged blocks that are not repaired yet".to_owned(),
            None if info.applied < goal => "is catching up".to_owned(),
            None => String::new(),
        };
        is_well &= note.is_empty();
        let lacks_sums = note.is_empty() && info.unsummed > 0;
        rows.push(row(
            address,
            info,
            if lacks_sums { format!("{} have no checksums yet", size(info.unsummed)) } else { note },
        ));
    }
    for member in members.members.iter().filter(|member| found.replicas.iter().all(|(_, node, _)| *node != member.node))
    {
        is_well = false;
        let what = if members.is_voter(member.replica) { "was" } else { "an unfinished `replace` had its target" };
        let cells =
            [name, &member.address, "missing", "-", "-", "-", "-", &format!("{what} on the node {:016x}", member.node)];
        rows.push(cells.map(str::to_owned));
    }
    is_well
}
