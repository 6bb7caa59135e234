//! Lists the RDMA ports that this process can use, and compares those of a context with those that are up now.
//!
//! UCX looks at the ports only when it makes a context. It never finds a port that comes up later, and it goes on choosing one
//! that has gone down. The proof of a new connection then times out. On Soft-RoCE, sending fails at once, and UCX aborts the
//! process (`ud_verbs.c` treats a completion with an error as fatal). So this module is asked before every new connection.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::fs::{Access, access};

use super::{
    conf::Written,
    gids::{self, PortAddress},
};
use crate::{error::FallbackReason, error::FallbackReasonExt, lock::Mutex};

/// How long an answer stays valid. The kernel may have to ask the device, which takes some of them a millisecond.
pub(super) const FRESH: Duration = Duration::from_millis(100);

/// The state of a port whose device was not asked.
const UNASKED: &str = "unknown";

/// Says that an RDMA port is usable, or gives the first reason why it is not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortStatus {
    /// `UCX_NET_DEVICES` excludes it.
    Excluded,
    /// The kernel offers no verbs for its device, as for the management devices of ConnectX-8.
    NoVerbs,
    /// The process cannot open its device.
    NoDeviceFile,
    /// It is in this state, such as `down` or `init`.
    Down(String),
    /// Nothing is wrong.
    Usable,
}

/// All RDMA ports of the machine by name, such as `mlx5_0:1`. `root` is the root of the file system, and `devices` the value of
/// `UCX_NET_DEVICES`, which may be empty. This does not load UCX.
pub fn rdma_ports(root: &Path, devices: &str) -> Vec<(String, PortStatus)> {
    let states = States::read(root);
    let files = DeviceFiles::read(root);
    states.0.keys().map(|port| (port.clone(), states.status(&files, devices, port))).collect()
}

/// The state of each RDMA port of a machine, such as `active` for `mlx5_0:1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct States(BTreeMap<String, String>);

impl States {
    /// Reads the states. `root` is the root of the file system.
    pub(super) fn read(root: &Path) -> Self {
        Self::read_some(root, |_| true)
    }

    /// Reads the states of the devices that this process can open. A container may see hundreds of others.
    pub(super) fn read_own(root: &Path) -> Self {
        let files = DeviceFiles::read(root);
        Self::read_some(root, |device| files.check_access(device).is_ok())
    }

