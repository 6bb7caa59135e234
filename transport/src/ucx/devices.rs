//! Limits the devices among which UCX chooses by itself. It gets none of these:
//!
//! - The ports of Amazon's EFA, unless the user asks for them. `docs/internals/decisions.md` has the reasons.
//! - Other interfaces than that of the connection's address, unless the user names them. UCX's TCP listens on each one, and trusts
//!   whoever connects.
//! - RDMA ports that [cannot share a context](super::gids::Choice) with the others.

use std::path::Path;

use super::{
    lanes::has_driver,
    ports::{device_of, is_port_listed},
};

/// UCX aborts the process if a list has more.
const MAX_DEVICES: usize = 64;

/// What the user has written into `UCX_NET_DEVICES` and `UCX_TLS`.
pub(super) struct Allowed<'a> {
    pub(super) root: &'a Path,
    pub(super) devices: &'a str,
    pub(super) tls: &'a str,
}

impl Allowed<'_> {
    /// Returns true for a port of EFA, unless the user has named devices, or one of its transports.
    pub(super) fn is_unwanted_efa(&self, port: &str) -> bool {
        let is_of_efa = |transport| ["ib", "srd", "ud", "ud_v", "ud_verbs"].contains(&transport);
        !named(self.tls).any(is_of_efa)
            && named(self.devices).all(|device| device == "all")
            && has_driver(&self.root.join("sys/class/infiniband").join(device_of(port)), "efa")
    }

    /// The value of `UCX_NET_DEVICES` that allows the same, except for the RDMA ports that are `left_out`. With an `interface`, it has no
    /// other one unless the user has named devices. `None` if nothing needs to change.
    ///
    /// It lists all that remain, because UCX before 1.21 cannot exclude a device.
    pub(super) fn list(&self, ports: &[&str], left_out: &[&str], interface: Option<&str>) -> Option<String> {
        let interfaces = match interface.filter(|_| named(self.devices).next().is_none()) {
            Some(only) => vec![only.to_owned()],
            None if left_out.is_empty() => return None,
            None => {
                let all = std::fs::read_dir(self.root.join("sys/class/net")).into_iter().flatten().flatten();
                all.filter_map(|entry| entry.file_name().into_string().ok()).collect()
            }
        };
        let ports = ports.iter().filter(|port| !left_out.contains(port)).map(|port| (*port).to_owned());
        let mut names: Vec<_> = ports.chain(interfaces).filter(|name| is_port_listed(self.devices, name)).collect();

        // A host of many containers has a virtual interface for each, which matter least.
        let is_virtual = |name: &str| name != "lo" && self.root.join("sys/devices/virtual/net").join(name).exists();
        names.sort_by_cached_key(|name| (interface != Some(name), is_virtual(name), name.clone()));
        names.truncate(MAX_DEVICES);

        // The setting needs an entry, and no device has this name.
        Some(if names.is_empty() { "none".into() } else { names.join(",") })
    }
}

/// The entries of one of UCX's lists, unless it excludes them.
fn named(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty() && !list.starts_with('^'))
}

#[cfg(test)]
mod tests {
    use super::{super::hardware::Machine, *};

    fn devices_without_efa(root: &Path, devices: &str, tls: &str) -> Option<String> {
        let allowed = Allowed { root, devices, tls };
        let states = super::super::ports::States::read(root);
        let ports = states.usable(root, devices).unwrap_or_default();
        let efa: Vec<_> = ports.iter().copied().filter(|port| allowed.is_unwanted_efa(port)).collect();
        allowed.list(&ports, &efa, None)
    }

    #[test]
    fn only_the_user_adds_interfaces_to_that_of_the_address() {
        let machine = Machine::mlx5(1);
        for (devices, expected) in [
            ("", Some("lo,mlx5_0:1")),
            ("^mlx5_0:1", Some("lo")),
            ("^lo", Some("mlx5_0:1")),
            ("all", None),
            ("eth0", None),
        ] {
            let list = Allowed { root: machine.root(), devices, tls: "" }.list(&["mlx5_0:1"], &[], Some("lo"));
            assert_eq!(list.as_deref(), expected, "{devices}");
        }
    }

    #[test]
    fn efa_is_left_out_unless_the_user_names_a_port_or_a_transport() {
        let machine = Machine::efa().with("mlx5_0", "mlx5_core");
        ["eth0", "lo"].into_iter().for_each(|name| machine.write(&format!("sys/class/net/{name}/mtu"), "1500"));

        for (devices, tls, expected) in [
            ("", "", Some("eth0,lo,mlx5_0:1")),
            ("all", "^sm,ud", Some("eth0,lo,mlx5_0:1")),
            ("^lo,rdmap16s27:1", "rc,tcp", Some("eth0,mlx5_0:1")),
            ("^lo,eth0,mlx5_0", "all", Some("none")),
            ("^rdmap16s27,rdmap32s27", "", None),
            ("rdmap16s27:1", "", None),
            ("eth0", "", None),
            ("", "srd,sm", None),
            ("", "ib", None),
        ] {
            assert_eq!(devices_without_efa(machine.root(), devices, tls).as_deref(), expected, "{devices} {tls}");
        }
        assert_eq!(devices_without_efa(Machine::mlx5(2).root(), "", ""), None);

        for (folder, number) in (0..100).flat_map(|number| [("class", number), ("devices/virtual", number)]) {
            machine.write(&format!("sys/{folder}/net/eni{number}/mtu"), "1500");
        }
        let list = devices_without_efa(machine.root(), "", "").expect("a list");
        assert!(list.starts_with("eth0,lo,mlx5_0:1,eni") && list.split(',').count() == 64, "{list}");
    }
}
