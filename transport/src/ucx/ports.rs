//! Compares the RDMA ports that a context uses with those that are up now.
//!
//! UCX looks at the ports only when it makes a context. It never finds a port that comes up later, and it goes on choosing one
//! that has gone down. The proof of a new connection then times out. On Soft-RoCE, sending fails at once, and UCX aborts the
//! process (`ud_verbs.c` treats a completion with an error as fatal). So this module is asked before every new connection.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use crate::lock::Mutex;

/// How long an answer stays valid. The kernel may have to ask the device, which takes some of them a millisecond.
const FRESH: Duration = Duration::from_millis(100);

/// The state of each RDMA port of a machine, such as `active` for `mlx5_0:1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct States(BTreeMap<String, String>);

impl States {
    /// Reads the states. `root` is the root of the file system.
    pub(super) fn read(root: &Path) -> Self {
        let list = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let mut states = BTreeMap::new();
        for device in list(root.join("sys/class/infiniband")) {
            for port in list(device.path().join("ports")) {
                // `4: ACTIVE`.
                let text = std::fs::read_to_string(port.path().join("state")).unwrap_or_else(|_| "unreadable".into());
                let state = text.trim().rsplit(' ').next().unwrap_or_default().to_ascii_lowercase();
                states.insert(
                    format!("{}:{}", device.file_name().to_string_lossy(), port.file_name().to_string_lossy()),
                    state,
                );
            }
        }
        Self(states)
    }

    /// A port in the state `active_defer` is recovering from an error, and keeps its connections.
    fn is_up(&self, port: &str) -> bool {
        self.0.get(port).is_some_and(|state| state.starts_with("active"))
    }

    fn up(&self) -> impl Iterator<Item = &String> {
        self.0.keys().filter(|port| self.is_up(port))
    }

    /// Describes the first port that this value of `UCX_NET_DEVICES` allows, if none of them is up. Channels recognise the
    /// beginning of the text, and try again regularly.
    pub(super) fn all_down(&self, devices: &str) -> Option<String> {
        let (excludes, list) = devices.strip_prefix('^').map_or((false, devices), |list| (true, list));
        let is_named = |port: &str| {
            let mut names = list.split(',').map(str::trim);
            names.any(|name| ["", "all", port].contains(&name) || port.split(':').next() == Some(name))
        };
        let allowed: Vec<_> = self.0.iter().filter(|(port, _)| is_named(port) != excludes).collect();
        let (port, state) = allowed.first().filter(|_| !allowed.iter().any(|(port, _)| self.is_up(port)))?;
        Some(format!("the rdma port {port} is {state}"))
    }
}

/// How well a context suits the ports that are up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fit {
    /// A new context would use the same ports.
    Complete,
    /// Its ports are up, and another one has come up since it was made.
    Partial,
    /// One of its ports is down or has been removed. It must get no new connections.
    Broken,
}

/// The ports of a context.
#[derive(Debug)]
pub(super) struct Ports {
    root: PathBuf,
    used: BTreeSet<String>,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    /// Ports that UCX has passed over although they were up, and that have stayed up.
    unwanted: BTreeSet<String>,
    /// A device of the context was removed. The context cannot use one that is added under the same name.
    is_removed: bool,
    last: Option<(Instant, Fit)>,
}

impl Ports {
    /// Selects the RDMA ports from `devices`, which UCX has chosen when the ports had these `states`.
    pub(super) fn new(root: &Path, states: &States, devices: impl Iterator<Item = String>) -> Self {
        let used = devices.filter(|device| states.0.contains_key(device)).collect();
        let ports = Self { root: root.to_owned(), used, seen: Mutex::default() };
        ports.confirm(states);
        ports
    }

    /// Notes that UCX chooses this context's ports when the ports have these states.
    pub(super) fn confirm(&self, states: &States) {
        let mut seen = self.seen.lock();
        seen.unwanted = states.up().filter(|port| !self.used.contains(*port)).cloned().collect();
        seen.last = None;
    }

    /// How well the context suits the ports now, or a moment ago.
    pub(super) fn fit(&self, now: Instant) -> Fit {
        let recent = self.seen.lock().last.filter(|(at, _)| now.saturating_duration_since(*at) < FRESH);
        recent.map_or_else(|| self.judge(&States::read(&self.root), now), |(_, fit)| fit)
    }

