//! `replace`: moves the replicas of one node to another. Each step can be repeated, so an interrupted command is simply run again.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::text::{say, size};
use super::verify::compare;
use crate::cluster::{Cluster, Found, PATIENCE, Survey};
use crate::proto::{Member, MemberChange, Members, NodeInfo, ReplicaInfo, Role, VolumeId};

/// The command gives up if the new replica makes no progress for this long.
const STALLED: Duration = Duration::from_secs(120);

/// A transfer that resumes counts its bytes from 0 again. That passes for progress this often.
const RESUMPTIONS: u64 = 10;

/// `old` is a node's address or id, and `new` an address. `from` is the address of a node whose replicas are copied without a comparison.
pub async fn replace(cluster: &Cluster, old: &str, new: &str, from: Option<&str>) -> Result<()> {
    let survey = cluster.survey().await.answered()?;
    let target = cluster.describe(new).await.with_context(|| format!("the new node {new} does not answer"))?;
    let answering =
        survey.0.iter().find(|(address, _)| address == old).and_then(|(_, info)| Some(info.as_ref().ok()?.node));
    let is_old = |address: &str, node: u64| address == old || format!("{node:016x}") == old || answering == Some(node);
    let is_new = |member: &Member| {
        member.address == new
            && target.replicas.iter().any(|info| info.replica == member.replica && info.role() != Role::Failed)
    };
    let leaving = |members: &Members| {
        let on_old = members.members.iter().filter(|member| is_old(&member.address, member.node) && !is_new(member));
        on_old.max_by_key(|member| members.is_voter(member.replica)).cloned()
    };
    let volumes = survey.volumes();
    let is_held = |found: &&Found<'_>| {
        let members = found.members();
        leaving(&members).is_some_and(|old| members.is_voter(old.replica) && holds_another(&target, &members, &old))
    };
    let held: Vec<_> = volumes.iter().filter(is_held).map(|found| found.volume.name.as_str()).collect();
    // The other volumes still move, because there may be no node that can take all.
    if !held.is_empty() {
        say(format!(
            "{new} already holds a replica of these volumes, so they need another target: {}",
            held.join(", ")
        ));
    }
    let (mut handled, mut moved, mut failed) = (0, 0, 0);
    let mut is_address_new = false;
    for found in &volumes {
        let (name, members) = (&found.volume.name, found.members());
        ensure!(is_same_cluster(&survey, found, &target), "{new} belongs to another cluster, {}", target.cluster);
        let leaving = leaving(&members);
        let changed = match &leaving {
            Some(voter) if members.is_voter(voter.replica) => {
                moved += 1;
                is_address_new |= voter.address != new;
                move_replica(cluster, found, voter, (new, &target), from).await
            }
            Some(learner) => cancel(cluster, found, learner).await,
            // A repeated command vouches again, because a restart ends that.
            None if members.members.iter().any(is_new) => vouch(cluster, found, from).await,
            None => Ok(()),
        };
        // A replica is deleted only when the leader has confirmed that it is no member.
        let leftover = found.replicas.iter().find(|(address, node, _)| is_old(address, *node) && *node != target.node);
        handled += usize::from(leaving.is_some() || leftover.is_some() || members.members.iter().any(is_new));
        let result = match (changed, leftover) {
            (Ok(()), Some((address, node, _))) if !members.members.is_empty() => {
                remove_leftover(cluster, found, address, *node).await
            }
            (changed, _) => changed,
        };
        if let Err(error) = result {
            say(format!("{name}: {error:#}"));
            failed += 1;
        }
    }
    ensure!(handled > 0, "no volume has a replica on {old}; give its address or its id as `ucblk status` shows it");
    ensure!(failed == 0, "{failed} of {handled} volumes were not moved; {}", advice(failed, held.len(), new));
    say(if is_address_new {
        format!("{new} has replaced {old}; name it in --nodes from now on")
    } else if moved > 0 {
        format!("{new} has its replicas again")
    } else {
        "no replica needed to move".to_owned()
    });
    Ok(())
}