    /// Lists all ports, but asks only the devices that `picks` returns true for. Each question goes to a card's firmware.
    fn read_some(root: &Path, picks: impl Fn(&str) -> bool) -> Self {
        let list = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let mut states = BTreeMap::new();
        for device in list(root.join("sys/class/infiniband")) {
            let name = device.file_name().to_string_lossy().into_owned();
            let is_asked = picks(&name);
            for port in list(device.path().join("ports")) {
                let port = format!("{name}:{}", port.file_name().to_string_lossy());
                let state = if is_asked {
                    state_of(root, &port).unwrap_or_else(|| "unreadable".into())
                } else {
                    UNASKED.into()
                };
                states.insert(port, state);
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

    fn status(&self, files: &DeviceFiles, devices: &str, port: &str) -> PortStatus {
        if !is_port_listed(devices, port) {
            PortStatus::Excluded
        } else if let Err(obstacle) = files.check_access(device_of(port)) {
            obstacle
        } else if !self.is_up(port) {
            PortStatus::Down(self.0[port].clone())
        } else {
            PortStatus::Usable
        }
    }

    /// The ports that this value of `UCX_NET_DEVICES` allows and whose device this process may open, whether they are up or not.
    ///
    /// # Errors
    /// Why there is none.
    pub(super) fn permitted(&self, root: &Path, devices: &str) -> Result<Vec<&str>, FallbackReason> {
        let no_device = |text: String| Err(FallbackReason::NoDevice(text.into()));
        let Some(example) = self.0.keys().next() else { return no_device("this machine has no rdma port".into()) };

        let mut ports: Vec<&str> =
            self.0.keys().map(String::as_str).filter(|port| is_port_listed(devices, port)).collect();
        let Some(&first) = ports.first() else {
            return no_device(format!("UCX_NET_DEVICES={devices} allows no rdma port: name one, such as {example}"));
        };

        let files = DeviceFiles::read(root);
        ports.retain(|port| files.check_access(device_of(port)).is_ok());
        if ports.is_empty() {
            let device = device_of(first);
            return no_device(format!("this process cannot open {device}: give it access to /dev/infiniband/uverbs*"));
        }
        Ok(ports)
    }

    /// The [permitted](Self::permitted) ports that are up.
    ///
    /// # Errors
    /// Why there is none.
    pub(super) fn usable(&self, root: &Path, devices: &str) -> Result<Vec<&str>, FallbackReason> {
        let mut ports = self.permitted(root, devices)?;
        let first = ports[0];

        ports.retain(|port| self.is_up(port));
        if ports.is_empty() {
            return Err(FallbackReason::port_down(first, &self.0[first]));
        }
        Ok(ports)
    }
}

/// Reads a state such as `4: ACTIVE`, and returns its last word in lower case.
fn state_of(root: &Path, port: &str) -> Option<String> {
    Some(gids::line(&gids::folder_of(root, port).join("state"))?.rsplit(' ').next()?.to_ascii_lowercase())
}

/// `mlx5_0` for `mlx5_0:1`.
pub(super) fn device_of(port: &str) -> &str {
    port.split(':').next().unwrap_or_default()
}

/// Returns true if this value of `UCX_NET_DEVICES` allows a port such as `mlx5_0:1`.
pub fn is_port_listed(devices: &str, port: &str) -> bool {
    let (excludes, list) = devices.strip_prefix('^').map_or((false, devices), |list| (true, list));
    let mut entries = list.split(',').map(str::trim).filter(|entry| !entry.is_empty()).peekable();
    if entries.peek().is_none() {
        return true;
    }

    entries.any(|entry| entry == "all" || stands_for(entry, port) || stands_for(entry, device_of(port))) != excludes
}

/// As in UCX 1.22's `ucs_config_array_expand_range`, an entry may have one range, such as `mlx5_[0-11]:1`. It stands for numbers
/// without leading zeros.
fn stands_for(entry: &str, name: &str) -> bool {
    let number = |text: &str| text.parse::<u64>().ok().filter(|_| !text.starts_with('+'));
    let is_in_range = || {
        let (prefix, rest) = entry.split_once('[')?;
        let (range, suffix) = rest.split_once(']')?;
        let (first, last) = range.split_once('-')?;

        let digits = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
        let own = number(digits).filter(|own| own.to_string() == digits)?;
        Some((number(first)?..=number(last)?).contains(&own))
    };
    entry == name || is_in_range() == Some(true)
}

/// A container sees all devices of its host in sysfs, but has only the device files that it was given.
struct DeviceFiles {
    folder: PathBuf,
    /// The name of each device's file.
    files: BTreeMap<String, OsString>,
    /// The kernel has named files, and a device for each.
    is_complete: bool,
}

impl DeviceFiles {
    fn read(root: &Path) -> Self {
        let verbs = std::fs::read_dir(root.join("sys/class/infiniband_verbs")).into_iter().flatten().flatten();
        // The folder also has the file `abi_version`.
        let verbs = verbs.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"uverbs"));
        let owners: Vec<_> =
            verbs.map(|entry| Some((gids::line(&entry.path().join("ibdev"))?, entry.file_name()))).collect();
        let is_complete = !owners.is_empty() && owners.iter().all(Option::is_some);
        Self { folder: root.join("dev/infiniband"), files: owners.into_iter().flatten().collect(), is_complete }
    }

    fn check_access(&self, device: &str) -> Result<(), PortStatus> {
        let may_open = match self.files.get(device) {
            Some(file) => access(self.folder.join(file), Access::READ_OK | Access::WRITE_OK).is_ok(),
            None if self.is_complete => return Err(PortStatus::NoVerbs),
            // libibverbs may still learn the file's name over netlink.
            None => self.folder.exists(),
        };
        if may_open { Ok(()) } else { Err(PortStatus::NoDeviceFile) }
    }
}

/// How well a context suits the ports that are up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fit {
    /// A new context would use the same ports.
    Complete,
    /// Its ports are up, and another one has come up since it was made.
    Partial,
    /// One of its ports is down, has been removed, or has another address or MTU. It must get no new connections.
    Broken,
}

