//! ucblk's types for openraft, and their stored form. openraft's own serde form changes between releases, so it is never stored.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use openraft::impls::leader_id_adv::LeaderId;
use openraft::type_config::alias::EntryOf;
use serde::{Deserialize, Serialize};
use ucrpc_openraft::Blob;

use crate::proto::{self, Change, Outcome};

/// The largest read or write.
pub(crate) const MAX_IO: usize = 1 << 20;

openraft::declare_raft_types!(pub(crate) Types: D = Command, R = Outcome, Node = Peer);

pub(crate) type Entry = EntryOf<Types>;
pub(crate) type LogId = openraft::LogId<LeaderId<u64, u64>>;
pub(crate) type Vote = openraft::Vote<LeaderId<u64, u64>>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type Payload = openraft::EntryPayload<Command, Membership>;

/// The node that has a replica. raft's ids name replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) node: u64,
    pub(crate) address: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) change: Change,
    pub(crate) data: Blob,
    /// `data` is empty here, and has to be read from the log. Only a command on its way to the state machine may lack it.
    #[serde(skip_deserializing, skip_serializing_if = "std::ops::Not::not", serialize_with = "refuse_to_send")]
    pub(crate) is_left_out: bool,
}

impl Command {
    pub(crate) fn new(change: Change, data: Blob) -> Self {
        Self { change, data, is_left_out: false }
    }
}

fn refuse_to_send<S: serde::Serializer>(_: &bool, _: S) -> Result<S::Ok, S::Error> {
    Err(serde::ser::Error::custom("an entry without its data cannot be replicated"))
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.change)
    }
}

pub(crate) fn data_len(payload: &Payload) -> usize {
    if let Payload::Normal(command) = payload { command.data.len() } else { 0 }
}

/// About the memory that an entry takes.
pub(crate) fn weight(entry: &Entry) -> usize {
    data_len(&entry.payload) + 256
}

/// A number that no other volume, node, replica or epoch has. It is never 0.
pub(crate) fn unique() -> u64 {
    getrandom::u64().expect("Linux has random numbers").max(1)
}

pub(crate) fn damaged(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

impl From<LogId> for proto::LogId {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
    }
}

impl From<proto::LogId> for LogId {
    fn from(id: proto::LogId) -> Self {
        Self::new(Vote::new(id.term, id.leader).leader_id, id.index)
    }
}

impl From<Vote> for proto::Vote {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, replica: vote.leader_id.node_id, is_committed: vote.committed }
    }
}

impl From<proto::Vote> for Vote {
    fn from(vote: proto::Vote) -> Self {
        Self { committed: vote.is_committed, ..Self::new(vote.term, vote.replica) }
    }
}

impl From<&Membership> for proto::Members {
    fn from(membership: &Membership) -> Self {
        let voters = |set: &BTreeSet<u64>| proto::Voters { replicas: set.iter().copied().collect() };
        let member =
            |(&replica, peer): (_, &Peer)| proto::Member { replica, node: peer.node, address: peer.address.clone() };
        Self {
            voters: membership.get_joint_config().iter().map(voters).collect(),
            members: membership.nodes().map(member).collect(),
        }
    }
}

impl From<proto::Members> for Membership {
    fn from(members: proto::Members) -> Self {
        let voters = members.voters.into_iter().map(|set| set.replicas.into_iter().collect()).collect();
        let peers = peers(members.members);
        // `new` refuses the empty membership of a replica that has not heard from its group.
        Self::new(voters, peers).unwrap_or_default()
    }
}

pub(crate) fn peers(members: impl IntoIterator<Item = proto::Member>) -> BTreeMap<u64, Peer> {
    members.into_iter().map(|member| (member.replica, Peer { node: member.node, address: member.address })).collect()
}

impl proto::Members {
    /// Returns false for a learner, and for a replica that is no member.
    pub fn is_voter(&self, replica: u64) -> bool {
        self.voters.iter().any(|set| set.replicas.contains(&replica))
    }
}

impl proto::ReplicaInfo {
    pub(crate) fn has_run_out_of_room(&self) -> bool {
        // openraft keeps only the text of an error.
        self.failure.contains(&io::Error::from(rustix::io::Errno::NOSPC).to_string())
    }
}
