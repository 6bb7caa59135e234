//! The result of a run. Its fields are those of `--json`.

use serde::Serialize;

use super::{
    counters::Counters,
    finding::Finding,
    inventory::{Inventory, Port},
    protocol::Ucx,
    trial::{Figures, Trial},
};

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) seconds: f64,
    /// Of the large transfers, bytes.
    pub(super) size: usize,
    /// How many hosts did not take part. Each has a finding.
    pub(super) absent_hosts: usize,
    pub(super) findings: Vec<Finding>,
    /// Rails refer to these by their index.
    pub(super) hosts: Vec<HostReport>,
    pub(super) rails: Vec<RailReport>,
}

impl Report {
    pub(super) fn name(&self, host: usize) -> &str {
        &self.hosts[host].inventory.name
    }

    /// The indices of the hosts, in the order of their names.
    pub(super) fn hosts_in_order(&self) -> Vec<usize> {
        let mut hosts: Vec<_> = (0..self.hosts.len()).collect();
        hosts.sort_by_cached_key(|host| natural_key(self.name(*host)));
        hosts
    }
}

/// Sorts `node2` before `node10`.
pub(super) fn natural_key(name: &str) -> Vec<(Option<u64>, &[u8])> {
    let pieces = name.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    pieces.map(|piece| (String::from_utf8_lossy(piece).parse().ok(), piece)).collect()
}

#[derive(Serialize)]
pub(super) struct HostReport {
    pub(super) address: String,
    #[serde(flatten)]
    pub(super) inventory: Inventory,
    pub(super) ucx: Option<Ucx>,
}

#[derive(Serialize)]
pub(super) struct RailReport {
    pub(super) name: String,
    pub(super) rounds: usize,
    pub(super) ports: Vec<PortReport>,
    pub(super) incast: Option<Incast>,
    pub(super) trials: Vec<Trial>,
}

#[derive(Serialize)]
pub(super) struct PortReport {
    pub(super) host: usize,
    pub(super) name: String,
    pub(super) figures: Option<Figures>,
    /// The bandwidth divided by the port's rate.
    pub(super) share_of_rate: Option<f64>,
    /// Their increase while the rail was tested.
    pub(super) counters: Counters,
}

impl PortReport {
    pub(super) fn new(host: usize, port: &Port, figures: Option<Figures>, counters: Counters) -> Self {
        let share_of_rate = figures.zip(port.rate_gbit_s).map(|(figures, rate)| figures.gbit_s / rate);
        Self { host, name: port.name.clone(), figures, share_of_rate, counters }
    }
}

/// The bandwidth of many clients that call one server.
#[derive(Serialize)]
pub(super) struct Incast {
    pub(super) server: usize,
    pub(super) clients: usize,
    pub(super) gbit_s: f64,
    pub(super) slowest_gbit_s: f64,
    pub(super) fastest_gbit_s: f64,
}

impl Incast {
    /// `None` unless a client has a rate.
    pub(super) fn new(server: usize, gbit_s: &[f64]) -> Option<Self> {
        Some(Self {
            server,
            clients: gbit_s.len(),
            gbit_s: gbit_s.iter().sum(),
            slowest_gbit_s: gbit_s.iter().copied().reduce(f64::min)?,
            fastest_gbit_s: gbit_s.iter().copied().reduce(f64::max)?,
        })
    }
}