/// The ports of a context.
#[derive(Debug)]
pub(super) struct Ports {
    root: PathBuf,
    used: BTreeSet<String>,
    /// Files that describe these ports, with the values that they had at the start. UCX aborts if it sends from a GID that has moved.
    identity: Vec<(PathBuf, String)>,
    /// True if UCX has chosen the ports, and might also take others.
    takes_all: bool,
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
    pub(super) fn new(
        root: &Path,
        states: &States,
        settings: &Written,
        devices: impl Iterator<Item = String>,
        takes_all: bool,
    ) -> Self {
        let used: BTreeSet<_> = devices.filter(|device| states.0.contains_key(device)).collect();
        let addresses = used.iter().filter_map(|port| PortAddress::read(root, port, settings));
        let files = addresses.flat_map(|address| address.files(root));
        let identity = files.filter_map(|file| gids::line(&file).map(|value| (file, value))).collect();

        let ports = Self { root: root.to_owned(), used, identity, takes_all, seen: Mutex::default() };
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
        recent.map_or_else(|| self.judge(&self.read_states(), now), |(_, fit)| fit)
    }

    /// Reads only the states that matter to the context, because this runs on a dispatcher.
    fn read_states(&self) -> States {
        if !self.takes_all {
            return States(
                self.used.iter().filter_map(|port| Some((port.clone(), state_of(&self.root, port)?))).collect(),
            );
        }
        let files = DeviceFiles::read(&self.root);
        let is_used = |device: &str| self.used.iter().any(|port| device_of(port) == device);
        States::read_some(&self.root, |device| is_used(device) || files.check_access(device).is_ok())
    }

