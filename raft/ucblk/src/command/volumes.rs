//! `create`, `list` and `delete`.

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures_util::future::join_all;

use super::text::{say, size, table};
use crate::cluster::{Cluster, PATIENCE};
use crate::disk::OpenVolume;
use crate::proto::{Identity, InitializeRequest, Member, Role, VolumeId};
use crate::types::unique;

/// Makes a volume on the command's three nodes.
pub async fn create(cluster: &Cluster, name: &str, bytes: u64) -> Result<()> {
    ensure!(cluster.addresses.len() == 3, "a volume lives on three nodes: give exactly three with --nodes");
    let (answers, mut nodes) =
        (join_all(cluster.addresses.iter().map(|address| cluster.describe(address))).await, Vec::new());
    for (address, info) in cluster.addresses.iter().zip(answers) {
        nodes.push((
            address,
            info.with_context(|| format!("all three nodes must answer, but {address} does not; check --nodes"))?,
        ));
    }
    // Of two commands that race for a name, one wins if both ask in the same order.
    nodes.sort_by_key(|(_, info)| info.node);
    for pair in nodes.windows(2) {
        let ((a, first), (b, second)) = (&pair[0], &pair[1]);
        ensure!(first.node != second.node, "{a} and {b} are the same node");
        ensure!(
            first.cluster == second.cluster,
            "{a} belongs to the cluster {}, and {b} to {}",
            first.cluster,
            second.cluster
        );
    }
    let mut existing = nodes.iter().flat_map(|(_, info)| &info.replicas).flat_map(|replica| &replica.volume);
    ensure!(existing.all(|volume| volume.name != name), "there is already a volume named {name}");

    let (volume, mut members) = (Identity { id: unique(), name: name.to_owned(), size: bytes }, Vec::new());
    let id = VolumeId { volume: volume.id };
    for (address, _) in &nodes {
        match cluster.node(address)?.reserve(volume.clone()).await {
            Ok(member) => members.push(Member { address: (*address).clone(), ..member.into_message() }),
            Err(status) => {
                for (reserved, _) in &nodes[..=members.len()] {
                    let _ = cluster.node(reserved)?.remove(id).await;
                }
                bail!("{address} cannot make a replica: {status}");
            }
        }
    }
    // The node that starts the group becomes its first leader, so that choice spreads the load.
    let first = cluster.node(nodes[(volume.id % 3) as usize].0)?;
    let unfinished = || {
        format!(
            "{name} exists, but has no leader; check that the nodes reach each other at these addresses, or delete it with --force"
        )
    };
    first.initialize(InitializeRequest { volume: volume.id, members }).await.with_context(unfinished)?;
    let survey = cluster.survey().await;
    cluster
        .leader(&survey.find(&format!("{:016x}", volume.id))?)?
        .inspect(id)
        .timeout(PATIENCE)
        .await
        .with_context(unfinished)?;
    say(format!("created {name} with {}", size(bytes)));
    Ok(())
}

/// Prints a line for each volume.
pub async fn list(cluster: &Cluster) -> Result<()> {
    let survey = cluster.survey().await.answered()?;
    let rows = survey.volumes().into_iter().map(|found| {
        let (best, members) = (found.best().cloned().unwrap_or_default(), found.members());
        let is_up =
            |member: &&Member| found.replica(member.replica).is_some_and(|(_, info)| info.role() != Role::Failed);
        let voters: Vec<_> = members.members.iter().filter(|member| members.is_voter(member.replica)).collect();
        let replicas = match voters.len() {
            0 => "none running".to_owned(),
            all => format!("{} of {all}", voters.into_iter().filter(is_up).count()),
        };
        let owner =
            best.ownership.filter(|ownership| ownership.is_open).map_or("-".to_owned(), |ownership| ownership.owner);
        let volume = &found.volume;
        [volume.name.clone(), format!("{:016x}", volume.id), size(volume.size), size(best.image_bytes), replicas, owner]
    });
    table(["VOLUME", "ID", "SIZE", "USED", "REPLICAS", "OPEN BY"], rows.collect());
    Ok(())
}

/// Deletes a volume on all nodes. Without `force`, it must be closed, and all its nodes must answer.
pub async fn delete(cluster: &Cluster, name: &str, force: bool) -> Result<()> {
    let survey = cluster.survey().await.answered()?;
    let found = survey.find(name)?;
    let is_absent = |member: &Member| {
        survey.nodes().iter().all(|(address, info)| info.node != member.node && *address != member.address)
    };
    let absent: Vec<_> = found.members().members.into_iter().filter(is_absent).map(|member| member.address).collect();
    if !force && found.best().is_some() {
        ensure!(
            absent.is_empty(),
            "there is no answer from {}; with --force, replicas stay behind there",
            absent.join(" and ")
        );
        let refused = "with --force, the volume is deleted even if it is open or has no leader";
        let info = cluster.leader(&found)?.inspect(VolumeId { volume: found.volume.id }).await;
        let info = info.map_err(|status| anyhow!("{}; {refused}", status.message()))?;
        if let Some(open) = info.ownership.as_ref().filter(|ownership| ownership.is_open) {
            bail!("{name} is open, by {}; {refused}", open.owner);
        }
        // Nobody else can open it from here on.
        OpenVolume::open(cluster, &found, false).await?;
    }
    for (address, ..) in &found.replicas {
        let removed = cluster.node(address)?.remove(VolumeId { volume: found.volume.id }).await;
        removed.with_context(|| format!("{address} cannot delete its replica; repeat the command with --force"))?;
    }
    say(format!("deleted {name}"));
    absent.iter().for_each(|address| say(format!("{address} keeps its replica; when it is back, repeat the command")));
    Ok(())
}
