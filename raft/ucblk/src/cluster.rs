//! A client's view of the nodes. There is no metadata service, so it asks all of them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;
use tokio::sync::watch;
use ucrpc::raw::client::Call;
use ucrpc::{Address, Backoff, Channel, Code, Status};
use ucrpc_openraft::__private::{Redialing, unordered_leader};
use ucrpc_openraft::Leader;

use crate::access::Access;
use crate::proto::node_client::NodeClient;
use crate::proto::volume_client::VolumeClient;
use crate::proto::{Empty, Identity, MemberChange, Members, NodeInfo, Outcome, Proposal, ReplicaInfo, Role, VolumeId};

/// The timeout of a call that must reach a leader.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// How much longer a survey waits for the other nodes after one has answered. The first answer may take longer, because UCX can
/// take seconds to start.
const STRAGGLERS: Duration = Duration::from_secs(3);

/// The most addresses that a survey follows.
const MAX_NODES: usize = 256;

/// The nodes that a command was given, and channels to them.
pub struct Cluster {
    /// The nodes that it begins with.
    pub addresses: Vec<String>,
    access: Access,
    nodes: Mutex<BTreeMap<String, Redialing>>,
}

/// What each address has answered, beginning with those of the command.
pub struct Survey(pub Vec<(String, Result<NodeInfo, Status>)>);

/// A volume, as the nodes that have answered see it.
pub struct Found<'a> {
    /// Its id, name and size.
    pub volume: Identity,
    /// Its replicas, each with the address and the id of its node.
    pub replicas: Vec<(&'a str, u64, &'a ReplicaInfo)>,
}

fn open(access: &Access, address: &str) -> Result<Channel, Status> {
    Ok(access.dial(address).timeout(PATIENCE).reconnect(Backoff::default()).connect_lazy()?)
}

impl Cluster {
    /// Connects to nothing yet.
    pub fn new(addresses: Vec<String>, access: Access) -> Self {
        Self { addresses, access, nodes: Mutex::default() }
    }

    /// The client of one node, for small calls. It takes TCP for an `auto://` address, because a connection over RDMA costs the node
    /// firmware commands on raft's thread, and a share of its worker.
    pub fn node(&self, address: &str) -> Result<NodeClient, Status> {
        Ok(NodeClient::new(self.link(address)?.channel()))
    }

    fn link(&self, address: &str) -> Result<Redialing, Status> {
        let mut nodes = self.nodes.lock().unwrap();
        if !nodes.contains_key(address) {
            let target = match address.parse().and_then(Address::with_override) {
                Ok(Address::Auto(at)) => Address::Tcp(at).to_string(),
                _ => address.to_owned(),
            };
            let access = self.access.clone();
            nodes.insert(address.to_owned(), Redialing::new(move || open(&access, &target))?);
        }
        Ok(nodes[address].clone())
    }

    /// A client of one node with a new channel, which takes the fastest transport of its address.
    pub(crate) fn dial(&self, address: &str) -> Result<NodeClient, Status> {
        open(&self.access, address).map(NodeClient::new)
    }

    /// Closes the channels to the nodes that a survey has not asked, such as those that were replaced.
    pub(crate) fn keep_only(&self, survey: &Survey) {
        self.nodes.lock().unwrap().retain(|address, _| survey.0.iter().any(|(asked, _)| asked == address));
    }

    /// Asks one node about itself.
    pub async fn describe(&self, address: &str) -> Result<NodeInfo, Status> {
        Ok(self.node(address)?.describe(Empty {}).await?.into_message())
    }

    /// Asks the command's nodes, and then the other members of their volumes.
    pub async fn survey(&self) -> Survey {
        self.survey_from(self.addresses.clone()).await
    }

    /// Does the same, but begins with other nodes.
    pub(crate) async fn survey_from(&self, addresses: Vec<String>) -> Survey {
        let (mut survey, mut next) = (Survey(Vec::new()), addresses);
        let has_answer = watch::Sender::new(false);
        let late = || async {
            let _ = has_answer.subscribe().wait_for(|has_answer| *has_answer).await;
            tokio::time::sleep(STRAGGLERS).await;
        };
        let ask = |address: &String| {
            let (address, has_answer) = (address.clone(), &has_answer);
            async move {
                let attempt = self.link(&address)?.begin();
                let answer = tokio::select! {
                    answer = self.describe(&address) => answer.inspect(|_| _ = has_answer.send_replace(true)),
                    () = late() => Err(Status::deadline_exceeded(format!("no answer within {STRAGGLERS:?}"))),
                };
                attempt.end(answer)
            }
        };
        while !next.is_empty() && survey.0.len() + next.len() <= MAX_NODES {
            let answers = join_all(next.iter().map(ask)).await;
            survey.0.extend(next.into_iter().zip(answers));
            let members = survey.volumes().into_iter().flat_map(|found| found.members().members);
            let is_known = |address: &str, node| {
                survey
                    .0
                    .iter()
                    .any(|(known, info)| known == address || info.as_ref().is_ok_and(|info| info.node == node))
            };
            next =
                members.filter(|member| !is_known(&member.address, member.node)).map(|member| member.address).collect();
            next.sort();
            next.dedup();
        }
        survey
    }

