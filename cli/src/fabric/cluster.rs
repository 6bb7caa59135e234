//! The coordinator's connections to all agents. A host that stops answering is left out from then on.

use std::{cell::OnceCell, collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use ucrpc::{Code, Status, transport::ClusterKey};

use super::{
    counters::Counters,
    finding::{Cause, Finding},
    inventory::Inventory,
    names,
    protocol::{Order, Purpose, Settings, Step, Ucx, random},
    rails::Hosts,
    remote::Remote,
    trial::{Fault, Figures},
};

/// How much longer than its probe an agent may take, besides the time to reach a peer. It notices a hung probe within this time.
const AGENT_MARGIN: Duration = Duration::from_secs(20);

/// The [steps](Step) that test ports. Tests put a simulation in place of the [`Cluster`]. Each result is `None` if the host is lost.
pub(super) trait Agents {
    fn is_present(&self, host: usize) -> bool;
    async fn open(&self, host: usize, port: Option<&str>) -> Option<Result<Option<Ucx>, String>>;
    async fn count(&self, host: usize) -> Option<Counters>;
    async fn check(&self, client: usize, server: usize, purpose: Purpose) -> Option<Result<(), Fault>>;
    async fn measure(&self, client: usize) -> Option<Result<Figures, Fault>>;
}

pub(super) struct Cluster {
    run: u64,
    settings: Settings,
    members: Vec<Member>,
    pub(super) hosts: Hosts,
}

struct Member {
    address: String,
    remote: Remote,
    lost: OnceCell<Status>,
}

impl Cluster {
    /// Begins a run on the agents at these addresses. Returns a finding for each that does not take part.
    pub(super) async fn begin(addresses: Vec<String>, key: &ClusterKey, settings: Settings) -> (Self, Vec<Finding>) {
        let run = random();
        let begin = async |address: &String| -> Result<(Remote, Inventory), Status> {
            let remote = Remote::connect(address, key, settings.timeout).await?;
            let inventory = remote.ask(&Order::Begin(run, settings), settings.timeout).await?;
            Ok((remote, inventory))
        };
        let answers = join_all(addresses.iter().map(begin)).await;

        let mut cluster = Self { run, settings, members: Vec::new(), hosts: Hosts::new() };
        let mut absent = Vec::new();
        for (address, answer) in addresses.into_iter().zip(answers) {
            match answer {
                Ok((remote, inventory)) => {
                    cluster.hosts.insert(cluster.members.len(), inventory);
                    cluster.members.push(Member { address, remote, lost: OnceCell::new() });
                }
                Err(status) => {
                    absent.push(Finding { address: Some(address.clone()), ..refusal(&status).host(&address) })
                }
            }
        }
        cluster.make_names_unique();
        (cluster, absent)
    }

    fn make_names_unique(&mut self) {
        let mut counts = BTreeMap::new();
        for host in self.hosts.values() {
            *counts.entry(host.name.clone()).or_insert(0) += 1;
        }
        for (host, member) in self.hosts.values_mut().zip(&self.members) {
            if counts[&host.name] > 1 {
                host.name = format!("{} ({})", host.name, member.address);
            }
        }
    }

    pub(super) fn name(&self, host: usize) -> &str {
        &self.hosts[&host].name
    }

    pub(super) fn address(&self, host: usize) -> &str {
        &self.members[host].address
    }

    /// An address such as `127.0.0.1:7472`, at which another host of the run would find its own agent.
    pub(super) fn misleading_address(&self) -> Option<&str> {
        let host_name = |host| self.name(host).split(" (").next();
        let local = self.hosts.keys().copied().find(|host| names::is_loopback(self.address(*host)))?;
        let is_elsewhere =
            |host: &usize| !self.members[*host].remote.ip.is_loopback() && host_name(*host) != host_name(local);
        self.hosts.keys().any(is_elsewhere).then(|| self.address(local))
    }

    /// `None` if the host is lost.
    async fn ask<T: DeserializeOwned>(&self, host: usize, step: Step) -> Option<T> {
        if !self.is_present(host) {
            return None;
        }

        let limit = match step {
            Step::Open(_) | Step::Check(..) | Step::Measure => {
                self.settings.task_limit() + self.settings.timeout * 3 + AGENT_MARGIN
            }
            Step::Renew | Step::Count | Step::Admit | Step::End => self.settings.timeout,
        };
        let member = &self.members[host];
        let order = Order::Step(self.run, step);

        // A failed renewal reveals a hung host long before the limit of a long step.
        let lost = async {
            while self.is_present(host) {
                tokio::time::sleep(self.settings.timeout).await;
            }
        };
        tokio::select! {
            reply = member.remote.ask(&order, limit) => reply.map_err(|status| member.lost.set(status)).ok(),
            () = lost => None,
        }
    }

    /// Renews all leases until `work` is done.
    pub(super) async fn renew_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                tokio::time::sleep(self.settings.timeout).await;
                self.tell_all(Step::Renew).await;
            }
        };
        tokio::select! {
            done = work => done,
            never = renew => never,
        }
    }

    pub(super) async fn tell_all(&self, step: Step) {
        join_all(self.hosts.keys().map(|host| self.ask::<()>(*host, step.clone()))).await;
    }

    /// A finding for each host that was lost during the run.
    pub(super) fn losses(&self) -> impl Iterator<Item = Finding> {
        self.members.iter().enumerate().filter_map(|(host, member)| {
            let what = format!("the agent has stopped answering: {}", member.lost.get()?.message());
            Some(Finding::error(Cause::Missing, what).host(self.name(host)))
        })
    }
}

impl Agents for Cluster {
    fn is_present(&self, host: usize) -> bool {
        self.members[host].lost.get().is_none()
    }

    async fn open(&self, host: usize, port: Option<&str>) -> Option<Result<Option<Ucx>, String>> {
        self.ask(host, Step::Open(port.map(str::to_owned))).await
    }

    async fn count(&self, host: usize) -> Option<Counters> {
        self.ask(host, Step::Count).await
    }

    async fn check(&self, client: usize, server: usize, purpose: Purpose) -> Option<Result<(), Fault>> {
        self.ask(client, Step::Check(self.address(server).to_owned(), purpose)).await
    }

    async fn measure(&self, client: usize) -> Option<Result<Figures, Fault>> {
        self.ask(client, Step::Measure).await
    }
}

fn refusal(status: &Status) -> Finding {
    match status.code() {
        Code::ERPCAUTH => Finding::error(Cause::Key, "the cluster key differs from that of this command"),
        Code::EEXIST => Finding::error(Cause::Busy, status.message()),
        Code::ENOSERVICE | Code::ENOMETHOD => {
            Finding::error(Cause::Missing, "this server is not `ucrpc fabric --agent`")
        }
        _ => Finding::error(Cause::Missing, format!("no agent answers: {}", status.message())),
    }
}
