//! What a node adds to `/metrics` about its disk and its volumes. What it knows of other nodes is a few seconds old at most.

use std::fmt::Write;

use super::replicas::Replicas;
use crate::proto::{Member, ReplicaInfo, Role, Voters};

/// A volume as this node sees it.
struct View {
    own: ReplicaInfo,
    /// The voters that answer and work, which may include this replica.
    working: Vec<ReplicaInfo>,
    /// It is empty if the replica does not know its group.
    voters: Vec<Voters>,
}

/// A name, its help, and its value if that is known.
type Gauge = (&'static str, &'static str, fn(&View) -> Option<u64>);

const GAUGES: [Gauge; 6] = [
    ("volume_quorum", "Whether most voters work, and one of them leads.", |view| view.has_quorum().map(u64::from)),
    ("volume_replicas", "The voters that work.", |view| view.has_quorum().map(|_| view.working.len() as u64)),
    ("replica_leader", "Whether this replica leads.", |view| Some((view.own.role() == Role::Leader).into())),
    ("replica_failed", "Whether this replica has stopped.", |view| Some((view.own.role() == Role::Failed).into())),
    ("replica_lag_entries", "The entries that another replica has applied, and this one has not.", View::lag),
    ("replica_damaged_pieces", "The pieces of 1 MiB that wait for a repair.", |view| Some(view.own.damaged_pieces)),
];

impl View {
    fn new(replicas: &Replicas, own: ReplicaInfo) -> Self {
        let members = own.members.clone().unwrap_or_default();
        let report = |member: &Member| {
            if member.replica == own.replica {
                return Some(own.clone());
            }
            replicas.host.peers.replica(&member.address, member.replica)
        };

        let works = |info: &ReplicaInfo| {
            members.is_voter(info.replica) && info.role() != Role::Failed && !info.is_stalled && !info.is_torn
        };
        let working = members.members.iter().filter_map(report).filter(works).collect();
        Self { own, working, voters: members.voters }
    }

    fn has_quorum(&self) -> Option<bool> {
        let has_majority = |set: &Voters| {
            2 * self.working.iter().filter(|info| set.replicas.contains(&info.replica)).count() > set.replicas.len()
        };
        let has_leader = self.working.iter().any(|info| info.role() == Role::Leader);
        (!self.voters.is_empty()).then(|| has_leader && self.voters.iter().all(has_majority))
    }

    fn lag(&self) -> Option<u64> {
        self.working.iter().map(|info| info.applied.saturating_sub(self.own.applied)).max()
    }
}

fn gauge(text: &mut String, name: &str, help: &str, samples: impl IntoIterator<Item = (String, u64)>) {
    let _ = writeln!(text, "# HELP ucblk_{name} {help}\n# TYPE ucblk_{name} gauge");
    for (labels, value) in samples {
        let _ = writeln!(text, "ucblk_{name}{labels} {value}");
    }
}

pub(super) fn append(replicas: &Replicas, text: &mut String) {
    let is_failing = replicas.host.probe.failure().is_some();
    gauge(text, "disk_failing", "Whether a sync fails or hangs.", [(String::new(), is_failing.into())]);
    gauge(text, "disk_room_bytes", "The room for new data.", [(String::new(), replicas.directory.room().bytes)]);

    let views: Vec<_> = replicas.describe().into_iter().map(|own| View::new(replicas, own)).collect();
    for (name, help, value) in GAUGES {
        let sample = |view: &View| {
            // A name has no character that needs an escape. It is empty if the replica's `state` is unreadable.
            let volume = view.own.volume.as_ref()?;
            Some((format!("{{volume=\"{}\",id=\"{:016x}\"}}", volume.name, volume.id), value(view)?))
        };
        gauge(text, name, help, views.iter().filter_map(sample));
    }
}
