//! The first rank's list of the other ranks of a job.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use tokio::sync::watch;
use ucrpc::Status;

use super::{
    finding::{Cause, Finding},
    protocol::{Join, Order},
};

/// The longest order of a peer without the key that is read, bytes.
const MAX_REFUSED_ORDER: usize = 512;

pub(super) struct Roster {
    size: usize,
    ranks: watch::Sender<Ranks>,
}

#[derive(Default)]
struct Ranks {
    joined: BTreeMap<usize, (IpAddr, Join)>,
    /// The names that peers without the key have given. Anybody can claim one, so they only explain a rank that stays missing.
    refused: BTreeMap<usize, String>,
}

impl Roster {
    pub(super) fn new(size: usize) -> Self {
        Self { size, ranks: watch::Sender::default() }
    }

    pub(super) fn join(&self, join: Join, from: IpAddr) -> Result<(), Status> {
        if !(1..self.size).contains(&join.rank) {
            return Err(Status::invalid_argument(format!("this job has only {} ranks", self.size)));
        }
        self.ranks.send_modify(|ranks| drop(ranks.joined.insert(join.rank, (from, join))));
        Ok(())
    }

    pub(super) fn note_refusal(&self, order: &[u8]) {
        if order.len() > MAX_REFUSED_ORDER {
            return;
        }
        let Ok(Order::Join(join)) = serde_json::from_slice(order) else { return };
        if join.rank < self.size {
            self.ranks.send_modify(|ranks| drop(ranks.refused.insert(join.rank, join.name)));
        }
    }

    /// Waits for all ranks. Returns the addresses of their agents, beginning with `own`, and a finding for each absent rank.
    pub(super) async fn wait(&self, own: SocketAddr, limit: Duration) -> (Vec<String>, Vec<Finding>) {
        let mut changes = self.ranks.subscribe();
        let _ = tokio::time::timeout(limit, changes.wait_for(|ranks| ranks.joined.len() + 1 == self.size)).await;
        let ranks = self.ranks.borrow();

        // Ranks on this host may have come over loopback, where those on other hosts would not find them.
        let reached_at = ranks.joined.values().map(|(_, join)| join.first).min_by_key(IpAddr::is_loopback);
        let here = if own.ip().is_unspecified() { reached_at.unwrap_or(Ipv4Addr::LOCALHOST.into()) } else { own.ip() };
        let mut addresses = vec![SocketAddr::new(here, own.port()).to_string()];
        let mut absent = Vec::new();

        for rank in 1..self.size {
            if let Some((from, join)) = ranks.joined.get(&rank) {
                addresses.push(SocketAddr::new(if from.is_loopback() { here } else { *from }, join.port).to_string());
            } else if let Some(name) = ranks.refused.get(&rank) {
                absent.push(
                    Finding::error(Cause::Key, "the cluster key is missing, or differs from that of rank 0").host(name),
                );
            } else {
                let what = format!("the process has not reached rank 0 within {limit:?}");
                absent.push(Finding::error(Cause::Missing, what).host(&format!("rank {rank}")));
            }
        }
        (addresses, absent)
    }
}
