//! The sizes of UCX's queues on RDMA devices, and the locked memory that a worker needs for them.
//!
//! With small queues, a worker reserves 12 MiB for each port, or 16 MiB on NVIDIA's cards, and 8 MiB more with DC.
//!
//! UCX has no safe way to limit its receive buffers, or its send buffers over UD. They can outgrow a worker's reserve
//! if many hundreds of attachments wait for `receive_attachment` at once, or with `UCX_TLS=ud` and many busy
//! connections. The last eighth of the limit on locked memory is left for that. If it is not enough, UCX logs errors
//! and the worker can stall.

use std::collections::{BTreeMap, BTreeSet};

use super::{conf::memory_size, lanes::allows};

/// When this many descriptors are lent out, further payloads are copied, whatever their length. An application that
/// keeps messages for long must not use up UCX's receive memory (2 MiB at 8 KiB each).
pub(super) const LENT_MAX: usize = 256;

/// Receive buffers that hold announcements and messages which are not handled yet.
const IN_TRANSIT: u64 = 64;

/// What UCX keeps next to each buffer, bytes, at most.
const DESCRIPTOR: u64 = 448;

/// What a worker pins on a port in addition to its queues' buffers, bytes: completion queues and buffers for headers.
const OTHER: u64 = 1 << 20;

/// UCX rounds a pool's chunk up to huge pages, unless that would double its size.
const HUGE_PAGE: u64 = 2 << 20;

/// A setting: the transports that it is for, its name, and its value.
type Setting = (&'static str, &'static str, &'static str);

/// Small queues. The settings of a group depend on each other, so a group is left alone if the user has set one of its names.
const SMALL: [(&[&str], &[Setting]); 2] = [
    (
        &["RX_QUEUE_LEN", "RX_BUFS_GROW", "RX_MAX_BUFS"],
        &[("IB_", "RX_QUEUE_LEN", "256"), ("IB_", "RX_BUFS_GROW", "96")],
    ),
    (
        &["TX_BUFS_GROW", "TX_MAX_BUFS", "TX_CQ_MODERATION", "ZCOPY_THRESH"],
        &[
            ("IB_", "TX_BUFS_GROW", "96"),
            // UD must not have this limit: it aborts the process if it gets no buffer for an acknowledgement.
            ("RC_", "TX_MAX_BUFS", "288"),
            // Sends must run out of completions before they run out of buffers. A short message needs no buffer, so it would
            // overtake those that wait for one, and a UCX with assertions aborts on that.
            ("RC_", "TX_CQ_LEN", "288"),
            // Every send reports its completion. Otherwise idle endpoints could hold all of these buffers.
            ("RC_", "TX_CQ_MODERATION", "0"),
        ],
    ),
];

/// The size of the queues for which the user has set none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueSize {
    /// UCX's own, with which a worker pins 74 MiB on each port.
    Usual,
    Small,
}