    /// How well the context suits ports with these states, which were read at `now`.
    pub(super) fn judge(&self, states: &States, now: Instant) -> Fit {
        let mut seen = self.seen.lock();
        seen.unwanted.retain(|port| states.is_up(port) || states.0.get(port).is_some_and(|state| state == UNASKED));
        // Listing a folder also fails without a free descriptor.
        let is_removed = |port: &String| {
            !states.0.contains_key(port) && !self.root.join("sys/class/infiniband").join(device_of(port)).exists()
        };
        seen.is_removed |= self.used.iter().any(is_removed);
        let has_changed = self.identity.iter().any(|(file, old)| gids::line(file).is_some_and(|new| new != *old));

        let fit = if seen.is_removed || has_changed || !self.used.iter().all(|port| states.is_up(port)) {
            Fit::Broken
        } else if !self.takes_all || states.up().all(|port| self.used.contains(port) || seen.unwanted.contains(port)) {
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
        let devices = devices.iter().map(|&device| device.to_owned());
        Ports::new(machine.root(), &States::read(machine.root()), &Written::new(), devices, true)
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
    fn a_context_is_broken_while_its_own_gid_or_mtu_differs() {
        let machine = Machine::mlx5(1);
        machine.set_gid("mlx5_0", 1, "::ffff:10.0.0.7", "RoCE v2");
        machine.write("sys/class/infiniband/mlx5_0/ports/1/gid_attrs/ndevs/1", "eth2");
        machine.write("sys/class/net/eth2/mtu", "9000");
        let one = ports(&machine, &["mlx5_0:1"]);

        for (file, value, expected) in [
            ("infiniband/mlx5_0/ports/1/gids/2", "::ffff:10.0.0.8", Fit::Complete),
            ("net/eth2/mtu", "1500", Fit::Broken),
            ("net/eth2/mtu", "9000", Fit::Complete),
            ("infiniband/mlx5_0/ports/1/gids/1", "::", Fit::Broken),
        ] {
            machine.write(&format!("sys/class/{file}"), value);
            assert_eq!(one.judge(&States::read(machine.root()), Instant::now()), expected, "{file}");
        }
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
    fn a_range_allows_what_ucx_expands_it_to() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let (first, last, width) = (random.u8(..14), random.u8(..14), random.usize(..3));
            let (negation, suffix) = (["", "^"][random.usize(..2)], ["", ":1", ":2", "0"][random.usize(..4)]);
            let range = format!("{negation}eth0,mlx5_[{first:0width$}-{last}]{suffix}");
            let names: String = (first..=last).map(|number| format!(",mlx5_{number}{suffix}")).collect();

            for port in (0..14).map(|number| format!("mlx5_{number}:1")).chain(["mlx5_01:1".to_owned()]) {
                let expected = is_port_listed(&format!("{negation}eth0{names}"), &port);
                assert_eq!(is_port_listed(&range, &port), expected, "{range} {port}");
            }
        }

        for other in ["mlx5_[1]", "mlx5_[0-]", "mlx5_[+0-2]", "mlx[5-5]_[0-2]", "mlx5_[0-2", "mlx5_0,"] {
            assert!(!is_port_listed(other, "mlx5_1:1"), "{other}");
        }
    }

    #[test]
    fn a_device_that_the_kernel_gives_no_verbs_is_not_usable() {
        let machine = Machine::mlx5(1);
        machine.set_state("smi0", ACTIVE);
        machine.write("sys/class/infiniband_verbs/abi_version", "6");
        let statuses = || rdma_ports(machine.root(), "").into_iter().map(|(_, status)| status).collect::<Vec<_>>();
        assert_eq!(statuses(), [PortStatus::Usable, PortStatus::NoVerbs]);

        std::fs::remove_dir_all(machine.root().join("sys/class/infiniband_verbs")).expect("a folder");
        assert_eq!(statuses(), [PortStatus::Usable, PortStatus::Usable], "without that folder, nothing is known");
    }

    #[test]
    fn a_port_is_usable_if_it_is_allowed_can_be_opened_and_is_up() {
        let machine = Machine::mlx5(4);
        machine.set_state("mlx5_1", DOWN);
        std::fs::remove_file(machine.root().join("dev/infiniband/uverbs2")).expect("a file");
        let states = States::read(machine.root());

        for (devices, expected) in [
            ("", Ok("mlx5_0:1 mlx5_3:1")),
            ("all", Ok("mlx5_0:1 mlx5_3:1")),
            ("mlx5_1:1,mlx5_0:1", Ok("mlx5_0:1")),
            ("^mlx5_0", Ok("mlx5_3:1")),
            ("mlx5_[0-1]", Ok("mlx5_0:1")),
            ("^mlx5_[0-0]:1", Ok("mlx5_3:1")),
            ("eth0, mlx5_1", Err("the rdma port mlx5_1:1 is down")),
            ("^mlx5_0:1,mlx5_3:1", Err("the rdma port mlx5_1:1 is down")),
            ("mlx5_2:1", Err("no rdma on this side: this process cannot open mlx5_2")),
            ("eth1", Err("no rdma on this side: UCX_NET_DEVICES=eth1 allows no rdma port")),
        ] {
            match (states.usable(machine.root(), devices), expected) {
                (Ok(ports), Ok(expected)) => assert_eq!(ports.join(" "), expected),
                (Err(reason), Err(expected)) => assert!(reason.to_string().contains(expected), "{reason}"),
                (found, _) => panic!("{devices}: {found:?}"),
            }
        }
    }
}