    /// A client that follows the volume's leader.
    pub fn leader(&self, found: &Found<'_>) -> Result<VolumeClient<Leader>, Status> {
        let (access, members) = (self.access.clone(), found.members().members);
        // The likely leader comes first.
        let first = found.best().and_then(|best| members.iter().find(|member| member.replica == best.replica));
        let addresses = first.into_iter().chain(&members).map(|member| member.address.as_str());
        let addresses: Vec<_> =
            if members.is_empty() { found.replicas.iter().map(|at| at.0).collect() } else { addresses.collect() };

        let volume = VolumeId { volume: found.volume.id };
        let probe = move |channel| VolumeClient::new(channel).inspect(volume).into_future();
        // Writes have numbers, so a late copy of one has no effect.
        let leader = unordered_leader(addresses, move |address| access.dial(address))?;
        Ok(VolumeClient::new(leader.with_probe(probe)))
    }
}

impl VolumeClient<Leader> {
    /// Proposes a change, and repeats it at each new leader. A late copy undoes nothing: a write has a number, opening and closing name
    /// the epoch that they end, a resize never shrinks, and a checksum only reads.
    pub fn submit(&self, proposal: Proposal) -> Call<Leader, Proposal, Outcome> {
        self.propose(proposal).repeatable(true).timeout(PATIENCE)
    }

    /// Changes the voters, and repeats that at each new leader. A late copy changes no voter. At worst it removes the learner of a
    /// later `replace`, which then fails and can be repeated.
    pub(crate) fn change_voters(&self, change: MemberChange) -> Call<Leader, MemberChange, Empty> {
        self.promote(change).repeatable(true).timeout(PATIENCE)
    }
}

impl Survey {
    /// The nodes that have answered, each once.
    pub fn nodes(&self) -> Vec<(&str, &NodeInfo)> {
        let mut nodes: Vec<(&str, &NodeInfo)> = Vec::new();
        for (address, info) in self.0.iter().filter_map(|(address, info)| Some((address, info.as_ref().ok()?))) {
            if nodes.iter().all(|(_, other)| other.node != info.node) {
                nodes.push((address, info));
            }
        }
        nodes
    }

    fn errors(&self) -> Vec<String> {
        self.0.iter().filter_map(|(address, info)| Some(format!("{address}: {}", info.as_ref().err()?))).collect()
    }

    /// Fails if no node has answered.
    pub fn answered(self) -> Result<Self> {
        let errors = self.errors();
        let is_refused =
            self.0.iter().any(|(_, info)| info.as_ref().is_err_and(|status| status.code() == Code::ERPCAUTH));
        let what = if is_refused {
            "the nodes refuse this client"
        } else {
            "no node answers; start `ucblk cluster`, or check --nodes"
        };
        ensure!(errors.len() < self.0.len(), "{what} ({})", errors.join("; "));
        Ok(self)
    }

    /// All volumes, sorted by name.
    pub fn volumes(&self) -> Vec<Found<'_>> {
        let mut volumes = BTreeMap::new();
        for (address, node) in self.nodes() {
            for (volume, replica) in
                node.replicas.iter().filter_map(|replica| Some((replica.volume.as_ref()?, replica)))
            {
                let found =
                    volumes.entry(volume.id).or_insert_with(|| Found { volume: volume.clone(), replicas: Vec::new() });
                if found.volume.size < volume.size {
                    found.volume = volume.clone();
                }
                found.replicas.push((address, node.node, replica));
            }
        }
        let mut volumes: Vec<_> = volumes.into_values().collect();
        volumes.sort_by(|a, b| a.volume.name.cmp(&b.volume.name));
        volumes
    }

    /// The volume with this name or id.
    pub fn find(&self, name: &str) -> Result<Found<'_>> {
        let is_meant = |found: &Found<'_>| found.volume.name == name || format!("{:016x}", found.volume.id) == name;
        let mut found = self.volumes().into_iter().filter(is_meant);
        match (found.next(), found.next()) {
            (Some(found), None) => Ok(found),
            (None, _) if self.errors().is_empty() => bail!("there is no volume {name:?}; see `ucblk list`"),
            (None, _) => bail!(
                "the nodes that answer have no volume {name:?}, but others do not answer ({})",
                self.errors().join("; ")
            ),
            _ => bail!("several volumes are named {name:?}; give the id that `ucblk list` shows"),
        }
    }
}

impl<'a> Found<'a> {
    /// The replica with the newest knowledge, which is the leader if that has answered.
    pub fn best(&self) -> Option<&'a ReplicaInfo> {
        let rank = |replica: &&ReplicaInfo| (replica.term, replica.role() == Role::Leader, replica.applied);
        self.replicas
            .iter()
            .map(|(.., replica)| *replica)
            .filter(|replica| replica.role() != Role::Empty)
            .max_by_key(rank)
    }

    /// The members according to [`Self::best`]. A volume whose creation was interrupted has none.
    pub fn members(&self) -> Members {
        self.best().and_then(|best| best.members.clone()).unwrap_or_default()
    }

    /// The address and the state of a replica, if its node has answered.
    pub fn replica(&self, id: u64) -> Option<(&'a str, &'a ReplicaInfo)> {
        self.replicas
            .iter()
            .find(|(.., replica)| replica.replica == id)
            .map(|(address, _, replica)| (*address, *replica))
    }
}
