//! How many UCX workers a process can afford, and whether they get small queues.
//!
//! A worker opens the ports of one path, or every usable port if UCX chooses. Servers must know the number before UCX has started, so
//! the sizes here are estimates.
//!
//! The workers of a concurrent server may take a quarter of the memory of the machine or the cgroup, half of the locked
//! memory, and half of the descriptors. Further RDMA clients go to the dispatchers that have a worker. These budgets
//! never deny a dispatcher its first worker if it belongs to channels, to a server that is not concurrent, or to the
//! application. A dispatcher gets a worker for a further path only while the process stays within one and a half times
//! the budgets for memory and descriptors.

use std::{
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use once_cell::race::OnceBox;
use rustix::process::{Resource, getrlimit};

use super::{
    conf, lanes,
    ports::States,
    queues::{QueueSize, Sizing},
};
use crate::{
    config::Lanes,
    memory::{cgroup, locked::Budget},
    proto::shares::{Buffers, Lengths, Resources},
};

/// What a worker pins on each port, bytes, with UCX's own queues and with small ones.
const USUAL_WORKER: u64 = 100 << 20;
const SMALL_WORKER: u64 = 20 << 20;

/// Below this limit of locked memory for each port, bytes, workers get small queues, which leaves the rest to transfers.
const ROOMY: u64 = 4 << 30;

/// The descriptors of a worker and its dispatcher.
const OWN_DESCRIPTORS: u64 = 4;
/// A worker also has one for each transport on each port, and `rc_mlx5` has event channels. NVIDIA's cards need the most.
const PORT_DESCRIPTORS: u64 = 7;

/// The most dispatchers that the channels of a process have by default.
const CHANNEL_DISPATCHERS: u64 = 4;

/// The longest completion queue. Soft-RoCE allows no more. Each entry takes 128 bytes, of which half are pinned.
const COMPLETIONS: u64 = 32_767;
/// The same on NVIDIA's cards, if workers are large anyway.
const MLX5_COMPLETIONS: u64 = 65_535;

/// The resources of a process. `u64::MAX` stands for no limit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacity {
    cores: u64,
    memory: u64,
    locked: u64,
    descriptors: u64,
    /// The user has set the length of the receive queues, and may have kept them long.
    has_own_queues: bool,
}

impl Capacity {
    pub(super) fn of_process() -> Self {
        let root = Path::new("/");
        let settings = conf::current();
        Self {
            cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
            memory: memory_limit(root).unwrap_or(u64::MAX),
            locked: Budget::of_process()
                .map_or(u64::MAX, |budget| budget.limit() / pins_per_device(root, &settings, None)),
            descriptors: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            has_own_queues: settings.keys().any(|name| name.contains("_RX_QUEUE_LEN") || name.contains("_BUFS")),
        }
    }

    pub(super) fn sizing(self, ports: u64, wanted: QueueSize) -> Sizing {
        Sizing { ports, affordable: self.queue_size(ports), wanted }
    }

    /// Queues keep UCX's sizes only if a worker fits for each core and for each dispatcher of channels.
    fn queue_size(self, ports: u64) -> QueueSize {
        let workers = self.dispatchers();
        if self.locked < ports * ROOMY || self.memory_for_workers() < workers * ports * USUAL_WORKER {
            return QueueSize::Small;
        }
        QueueSize::Usual
    }

    fn dispatchers(self) -> u64 {
        self.cores + self.cores.min(CHANNEL_DISPATCHERS)
    }

    /// The lengths of RC's send queues for a worker with so many `ports`.
    pub(super) fn send_queues(self, root: &Path, size: QueueSize, ports: u64, buffers: Buffers) -> Lengths {
        let is_large = size == QueueSize::Usual && lanes::has_only_mlx5(root);
        Lengths::choose(Resources {
            locked: (self.locked != u64::MAX).then(|| self.locked / ports),
            dispatchers: self.dispatchers().min(self.locked / 2 / (ports * SMALL_WORKER)),
            completions: if is_large { MLX5_COMPLETIONS } else { COMPLETIONS },
            pairs: queue_pairs(&conf::current()),
            buffers,
        })
    }

    fn memory_for_workers(self) -> u64 {
        self.memory / 4
    }

    /// Half of the locked memory is left for channels and transfers, and half of the descriptors for connections and files.
    /// Each worker has so many `ports`, of those that are `usable`.
    fn workers(self, usable: u64, ports: u64) -> u64 {
        let size = match self.queue_size(usable) {
            QueueSize::Usual => USUAL_WORKER,
            QueueSize::Small => SMALL_WORKER,
        };
        let by_memory = self.memory_for_workers() / (ports * size);
        // A worker beyond this limit is refused, so allow for a user who has kept the queues long.
        let by_locked = self.locked / 2 / (ports * if self.has_own_queues { USUAL_WORKER } else { size });
        let by_descriptors = self.descriptors / 2 / (OWN_DESCRIPTORS + ports * PORT_DESCRIPTORS);

        by_memory.min(by_locked).min(by_descriptors)
    }
}

