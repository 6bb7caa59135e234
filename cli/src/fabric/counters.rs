//! The counters of an RDMA port, by the names that InfiniBand's core, `mlx5` and Soft-RoCE give them in sysfs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::doctor::machine::Machine;

/// Faults of the link itself.
pub(super) const LINK_ERRORS: &[&str] =
    &["symbol_error", "port_rcv_errors", "link_downed", "link_error_recovery", "local_link_integrity_errors"];
/// A packet was missing when a later one arrived.
pub(super) const SEQUENCE_ERRORS: &[&str] =
    &["out_of_sequence", "packet_seq_err", "implied_nak_seq_err", "out_of_seq_request", "rcvd_seq_err"];
/// Other signs of retransmission. A peer that is only late causes them too.
pub(super) const RETRIES: &[&str] =
    &["local_ack_timeout_err", "roce_adp_retrans", "duplicate_request", "completer_retry_err"];
pub(super) const CONGESTION: &[&str] =
    &["np_ecn_marked_roce_packets", "np_cnp_sent", "rp_cnp_handled", "port_xmit_wait", "port_xmit_discards"];

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Counters(pub(super) BTreeMap<String, u64>);

impl Counters {
    /// Reads those that a port such as `mlx5_0:1` has.
    pub(super) fn read(machine: &Machine, port: &str) -> Self {
        let base = format!("/sys/class/infiniband/{}", port.replace(':', "/ports/"));
        let mut counters = BTreeMap::new();
        for name in [LINK_ERRORS, SEQUENCE_ERRORS, RETRIES, CONGESTION].concat() {
            let read = |folder| machine.text(&format!("{base}/{folder}/{name}"))?.parse().ok();
            if let Some(value) = read("hw_counters").or_else(|| read("counters")) {
                counters.insert(name.to_owned(), value);
            }
        }
        Self(counters)
    }

    /// The increase of each counter since an earlier reading.
    pub(super) fn since(&self, earlier: &Self) -> Self {
        let increase = |(name, now): (&String, &u64)| Some((name.clone(), now.saturating_sub(*earlier.0.get(name)?)));
        Self(self.0.iter().filter_map(increase).collect())
    }

    /// The sum of these counters. `None` if the port has none of them.
    pub(super) fn sum(&self, names: &[&str]) -> Option<u64> {
        names.iter().filter_map(|name| self.0.get(*name).copied()).reduce(u64::saturating_add)
    }
}
