//! `list`, `resize` and `delete`.

use anyhow::{Context, Result, anyhow, bail, ensure};
use ucrpc::Code;

use super::text::{say, size, table};
use crate::cluster::{Cluster, Found, Survey};
use crate::disk::OpenVolume;
use crate::proto::change::Kind;
use crate::proto::{Change, Member, Proposal, Resize, Role, VolumeId};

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
        let owner = best.ownership.filter(|ownership| ownership.is_open || ownership.is_unfinished());
        let owner = owner.map_or("-".to_owned(), |ownership| ownership.owner);
        let volume = &found.volume;
        [volume.name.clone(), format!("{:016x}", volume.id), size(volume.size), size(best.image_bytes), replicas, owner]
    });
    table(["VOLUME", "ID", "SIZE", "USED", "REPLICAS", "OPEN BY"], rows.collect());
    Ok(())
}

/// The addresses of the members whose nodes have not answered.
fn absent(survey: &Survey, found: &Found<'_>) -> Vec<String> {
    let is_absent = |member: &Member| {
        survey.nodes().iter().all(|(address, info)| info.node != member.node && *address != member.address)
    };
    found.members().members.into_iter().filter(is_absent).map(|member| member.address).collect()
}

/// Makes a volume larger. All its nodes must answer.
pub async fn resize(cluster: &Cluster, name: &str, bytes: u64) -> Result<()> {
    let survey = cluster.survey().await.answered()?;
    let found = survey.find(name)?;
    let before = found.volume.size;
    ensure!(bytes >= before, "{name} has {} ({before} bytes), and a volume cannot shrink", size(before));
    if bytes > before {
        let change = Some(Change { kind: Some(Kind::Resize(Resize { size: bytes })) });
        let proposed = cluster.leader(&found)?.submit(Proposal { volume: found.volume.id, change });
        if let Err(status) = proposed.await {
            // The leader gives this code to every refusal, also if the size is not at fault.
            let why = if status.code() == Code::EINVAL { status.message().to_owned() } else { status.to_string() };
            let absent = absent(&survey, &found).join(" and ");
            ensure!(absent.is_empty(), "cannot resize {name} without {absent}; all its nodes must answer ({why})");
            bail!("cannot resize {name}: {why}");
        }
    }
    say(format!("{name} has {}; an export that is running keeps its size until you restart it", size(bytes)));
    Ok(())
}

/// Deletes a volume on all nodes. Without `force`, it must be closed, and all its nodes must answer.
pub async fn delete(cluster: &Cluster, name: &str, force: bool) -> Result<()> {
    let survey = cluster.survey().await.answered()?;
    let found = survey.find(name)?;
    let absent = absent(&survey, &found);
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
