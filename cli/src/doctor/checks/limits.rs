//! Limits of the process: locked memory, open files, address space, CPUs.

use super::{Evidence, Finding};
use crate::doctor::machine::bytes;

/// The number of `CAP_IPC_LOCK`. A process that has it may lock any amount of memory.
const IPC_LOCK: u32 = 14;
/// How the kernel names the initial user namespace, the only one in which that capability counts.
const INITIAL_NAMESPACE: &str = "user:[4026531837]";
/// Below this limit of locked memory, bytes, the transport does not open RDMA devices.
const MEMLOCK_LEAST: u64 = 16 << 20;
/// From this limit for each device on, the eight default dispatchers have room for their UCX workers.
const MEMLOCK_ENOUGH: u64 = 256 << 20;
/// From this limit for each device on, the transport leaves UCX's queues as large as they are.
const MEMLOCK_ROOMY: u64 = 4 << 30;
/// Descriptors that a process uses before its first connection.
const BASE: u64 = 64;
/// The limit on open files that the doctor recommends.
const MANY_FILES: u64 = 1 << 20;
/// Dispatchers that a program has by default at most.
const DISPATCHERS: usize = 4;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    [memlock(evidence), files(evidence), address_space(evidence), cpus(evidence), quota(evidence)]
        .into_iter()
        .flatten()
        .collect()
}

fn memlock(evidence: &Evidence<'_>) -> Option<Finding> {
    let limit = evidence.machine.limit("Max locked memory")?;
    let devices = evidence.devices.iter().filter(|device| device.is_usable()).count().max(1) as u64;
    let Some(soft) = limit.soft.filter(|soft| *soft / devices < MEMLOCK_ROOMY) else {
        return Some(Finding::ok("memlock", "this process may lock enough memory"));
    };
    let mut what = format!("this process may lock only {} of memory", bytes(soft));
    if evidence.machine.has_capability(IPC_LOCK) {
        if evidence.machine.link("/proc/self/ns/user").is_none_or(|name| name == INITIAL_NAMESPACE) {
            return Some(
                Finding::info("memlock", format!("{what}, but CAP_IPC_LOCK lifts the limit"))
                    .effect("none for this user; the limit holds for processes without that capability"),
            );
        }
        what.push_str(", and CAP_IPC_LOCK does not lift the limit in a user namespace");
    }
    if evidence.devices.is_empty() {
        return Some(Finding::info("memlock", what).effect("none without an RDMA device"));
    }
    if devices > 1 {
        what = format!(
            "{what}; memory counts once for each of the {devices} usable RDMA devices, unless UCX_NET_DEVICES leaves some out"
        );
    }
    let finding = if soft < MEMLOCK_LEAST {
        Finding::error("memlock", what).effect("RDMA is not used: auto:// uses TCP, and ucx:// fails")
    } else if soft / devices < MEMLOCK_ENOUGH {
        Finding::warning("memlock", what)
            .effect("dispatchers that find no room for a UCX worker use TCP, and large transfers are often copied")
    } else {
        Finding::info("memlock", what)
            .effect("UCX's queues are smaller, and transfers that exceed the limit are copied")
    };
    Some(finding.fix(
        "ulimit -l unlimited. Permanently: LimitMEMLOCK=infinity in the systemd unit, '* - memlock unlimited' in \
         /etc/security/limits.d/rdma.conf, or docker run --ulimit memlock=-1",
    ))
}

fn files(evidence: &Evidence<'_>) -> Option<Finding> {
    let limit = evidence.machine.limit("Max open files")?;
    let Some(soft) = limit.soft.filter(|soft| *soft <= 4096) else {
        return Some(Finding::ok("open-files", "this process may open enough files"));
    };
    let room = soft.saturating_sub(BASE);
    let what = format!("this process may open only {soft} files");
    let finding = match soft {
        ..256 => Finding::error("open-files", what),
        256..2048 => Finding::warning("open-files", what),
        _ => Finding::info("open-files", what),
    };
    let permanent = format!("LimitNOFILE={MANY_FILES} in the systemd unit, or docker run --ulimit nofile={MANY_FILES}");
    let fix = match limit.hard.unwrap_or(MANY_FILES) {
        hard if hard > soft => format!("ulimit -n {hard}. Permanently: {permanent}"),
        _ => format!("raise the hard limit, which needs root: nofile in /etc/security/limits.conf, {permanent}"),
    };
    let effect = format!("at most about {room} connections over TCP or RDMA, or a third as many over shared memory");
    Some(finding.effect(effect).fix(fix))
}

fn address_space(evidence: &Evidence<'_>) -> Option<Finding> {
    let soft = evidence.machine.limit("Max address space")?.soft?;
    Some(
        Finding::warning("address-space", format!("the address space is limited to {}", bytes(soft)))
            .effect("UCX cannot map shared memory once the limit is reached, even if memory is free")
            .fix("ulimit -v unlimited"),
    )
}

fn cpus(evidence: &Evidence<'_>) -> Option<Finding> {
    match evidence.machine.cpus().len() {
        0 => None,
        1 => Some(
            Finding::warning("cpus", "this process may use only one CPU")
                .effect("a thread that spins keeps the others from running: calls take milliseconds instead of microseconds")
                .fix("allow more CPUs (taskset, cpuset), or use WaitPolicy::Event"),
        ),
        n => Some(Finding::ok("cpus", format!("this process may use {n} CPUs"))),
    }
}

fn quota(evidence: &Evidence<'_>) -> Option<Finding> {
    let quota = smallest_quota(evidence)?;
    let wanted = evidence.machine.cpus().len().clamp(1, DISPATCHERS);
    if quota >= wanted as f64 {
        return Some(Finding::ok("cpu-quota", format!("the CPU quota is {quota} CPUs")));
    }
    Some(
        Finding::warning("cpu-quota", format!("the CPU quota is {quota} CPUs, and {wanted} dispatchers may spin"))
            .effect("when the quota is used up, all threads stop for up to 100 ms")
            .fix("raise the quota (docker --cpus, Kubernetes limits), use fewer dispatchers, or use WaitPolicy::Event"),
    )
}

/// The smallest CPU quota of the control groups that this process is in, in CPUs.
fn smallest_quota(evidence: &Evidence<'_>) -> Option<f64> {
    let machine = evidence.machine;
    let own = machine.text("/proc/self/cgroup").unwrap_or_default();
    let own = own.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/").to_owned();
    let mut paths = vec![String::new()];
    for name in own.split('/').filter(|name| !name.is_empty()) {
        paths.push(format!("{}/{name}", paths.last().map_or("", String::as_str)));
    }
    let version_2 = paths.iter().filter_map(|path| {
        let text = machine.text(&format!("/sys/fs/cgroup{path}/cpu.max"))?;
        let (quota, period) = text.split_once(' ')?;
        Some(quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?)
    });
    let version_1 = || {
        let quota = machine.number("/sys/fs/cgroup/cpu/cpu.cfs_quota_us").filter(|quota| *quota > 0)?;
        Some(quota as f64 / machine.number("/sys/fs/cgroup/cpu/cpu.cfs_period_us")? as f64)
    };
    version_2.chain(version_1()).min_by(f64::total_cmp)
}