/// The settings of the queues: the user's, and ours where the user has none.
#[derive(Debug)]
pub(super) struct Queues {
    settings: BTreeMap<String, String>,
    ours: Vec<(String, &'static str)>,
}

impl Queues {
    /// `user` has UCX's variables and the settings of its files, and `tls` is the value of `UCX_TLS`. `size` is `None` without a
    /// usable port.
    pub(super) fn new(user: &BTreeMap<String, String>, tls: &str, size: Option<QueueSize>, has_mlx5: bool) -> Self {
        let is_set = |name: &&str| user.keys().any(|key| key.starts_with("UCX_") && key.ends_with(name));
        // UCX warns about a setting for a transport that it does not use.
        let is_used = |(prefix, ..): &&Setting| *prefix != "RC_" || allows(tls, "rc") || allows(tls, "dc");
        let is_tight = size == Some(QueueSize::Small);
        let groups = SMALL.iter().filter(|(names, _)| is_tight && !names.iter().any(is_set));
        // UCX asserts that the completion queue is at least as long as the send queue.
        let has_own_lengths = ["TX_CQ_LEN", "TX_QUEUE_LEN"].iter().any(is_set);
        let is_open = |(_, name, _): &&Setting| *name != "TX_CQ_LEN" || !has_own_lengths;
        let chosen = groups.flat_map(|(_, settings)| *settings).filter(is_used).filter(is_open);
        let mut ours: Vec<_> = chosen.map(|(prefix, name, value)| (format!("{prefix}{name}"), *value)).collect();

        // `rc_mlx5` takes a completion for each block of 64 bytes in a send queue. One silent peer must not get all of them.
        let has_few_completions = ours.iter().any(|(name, _)| name == "RC_TX_CQ_LEN");
        if has_few_completions && has_mlx5 && !is_set(&"TX_MAX_BB") {
            ours.push(("RC_TX_MAX_BB".into(), "128"));
        }

        // Otherwise UCX registers each eager message, and a pool for their headers that has no limit.
        if size.is_some() && !user.contains_key("UCX_ZCOPY_THRESH") {
            ours.push(("ZCOPY_THRESH".into(), "inf"));
        }

        let mut settings = user.clone();
        settings.extend(ours.iter().map(|(name, value)| (format!("UCX_{name}"), (*value).to_owned())));
        Self { settings, ours }
    }

    /// The names and values to give to `ucp_config_modify`.
    pub(super) fn ours(&self) -> impl Iterator<Item = (&str, &str)> {
        self.ours.iter().map(|(name, value)| (name.as_str(), *value))
    }

    /// Returns true if UCX copies all eager messages, and so never registers their memory.
    pub(super) fn copy_eager_messages(&self) -> bool {
        self.settings.get("UCX_ZCOPY_THRESH").is_some_and(|value| value == "inf")
    }

    /// The bytes that a worker pins under load. `resources` are the context's transports with their RDMA ports.
    pub(super) fn worker_size<'a>(&self, resources: impl Iterator<Item = (&'a str, &'a str)>) -> u64 {
        // Of `rc_verbs` and `rc_mlx5`, endpoints use only one. Both kinds of UD fill their queues even without endpoints.
        let mut families = BTreeMap::new();
        for (transport, port) in resources {
            let group = if family(transport) == "rc" { "rc" } else { transport };
            let size: &mut u64 = families.entry((port, group)).or_default();
            *size = self.interface_size(transport).max(*size);
        }
        let ports = families.keys().map(|(port, _)| port).collect::<BTreeSet<_>>().len() as u64;
        families.values().sum::<u64>() + ports * OTHER
    }

    fn interface_size(&self, transport: &str) -> u64 {
        let is_datagram = family(transport) == "ud";
        // UCX has 32 bits for these. Zero and -1 leave the choice to it.
        let get = |name| self.value(transport, name).and_then(memory_size).filter(|n| (1..1 << 31).contains(n));
        let segment = get("SEG_SIZE").unwrap_or(8256);
        let buffer = DESCRIPTOR + if is_datagram { segment.min(4096) } else { segment };
        let pool = |buffers: u64, grow: u64| {
            let chunk = grow * buffer;
            buffers.div_ceil(grow) * if chunk > HUGE_PAGE / 2 { chunk.next_multiple_of(HUGE_PAGE) } else { chunk }
        };
        let queue = get("RX_QUEUE_LEN").unwrap_or(4096);
        let grow = get("RX_BUFS_GROW").unwrap_or(if queue < 1024 { 1024 } else { queue + queue / 10 });
        let sends = get("TX_MAX_BUFS").unwrap_or(if is_datagram { 256 } else { 1024 });
        pool(queue + LENT_MAX as u64 + IN_TRANSIT, grow) + pool(sends, get("TX_BUFS_GROW").unwrap_or(1024))
    }

