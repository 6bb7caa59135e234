//! What limits the number of RDMA connections in a large job: the cards' queue pairs, and the kernel's table of neighbours.

use std::collections::{BTreeMap, BTreeSet};

use super::{Evidence, Finding};

/// The most queue pairs that a connection takes by default: two paths on each of two ports.
const QUEUE_PAIRS_EACH: u32 = 4;

/// The kernel's names for a family of addresses, and the length of one in bits.
const TABLES: [(&str, &str, u32); 2] = [("ipv4", "arp_cache", 32), ("ipv6", "ndisc_cache", 128)];

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    queue_pairs(evidence)
        .into_iter()
        .chain(TABLES.into_iter().filter_map(|table| neighbours(evidence, table)))
        .collect()
}

fn queue_pairs(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut by_limit: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for device in evidence.devices.iter().filter(|device| device.other_purpose.is_none()) {
        if let Some(limit) = evidence.facts().and_then(|facts| facts.queue_pairs.get(&device.name)) {
            by_limit.entry(*limit).or_default().push(&device.name);
        }
    }

    let finding = |(limit, names): (u32, Vec<&str>)| {
        let connections = limit / QUEUE_PAIRS_EACH;
        Finding::info("queue-pairs", format!("{}: a card has {limit} queue pairs for all processes", names.join(", ")))
            .effect(format!("that is enough for about {connections} connections, which take up to {QUEUE_PAIRS_EACH} each"))
            .fix("in a larger job, connect each process to fewer peers, or spread the processes over the cards with UCX_NET_DEVICES")
    };
    by_limit.into_iter().map(finding).collect()
}

/// Each RoCE peer in a port's own subnet takes an entry. A container does not see the limit.
fn neighbours(evidence: &Evidence<'_>, (family, table, bits): (&str, &str, u32)) -> Option<Finding> {
    let ports = evidence.devices.iter().filter(|device| device.is_usable()).flat_map(|device| &device.ports);
    let subnets = ports.filter(|port| port.is_ethernet).filter_map(|port| port.subnet(evidence.machine));
    let subnets: BTreeSet<_> = subnets.filter(|(network, _)| network.is_ipv4() == (bits == 32)).collect();
    let addresses =
        subnets.iter().map(|(_, prefix)| 2_u64.saturating_pow(bits - prefix)).reduce(u64::saturating_add)?;

    let limit = evidence.machine.number(&format!("/proc/sys/net/{family}/neigh/default/gc_thresh3"))?;
    let what = format!("the kernel's table of {family} neighbours has {limit} entries for all interfaces");
    let finding = match overflows(evidence, table) {
        Some(count @ 1..) => Finding::warning("neighbours", format!("{what}, and has overflowed {count} times")),
        _ if addresses <= limit.unsigned_abs() => return Some(Finding::ok("neighbours", what)),
        _ => Finding::info("neighbours", format!("{what}, and the subnets of the RoCE ports have more addresses")),
    };

    let setting = format!("net.{family}.neigh.default.gc_thresh");
    let more = limit.saturating_mul(2).max(16_384);
    Some(
        finding
            .effect("with more peers than that in those subnets, new connections fail or use TCP")
            .fix(format!("sysctl -w {setting}2={} {setting}3={more}", more / 2)),
    )
}

/// The file has a line of names, and one of hexadecimal counts for each processor.
fn overflows(evidence: &Evidence<'_>, table: &str) -> Option<u64> {
    let text = evidence.machine.text(&format!("/proc/net/stat/{table}"))?;
    let mut lines = text.lines().map(str::split_whitespace);
    let column = lines.next()?.position(|name| name == "table_fulls")?;
    lines.filter_map(|mut counts| u64::from_str_radix(counts.nth(column)?, 16).ok()).reduce(u64::saturating_add)
}
