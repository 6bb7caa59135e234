//! `status`.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::text::{say, size, table};
use crate::cluster::{Cluster, Found, Survey};
use crate::proto::{NodeInfo, ReplicaInfo, Role};

/// Prints all nodes and replicas. It fails if one of them is missing or has failed, or if a volume has no leader.
pub async fn status(cluster: &Cluster) -> Result<()> {
    ensure!(print(&cluster.survey().await.answered()?), "a node or a volume needs attention");
    Ok(())
}

/// Prints them once a second.
pub async fn watch(cluster: &Cluster) -> Result<()> {
    loop {
        let (survey, mut out) = (cluster.survey().await, std::io::stdout());
        out.write_all(if out.is_terminal() { b"\x1b[H\x1b[2J" } else { b"\n" })?;
        print(&survey);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn connections(node: &NodeInfo) -> String {
    let mut counts = BTreeMap::new();
    node.connections.iter().for_each(|transport| *counts.entry(transport).or_insert(0) += 1);
    counts.iter().map(|(transport, count)| format!("{count} over {transport}")).collect::<Vec<_>>().join(", ")
}

/// Returns true if all is well.
fn print(survey: &Survey) -> bool {
    let nodes = survey.0.iter().map(|(address, info)| match info {
        Ok(info) => [address.clone(), format!("{:016x}", info.node), info.cluster.clone(), connections(info)],
        Err(status) => [address.clone(), "-".to_owned(), "-".to_owned(), format!("does not answer: {status}")],
    });
    table(["NODE", "ID", "CLUSTER", "CONNECTIONS"], nodes.collect());
    let (mut rows, mut is_well) = (Vec::new(), survey.0.iter().all(|(_, info)| info.is_ok()));
    for found in survey.volumes() {
        is_well &= replicas(&found, &mut rows);
    }
    if !rows.is_empty() {
        say("");
        table(["VOLUME", "NODE", "ROLE", "TERM", "APPLIED", "IMAGE", "LOG", ""], rows);
    }
    is_well
}

fn replicas(found: &Found<'_>, rows: &mut Vec<[String; 8]>) -> bool {
    let (name, members) = (&found.volume.name, found.members());
    let mut is_well = found.best().is_some_and(|best| best.role() == Role::Leader);
    let row = |address: &str, info: &ReplicaInfo, note: String| {
        let (role, term, applied) =
            (info.role().as_str_name().to_lowercase(), info.term.to_string(), info.applied.to_string());
        [name.clone(), address.to_owned(), role, term, applied, size(info.image_bytes), size(info.log_bytes), note]
    };
    for (address, _, info) in &found.replicas {
        let is_member = members.members.iter().any(|member| member.replica == info.replica);
        is_well &= is_member && info.role() != Role::Failed;
        let note = match info.receiving {
            _ if info.role() == Role::Failed => info.failure.clone(),
            Some(bytes) => format!("has received {} of the image", size(bytes)),
            None if is_member => String::new(),
            None => "is no member".to_owned(),
        };
        rows.push(row(address, info, note));
    }
    for member in members.members.iter().filter(|member| found.replicas.iter().all(|(_, node, _)| *node != member.node))
    {
        is_well = false;
        let cells =
            [name, &member.address, "missing", "-", "-", "-", "-", &format!("was on the node {:016x}", member.node)];
        rows.push(cells.map(str::to_owned));
    }
    is_well
}
