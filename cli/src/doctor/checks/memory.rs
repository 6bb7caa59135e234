//! Shared memory of the system, which carries `ucx://` connections on one host.

use super::{Evidence, Finding, is_yes};
use crate::doctor::machine::bytes;

/// What a few dispatchers need, bytes.
const SHM_NEEDED: u64 = 64 << 20;
/// Less than one UCX worker needs, bytes.
const SHM_NOTHING: u64 = 8 << 20;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    [dev_shm(evidence), sysv(evidence), huge_pages(evidence)].into_iter().flatten().collect()
}

fn dev_shm(evidence: &Evidence<'_>) -> Option<Finding> {
    let machine = evidence.machine;
    if !machine.exists("/dev/shm") {
        // The directories of tests do not have it.
        return machine.is_real().then(|| {
            Finding::warning("dev-shm", "/dev/shm does not exist")
                .effect("UCX cannot use its posix transport; ucx:// connections on this host use sysv or tcp")
                .fix("mount -t tmpfs -o size=1g tmpfs /dev/shm")
        });
    }
    let space = machine.space("/dev/shm")?;
    if space.free >= SHM_NEEDED {
        return Some(Finding::ok("dev-shm", format!("/dev/shm has {} free", bytes(space.free))));
    }
    let what = format!("/dev/shm has {} free of {}", bytes(space.free), bytes(space.total));
    let finding =
        if space.free < SHM_NOTHING { Finding::error("dev-shm", what) } else { Finding::warning("dev-shm", what) };
    Some(
        finding
            .effect("each UCX worker needs about 5 MiB of it; when it is full, ucx:// connections on this host use slower transports")
            .fix("mount -o remount,size=1g /dev/shm, or docker run --shm-size=1g; delete files that dead processes left there"),
    )
}

fn sysv(evidence: &Evidence<'_>) -> Option<Finding> {
    let max = evidence.machine.text("/proc/sys/kernel/shmmax")?.parse::<u64>().ok()?;
    let pages = evidence.machine.text("/proc/sys/kernel/shmall").and_then(|text| text.parse::<u64>().ok());
    let all = pages.map_or(u64::MAX, |pages| pages.saturating_mul(rustix::param::page_size() as u64));
    if max.min(all) >= SHM_NEEDED {
        return Some(Finding::ok("sysv-shm", "System V shared memory is large enough"));
    }
    Some(
        Finding::warning("sysv-shm", format!("System V shared memory is limited to {}", bytes(max.min(all))))
            .effect("some UCX workers cannot use the sysv transport, which is UCX's first choice on one host")
            .fix("sysctl -w kernel.shmmax=18446744073692774399 kernel.shmall=18446744073692774399"),
    )
}

/// Huge pages matter only if a setting of UCX insists on them.
fn huge_pages(evidence: &Evidence<'_>) -> Option<Finding> {
    let names = ["UCX_MM_HUGETLB_MODE", "UCX_POSIX_HUGETLB_MODE", "UCX_SYSV_HUGETLB_MODE"];
    let (name, value) = evidence.env_of(&names).filter(|(_, value)| is_yes(value))?;
    let info = evidence.machine.text("/proc/meminfo")?;
    let free = info.lines().find_map(|line| line.strip_prefix("HugePages_Free:"))?;
    (free.trim() == "0").then(|| {
        Finding::error("huge-pages", format!("{name}={value} requires huge pages, and none is free"))
            .effect("UCX cannot allocate shared memory, so ucx:// connections on this host use tcp")
            .fix(format!("sysctl -w vm.nr_hugepages=512, or {name}=try"))
    })
}