/// What to do about `failed` volumes, of which `held` already have a replica on `new`.
fn advice(failed: usize, held: usize, new: &str) -> String {
    match held {
        0 => "mend the cause, and repeat the command".to_owned(),
        _ if held == failed => format!("repeat the command with another target than {new}"),
        _ => format!("repeat the command with another target for {held} of them, and mend the cause for the rest"),
    }
}

/// Returns false if the volume's nodes are in another cluster than `target`.
fn is_same_cluster(survey: &Survey, found: &Found<'_>, target: &NodeInfo) -> bool {
    let home =
        survey.nodes().into_iter().find(|(_, info)| found.replicas.iter().any(|(_, node, _)| *node == info.node));
    home.is_none_or(|(_, info)| info.cluster == target.cluster)
}

/// Returns true if `target` has a voter other than `old`. A node has at most one replica of a volume.
fn holds_another(target: &NodeInfo, members: &Members, old: &Member) -> bool {
    // In the middle of a change of voters, there are two sets, and the new replica is in the second.
    let is_another = |other: &Member| {
        other.node == target.node && other.replica != old.replica && members.voters[0].replicas.contains(&other.replica)
    };
    members.members.iter().any(is_another)
}

/// Removes the learner that an unfinished replacement has left.
async fn cancel(cluster: &Cluster, found: &Found<'_>, learner: &Member) -> Result<()> {
    let members = found.members();
    let stays = |member: &&Member| members.voters.last().is_some_and(|set| set.replicas.contains(&member.replica));
    let change = MemberChange {
        volume: found.volume.id,
        member: members.members.iter().find(stays).cloned(),
        instead_of: learner.replica,
    };
    cluster.leader(found)?.change_voters(change).await.context("cannot remove the learner")?;
    say(format!("{}: the unfinished move to {} is cancelled", found.volume.name, learner.address));
    Ok(())
}

/// Lets the node of `--from` take those of its blocks for intact that a transfer has put in doubt, if they match their hash elsewhere.
async fn vouch(cluster: &Cluster, found: &Found<'_>, from: Option<&str>) -> Result<()> {
    let Some(source) = from else { return Ok(()) };
    // A node that cannot be a source fails later, when it is asked to lead.
    let _ = cluster.node(source)?.vouch(VolumeId { volume: found.volume.id }).await;
    Ok(())
}

/// A new replica gets the leader's image, with any damage. It would then outvote the good replica in `verify`.
async fn choose_source(cluster: &Cluster, found: &Found<'_>, old: &Member, from: Option<&str>) -> Result<()> {
    let source = match from {
        Some(address) => address,
        None => {
            let comparison = compare(cluster, found, |line| say(format!("{}: {line}", found.volume.name))).await?;
            if comparison.differing.is_empty() {
                return Ok(());
            }
            let survivors: Vec<_> = comparison.compared.iter().filter(|replica| **replica != old.replica).collect();
            let only_old_differs = comparison.differing.iter().all(|(a, b)| [a, b].contains(&&old.replica));
            // Two replicas may have the same damage, while the one that would be deleted has the last good copy.
            let is_intact = survivors.iter().any(|replica| !comparison.damaged.contains(replica));
            ensure!(
                only_old_differs && survivors.len() > 1 && is_intact,
                "its replicas differ, so nothing was copied; find out which node has the right data, and name it with --from"
            );
            found.replica(*survivors[0]).context("a replica has gone")?.0
        }
    };
    let led = cluster.node(source)?.lead(VolumeId { volume: found.volume.id }).repeatable(true).await;
    led.map(drop).with_context(|| format!("{source} cannot become the leader, whose image is copied"))
}