    /// How well the context suits ports with these states, which were read at `now`.
    pub(super) fn judge(&self, states: &States, now: Instant) -> Fit {
        let mut seen = self.seen.lock();
        seen.unwanted.retain(|port| states.is_up(port));
        // Listing a folder also fails without a free descriptor.
        let is_removed = |port: &String| {
            let device = port.split(':').next().unwrap_or_default();
            !states.0.contains_key(port) && !self.root.join("sys/class/infiniband").join(device).exists()
        };
        seen.is_removed |= self.used.iter().any(is_removed);
        let fit = if seen.is_removed || !self.used.iter().all(|port| states.is_up(port)) {
            Fit::Broken
        } else if states.up().all(|port| self.used.contains(port) || seen.unwanted.contains(port)) {
            Fit::Complete
        } else {
            Fit::Partial
        };
        seen.last = Some((now, fit));
        fit
    }
}

#[cfg(test)]
mod tests {
    use super::{super::hardware::Machine, *};

    const DOWN: &str = "1: DOWN";
    const ACTIVE: &str = "4: ACTIVE";

    fn ports(machine: &Machine, devices: &[&str]) -> Ports {
        Ports::new(machine.root(), &States::read(machine.root()), devices.iter().map(|&device| device.to_owned()))
    }

    #[test]
    fn each_port_is_judged_alone() {
        let machine = Machine::mlx5(3);
        let all = ports(&machine, &["memory", "lo", "eth0:1", "mlx5_0:1", "mlx5_0:1", "mlx5_1:1", "mlx5_2:1"]);
        machine.set_state("mlx5_2", DOWN);
        let two = ports(&machine, &["mlx5_0:1", "mlx5_1:1"]);
        let mut now = Instant::now();
        for (device, state, expected) in [
            ("mlx5_2", DOWN, [Fit::Broken, Fit::Complete]),
            ("mlx5_2", ACTIVE, [Fit::Complete, Fit::Partial]),
            ("mlx5_0", "2: INIT", [Fit::Broken, Fit::Broken]),
            ("mlx5_0", "5: ACTIVE_DEFER", [Fit::Complete, Fit::Partial]),
        ] {
            machine.set_state(device, state);
            now += FRESH;
            assert_eq!([all.fit(now), two.fit(now)], expected, "{device} {state}");
        }
        machine.set_state("mlx5_0", DOWN);
        assert_eq!(all.fit(now + FRESH / 2), Fit::Complete, "a recent result is not checked again");
    }

    #[test]
    fn a_port_that_ucx_passes_over_counts_only_when_it_comes_up() {
        let machine = Machine::mlx5(2);
        let one = ports(&machine, &["mlx5_0:1"]);
        let after = |state| {
            machine.set_state("mlx5_1", state);
            one.judge(&States::read(machine.root()), Instant::now())
        };
        assert_eq!([ACTIVE, DOWN, ACTIVE].map(after), [Fit::Complete, Fit::Complete, Fit::Partial]);
        one.confirm(&States::read(machine.root()));
        assert_eq!(after(ACTIVE), Fit::Complete);
    }

    #[test]
    fn a_device_that_was_removed_stays_lost() {
        let machine = Machine::mlx5(1);
        let (one, now) = (ports(&machine, &["mlx5_0:1"]), Instant::now());
        std::fs::remove_dir_all(machine.root().join("sys/class/infiniband/mlx5_0")).expect("a folder");
        assert_eq!(one.fit(now), Fit::Broken);
        machine.set_state("mlx5_0", ACTIVE);
        assert_eq!(one.fit(now + FRESH), Fit::Broken);
    }

    #[test]
    fn ports_are_the_reason_only_if_all_allowed_ones_are_down() {
        let machine = Machine::mlx5(2);
        machine.set_state("mlx5_1", DOWN);
        let states = States::read(machine.root());
        for devices in ["", "all", "mlx5_0:1", "mlx5_1:1,mlx5_0:1", "eth0", "^mlx5_1:1"] {
            assert_eq!(states.all_down(devices), None, "{devices}");
        }
        for devices in ["mlx5_1:1", "eth0, mlx5_1", "^mlx5_0:1"] {
            assert_eq!(states.all_down(devices).as_deref(), Some("the rdma port mlx5_1:1 is down"), "{devices}");
        }
    }
}
