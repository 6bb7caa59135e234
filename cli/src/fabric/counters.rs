//! The counters of an RDMA port, by the names that InfiniBand's core, `mlx5` and Soft-RoCE give them in sysfs, and those of TCP.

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
    &["local_ack_timeout_err", "roce_adp_retrans", "duplicate_request", "completer_retry_err", TCP_RESENT];
pub(super) const CONGESTION: &[&str] =
    &["np_ecn_marked_roce_packets", "np_cnp_sent", "rp_cnp_handled", "port_xmit_wait", "port_xmit_discards"];

/// InfiniBand's error counters stop at these values, until somebody resets them.
const MAXIMA: [(&str, u64); 5] = [
    ("symbol_error", 0xffff),
    ("port_rcv_errors", 0xffff),
    ("link_downed", 0xff),
    ("link_error_recovery", 0xff),
    ("local_link_integrity_errors", 0xf),
];

const TCP_SENT: &str = "TCPOrigDataSent";
const TCP_RESENT: &str = "RetransSegs";
/// Segments that the peer has got twice, because they were only late. Linux has this counter since 5.9.
const TCP_RESENT_IN_VAIN: &str = "TCPDSACKRecvSegs";
/// Fewer lost segments than this say nothing about their share.
const MIN_TCP_LOSSES: u64 = 10;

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

    /// Reads those of all TCP connections in this network namespace.
    pub(super) fn of_tcp(machine: &Machine) -> Self {
        let mut counters = BTreeMap::new();
        for text in ["/proc/net/snmp", "/proc/net/netstat"].iter().filter_map(|file| machine.text(file)) {
            // A line of names comes before each line of values.
            let lines = text.lines().zip(text.lines().skip(1)).step_by(2);
            for (name, value) in lines.flat_map(|(names, values)| names.split(' ').zip(values.split(' '))) {
                if [TCP_SENT, TCP_RESENT, TCP_RESENT_IN_VAIN].contains(&name) {
                    counters.extend(value.parse().map(|value| (name.to_owned(), value)));
                }
            }
        }
        Self(counters)
    }

    /// The share of TCP's segments that were lost, if this increase has enough of them.
    pub(super) fn tcp_loss(&self) -> Option<f64> {
        let lost = self.0.get(TCP_RESENT)?.saturating_sub(*self.0.get(TCP_RESENT_IN_VAIN)?);
        let sent = *self.0.get(TCP_SENT)?;
        (lost >= MIN_TCP_LOSSES).then(|| lost as f64 / sent.max(lost) as f64)
    }

    /// The name of an error counter that can rise no further.
    pub(super) fn saturated(&self) -> Option<&'static str> {
        MAXIMA.iter().find(|(name, most)| self.0.get(*name) == Some(most)).map(|(name, _)| *name)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_that_were_only_late_are_not_lost() {
        let root = tempfile::tempdir().expect("a folder");
        std::fs::create_dir_all(root.path().join("proc/net")).expect("a folder");
        let loss = |resent: u64, in_vain: u64| {
            let snmp = format!("Ip: Forwarding\nIp: 1\nTcp: MaxConn RetransSegs\nTcp: -1 {resent}\n");
            let netstat = format!("TcpExt: TCPOrigDataSent TCPDSACKRecvSegs\nTcpExt: 1000 {in_vain}\n");
            std::fs::write(root.path().join("proc/net/snmp"), snmp).expect("a file");
            std::fs::write(root.path().join("proc/net/netstat"), netstat).expect("a file");
            Counters::of_tcp(&Machine::new(Some(root.path().to_owned()))).tcp_loss()
        };
        assert_eq!([loss(60, 10), loss(60, 55), loss(9, 0)], [Some(0.05), None, None]);
    }
}