/// The most queue pairs that a connection has on one port. A fast or bonded port has one for each rail, and a bond up to eight members.
pub(super) fn queue_pairs(settings: &conf::Written) -> u64 {
    conf::rails(settings).min(8).into()
}

/// How often a device pins the memory that is registered with it. With relaxed ordering, which UCX prefers for NVIDIA's cards on
/// AMD's processors, it registers everything a second time with strict ordering. UCX 1.21 alone also prefers it on Intel's Emerald Rapids.
///
/// Old versions of UCX use relaxed ordering on other cards too, and prefer it on AMD's processors up to Milan.
pub(super) fn pins_per_device(root: &Path, settings: &conf::Written, version: Option<(u32, u32, u32)>) -> u64 {
    let has_mlx5 = lanes::has_mlx5(root);
    if !has_mlx5 && version.is_none_or(|version| version >= (1, 15, 0)) {
        return 1;
    }

    let setting = conf::of_verbs(settings, "PCI_RELAXED_ORDERING").unwrap_or("auto").to_ascii_lowercase();
    let is_relaxed = match setting.as_str() {
        "auto" => std::fs::read_to_string(root.join("proc/cpuinfo")).is_ok_and(|text| {
            let is_emerald_rapids = text.contains("GenuineIntel") && text.contains("model\t\t: 207\n");
            let is_milan = text.contains("cpu family\t: 25\n") && text.contains("model\t\t: 1\n");
            let is_known = has_mlx5 || is_milan || text.contains("cpu family\t: 23\n");
            (text.contains("AuthenticAMD") && is_known) || (is_emerald_rapids && matches!(version, Some((1, 21, _))))
        }),
        "n" | "no" | "off" | "0" => false,
        _ => true,
    };
    if is_relaxed { 2 } else { 1 }
}

/// How many workers the servers of a process can afford.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WorkerLimits {
    /// If each opens every usable port.
    pub(crate) on_all_ports: usize,
    /// If each opens those of one path.
    pub(crate) on_one_path: usize,
    /// The most ports that the latter may have open together.
    ports: usize,
}

/// `None` if this process cannot use RDMA. Otherwise, the limits are computed once.
pub(crate) fn worker_limits() -> Option<WorkerLimits> {
    static LIMITS: OnceBox<WorkerLimits> = OnceBox::new();

    let compute = || {
        lanes::possible(Lanes::Rdma).ok()?;
        let settings = conf::current();
        let usable = expected_ports(Path::new("/"), settings.get("UCX_NET_DEVICES").map_or("", String::as_str))?;
        let width = usable.min(conf::rails(&settings).into());

        let capacity = Capacity::of_process();
        // Locked memory has an exact budget of its own. The other limits stretch by half, for channels and for paths around a fault.
        let most = Capacity { locked: u64::MAX, ..capacity }.workers(usable, width);
        Some(Box::new(WorkerLimits {
            on_all_ports: capacity.workers(usable, usable) as usize,
            on_one_path: capacity.workers(usable, width) as usize,
            ports: (most * width * 3 / 2) as usize,
        }))
    };
    LIMITS.get_or_try_init(|| compute().ok_or(())).ok().copied()
}

static OPEN_PORTS: AtomicUsize = AtomicUsize::new(0);

/// Counts the chosen ports of a worker for as long as it lives.
pub(super) struct OpenPorts(usize);

impl OpenPorts {
    pub(super) fn new(count: usize) -> Self {
        OPEN_PORTS.fetch_add(count, Relaxed);
        Self(count)
    }
}

impl Drop for OpenPorts {
    fn drop(&mut self) {
        OPEN_PORTS.fetch_sub(self.0, Relaxed);
    }
}

/// Returns true if a dispatcher that has a worker may start another with so many ports.
pub(super) fn has_room_for(ports: usize) -> bool {
    worker_limits().is_none_or(|limits| OPEN_PORTS.load(Relaxed) + ports <= limits.ports)
}

/// How many ports a worker will have, if any. A server may start before the first of them comes up.
fn expected_ports(root: &Path, devices: &str) -> Option<u64> {
    let states = States::read_own(root);
    let ports = states.usable(root, devices).or_else(|_| states.permitted(root, devices)).ok()?;
    Some(ports.len() as u64)
}

