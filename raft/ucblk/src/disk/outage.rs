//! What an owner does besides its requests. It follows the members, and finds out why a request has no answer.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{FENCED, OpenVolume};
use crate::cluster::{Cluster, Found};
use crate::proto::{Role, VolumeId, Wait};

/// How often the leader is asked for the members and the owner.
const INSPECT_PERIOD: Duration = Duration::from_secs(2);

/// A request counts as waiting after this long, which is more than an election takes with default settings.
const WAITING: Duration = Duration::from_secs(2);

/// The pause between two surveys while a request waits, and the timeout of a report.
const SURVEY_PERIOD: Duration = Duration::from_secs(1);

impl OpenVolume {
    /// Learns of new members, of a new owner and of the volume's deletion while it is polled. It never ends.
    pub async fn watch(&self, cluster: &Cluster) {
        tokio::join!(self.follow_members(), self.attend_to_waits(cluster));
    }

    async fn follow_members(&self) {
        loop {
            sleep(INSPECT_PERIOD).await;
            let Ok(info) = self.leader.inspect(VolumeId { volume: self.volume.id }).await else { continue };
            let info = info.into_message();
            let members = info.members.unwrap_or_default().members;
            members.iter().for_each(|member| _ = self.leader.caller().add(&member.address));
            *self.members.lock().unwrap() = members;
            if info.ownership.is_some_and(|now| now.epoch != self.epoch) {
                self.fail(FENCED);
            }
        }
    }

    fn wait_seconds(&self) -> u64 {
        Some(self.waiting.longest()).filter(|wait| *wait >= WAITING).map_or(0, |wait| wait.as_secs())
    }

    async fn attend_to_waits(&self, cluster: &Cluster) {
        let mut was_waiting = false;
        let mut round = 0;
        loop {
            sleep(SURVEY_PERIOD).await;
            let is_waiting = self.wait_seconds() > 0;
            match (was_waiting, is_waiting) {
                (false, false) => continue,
                (false, true) => tracing::warn!("requests wait for {}; see `ucblk status`", self.volume.name),
                (true, false) => tracing::info!("no request waits for {} any more", self.volume.name),
                (true, true) => {}
            }
            was_waiting = is_waiting;
            self.survey(cluster, round).await;
            round += 1;
        }
    }

    async fn survey(&self, cluster: &Cluster, round: usize) {
        let members = self.members.lock().unwrap().clone();
        let survey = cluster.survey_from(members.iter().map(|member| member.address.clone()).collect()).await;
        cluster.keep_only(&survey);

        let Some(found) = survey.volumes().into_iter().find(|found| found.volume.id == self.volume.id) else {
            // A node with an empty directory has another id, so only nodes that have had the volume count.
            let nodes = survey.nodes();
            let answered = members.iter().filter(|member| nodes.iter().any(|(_, info)| info.node == member.node));
            if answered.count() > members.len() / 2 {
                self.fail("the volume has been deleted");
            }
            return;
        };
        found.members().members.iter().for_each(|member| _ = self.leader.caller().add(&member.address));
        let wait = Wait { volume: self.volume.id, seconds: self.wait_seconds() };
        let nodes: Vec<_> = found.replicas.iter().filter_map(|(address, ..)| cluster.node(address).ok()).collect();
        join_all(nodes.iter().map(|node| node.report_wait(wait).repeatable(true).timeout(SURVEY_PERIOD).into_future()))
            .await;
        if wait.seconds > 0
            && let Some(follower) = self.stand_in(&found, round)
            && let Ok(node) = cluster.node(follower)
            && node.lead(VolumeId { volume: self.volume.id }).repeatable(true).await.is_ok()
        {
            tracing::info!("{} leads {} at this export's request", follower.escape_debug(), self.volume.name);
        }
    }

    /// A follower to ask for a take-over, if the leader may be among the nodes that do not answer. They take turns, because one may lack entries.
    fn stand_in<'a>(&self, found: &Found<'a>, round: usize) -> Option<&'a str> {
        let best = found.best()?;
        let is_owner = best.ownership.as_ref().is_some_and(|ownership| ownership.epoch == self.epoch);
        let is_one_silent = found.members().members.iter().any(|member| found.replica(member.replica).is_none());
        if best.role() == Role::Leader || !is_owner || !is_one_silent {
            return None;
        }
        let followers: Vec<_> = found.replicas.iter().filter(|(.., info)| info.role() == Role::Follower).collect();
        Some(followers[round.checked_rem(followers.len())?].0)
    }
}