    /// The value for a transport. The most specific name wins.
    fn value(&self, transport: &str, name: &str) -> Option<&str> {
        let (own, family) = (transport.to_ascii_uppercase(), family(transport).to_ascii_uppercase());
        let shared = if family == "DC" { "RC" } else { &family };
        let names = [&own, &family, shared, "IB"].map(|prefix: &str| format!("UCX_{prefix}_{name}"));
        let general = format!("UCX_{name}");
        names.iter().chain([&general]).find_map(|name| self.settings.get(name)).map(String::as_str)
    }
}

/// `rc` for `rc_verbs`.
fn family(transport: &str) -> &str {
    transport.split('_').next().unwrap_or(transport)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERBS: [(&str, &str); 2] = [("rc_verbs", "rxe0:1"), ("ud_verbs", "rxe0:1")];

    fn queues(user: &[(&str, &str)], tls: &str, size: Option<QueueSize>) -> Queues {
        let user = user.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Queues::new(&user, tls, size, false)
    }

    #[test]
    fn queues_are_small_only_under_a_tight_limit() {
        assert_eq!(queues(&[], "", None).ours().count(), 0);
        let usual = queues(&[], "", Some(QueueSize::Usual));
        assert_eq!((usual.ours().count(), usual.copy_eager_messages()), (1, true));
        // UCX 1.13 pins 74 MiB.
        assert!((74..80).contains(&(usual.worker_size(VERBS.into_iter()) >> 20)));
        let small = queues(&[], "", Some(QueueSize::Small));
        let one = small.worker_size(VERBS.into_iter());
        assert!(small.copy_eager_messages() && one < 14 << 20, "a worker must fit into the least limit: {one}");
        let more = [("rc_mlx5", "rxe0:1"), ("rc_verbs", "rxe1:1"), ("ud_verbs", "rxe1:1")];
        assert_eq!(small.worker_size(VERBS.into_iter().chain(more)), 2 * one);
        assert!(queues(&[], "ud", Some(QueueSize::Small)).ours().all(|(name, _)| !name.starts_with("RC_")));
    }

    #[test]
    fn an_mlx5_card_has_a_second_ud_and_a_limit_for_each_endpoint() {
        let of = |size, has_mlx5| Queues::new(&BTreeMap::new(), "rc,ud", Some(size), has_mlx5);
        let [usual, small, other] =
            [of(QueueSize::Usual, true), of(QueueSize::Small, true), of(QueueSize::Small, false)];

        let mib = |queues: &Queues| queues.worker_size(VERBS.into_iter().chain([("ud_mlx5", "rxe0:1")])) >> 20;
        assert_eq!([&usual, &small].map(mib), [101, 15]);

        let is_limited = |queues: Queues| queues.ours().any(|(name, _)| name == "RC_TX_MAX_BB");
        assert_eq!([usual, small, other].map(is_limited), [false, true, false]);
    }

    #[test]
    fn the_users_sizes_win_and_are_counted() {
        let long = queues(&[("UCX_RC_VERBS_RX_QUEUE_LEN", "16384")], "", Some(QueueSize::Small));
        assert!(long.ours().all(|(name, _)| !name.contains("RX_")) && long.copy_eager_messages());
        assert!(long.worker_size(VERBS.into_iter()) > 16384 * 8256 + 4096 * 4096);
        let zero_copy = queues(&[("UCX_ZCOPY_THRESH", "1k")], "", Some(QueueSize::Small));
        assert!(zero_copy.ours().all(|(name, _)| name.contains("RX_")) && !zero_copy.copy_eager_messages());
        let has_short_completions = |queues: &Queues| queues.ours().any(|(name, _)| name == "RC_TX_CQ_LEN");
        assert!(has_short_completions(&long));
        for name in ["UCX_RC_TX_QUEUE_LEN", "UCX_RC_VERBS_TX_CQ_LEN"] {
            let own = queues(&[(name, "1024")], "", Some(QueueSize::Small));
            assert!(!has_short_completions(&own) && own.copy_eager_messages());
        }
    }
}