/// The least of the machine's memory and the limits of the process's cgroup and its ancestors, bytes.
fn memory_limit(root: &Path) -> Option<u64> {
    let machine = std::fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let kib =
        machine.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib << 10).into_iter().chain(cgroup::limit(root)).min()
}

#[cfg(test)]
mod tests {
    use super::{super::hardware::Machine, *};

    const GIB: u64 = 1 << 30;
    const LARGE: Capacity =
        Capacity { cores: 64, memory: 1000 * GIB, locked: u64::MAX, descriptors: 1 << 20, has_own_queues: false };

    #[test]
    fn the_scarcest_resource_limits_the_workers() {
        for (capacity, ports, expected) in [
            (LARGE, 8, (QueueSize::Usual, 320)),
            (Capacity { memory: 100 * GIB, ..LARGE }, 8, (QueueSize::Small, 160)),
            (Capacity { memory: 3 * GIB, ..LARGE }, 8, (QueueSize::Small, 4)),
            (Capacity { memory: GIB, cores: 1, ..LARGE }, 1, (QueueSize::Usual, 2)),
            (Capacity { descriptors: 1024, ..LARGE }, 8, (QueueSize::Usual, 8)),
            (Capacity { locked: 4 * GIB, ..LARGE }, 1, (QueueSize::Usual, 20)),
            (Capacity { locked: 4 * GIB, ..LARGE }, 2, (QueueSize::Small, 51)),
            (Capacity { locked: 4 * GIB, has_own_queues: true, ..LARGE }, 2, (QueueSize::Small, 10)),
        ] {
            assert_eq!((capacity.queue_size(ports), capacity.workers(ports, ports)), expected, "{capacity:?}");
        }
        assert_eq!(Capacity { memory: 3 * GIB, ..LARGE }.workers(8, 2), 19);
    }

    #[test]
    fn cards_that_the_process_cannot_use_do_not_count() {
        let machine = Machine::mlx5(4);
        machine.set_state("mlx5_3", "1: DOWN");
        let ports = |devices| expected_ports(machine.root(), devices);
        assert_eq!(["", "mlx5_0:1", "mlx5_3:1", "eth0"].map(ports), [Some(3), Some(1), Some(1), None]);

        std::fs::remove_dir_all(machine.root().join("dev")).expect("a folder");
        assert_eq!(ports(""), None);
    }

    #[test]
    fn old_ucx_pins_memory_twice_on_any_card_up_to_milan() {
        for (family, model, minor, expected) in [(23, 49, 13, 2), (25, 1, 13, 2), (25, 17, 13, 1), (25, 1, 22, 1)] {
            let machine = Machine::mlx5(0);
            let cpu = format!("vendor_id\t: AuthenticAMD\ncpu family\t: {family}\nmodel\t\t: {model}\n");
            machine.write("proc/cpuinfo", &cpu);
            let pins = pins_per_device(machine.root(), &conf::Written::default(), Some((1, minor, 0)));
            assert_eq!(pins, expected, "{cpu} with UCX 1.{minor}");
        }
    }

    #[test]
    fn relaxed_ordering_pins_memory_twice() {
        for (cards, vendor, setting, expected) in [
            (1, "AuthenticAMD", "auto", 2),
            (1, "AuthenticAMD", "off", 1),
            (0, "AuthenticAMD", "auto", 1),
            (1, "GenuineIntel", "auto", 1),
            (1, "GenuineIntel", "on", 2),
            (1, "GenuineIntel\nmodel\t\t: 207\n", "auto", 2),
        ] {
            let machine = Machine::mlx5(cards);
            machine.write("proc/cpuinfo", &format!("vendor_id\t: {vendor}"));
            let settings = [("UCX_IB_PCI_RELAXED_ORDERING".into(), setting.into())].into();
            assert_eq!(
                pins_per_device(machine.root(), &settings, Some((1, 21, 0))),
                expected,
                "{cards} {vendor} {setting}"
            );
        }
    }

    #[test]
    fn the_least_limit_on_memory_counts() {
        let machine = Machine::without_cards();
        for (path, text, expected) in [
            ("proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/a\n0::/pods/a:b", None),
            ("proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB", Some(8192)),
            ("sys/fs/cgroup/pods/a:b/memory.max", "max", Some(8192)),
            ("sys/fs/cgroup/pods/memory.max", "7000", Some(7000)),
            ("sys/fs/cgroup/pods/a:b/memory.max", "6000", Some(6000)),
            // A container with cgroups of version 1 has its own group at the root.
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "5000", Some(5000)),
        ] {
            machine.write(path, text);
            assert_eq!(memory_limit(machine.root()), expected, "{path}");
        }
    }
}