async fn move_replica(
    cluster: &Cluster,
    found: &Found<'_>,
    old: &Member,
    (address, target): (&str, &NodeInfo),
    from: Option<&str>,
) -> Result<()> {
    let (leader, volume, name, members) =
        (cluster.leader(found)?, found.volume.id, &found.volume.name, found.members());
    let is_alive = |voter: &&u64| found.replica(**voter).is_some_and(|(_, info)| info.role() != Role::Failed);
    let has_moved = target.replicas.iter().any(|info| info.replica == old.replica);
    ensure!(
        has_moved || members.voters[0].replicas.iter().filter(is_alive).count() > 1,
        "fewer than two of its replicas run; if the others are lost for good, `ucblk salvage` gets the data out of the last"
    );
    ensure!(!holds_another(target, &members, old), "{address} has another of its replicas");
    vouch(cluster, found, from).await?;
    if !has_moved {
        choose_source(cluster, found, old, from).await?;
    }
    let reserved = cluster
        .node(address)?
        .reserve(found.volume.clone())
        .await
        .with_context(|| format!("{address} cannot take it"))?;
    let member = Member { address: address.to_owned(), ..reserved.into_message() };
    let change = MemberChange { volume, member: Some(member.clone()), instead_of: old.replica };
    // A node with a new address still reaches the others, so it may be the leader.
    leader.caller().add(address)?;
    leader.add_member(change.clone()).timeout(PATIENCE).await.context("cannot add the new replica")?;
    if member.replica == old.replica {
        say(format!("{name}: its replica at {} is now at {address}", old.address));
        return Ok(());
    }
    // A voter that is far behind would stop all writes if another node failed. The second round covers what was written during the first.
    for _ in 0..2 {
        let goal = leader.inspect(VolumeId { volume }).timeout(PATIENCE).await?.applied;
        catch_up(cluster, name, &member, goal).await?;
    }
    leader.change_voters(change).await.context("cannot change the voters")?;
    say(if address == old.address {
        format!("{name}: {address} has a new replica")
    } else {
        format!("{name}: {address} has replaced {}", old.address)
    });
    Ok(())
}

async fn catch_up(cluster: &Cluster, name: &str, member: &Member, goal: u64) -> Result<()> {
    let (mut best, mut progressed, mut printed) = ((0, 0, 0), Instant::now(), Instant::now());
    loop {
        let replicas =
            cluster.describe(&member.address).await.context("the new node does not answer any more")?.replicas;
        // A node receives one image at a time.
        if replicas.iter().any(|info| info.replica != member.replica && info.receiving.is_some()) {
            progressed = Instant::now();
        }
        let info = replicas.into_iter().find(|info| info.replica == member.replica);
        let ReplicaInfo { applied, receiving, failure, lacking, transfers, .. } = info.unwrap_or_default();
        ensure!(failure.is_empty(), "the new replica has failed: {failure}");
        if applied >= goal {
            return Ok(());
        }
        let progress = (applied, transfers.min(RESUMPTIONS), receiving.unwrap_or(0));
        if progress > best {
            best = progress;
            progressed = Instant::now();
        } else if progressed.elapsed() > STALLED {
            ensure!(lacking == 0, "the new node needs {} more room", size(lacking));
            bail!("the new replica makes no progress; the leader's log says why");
        }
        if printed.elapsed() > Duration::from_secs(3) {
            printed = Instant::now();
            say(receiving.map_or_else(
                || format!("{name}: {applied} of {goal} entries applied"),
                |bytes| format!("{name}: {} copied", size(bytes)),
            ));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn remove_leftover(cluster: &Cluster, found: &Found<'_>, address: &str, node: u64) -> Result<()> {
    let (id, survey) = (VolumeId { volume: found.volume.id }, cluster.survey().await);
    let leader = cluster.leader(&survey.find(&format!("{:016x}", id.volume))?)?;
    let members = leader.inspect(id).timeout(PATIENCE).await?.into_message().members.unwrap_or_default();
    ensure!(members.members.iter().all(|member| member.node != node), "{address} is still a member");
    cluster.node(address)?.remove(id).await.with_context(|| format!("{address} cannot delete its replica"))?;
    Ok(())
}
