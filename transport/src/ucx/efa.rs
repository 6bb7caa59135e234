//! Keeps UCX from choosing the ports of Amazon's EFA by itself. `docs/internals/decisions.md` has the reasons.

use std::path::Path;

use super::{
    lanes::has_driver,
    ports::{device_of, is_port_listed, rdma_ports},
};

/// UCX aborts the process if a list has more.
const MAX_DEVICES: usize = 64;

/// The value of `UCX_NET_DEVICES` that allows the same as `devices`, except for EFA's ports. `None` if nothing needs to change, or if the
/// user has named such a port there, or one of its transports in `tls`.
///
/// It lists all other devices, because UCX before 1.21 cannot exclude one.
pub(super) fn devices_without_efa(root: &Path, devices: &str, tls: &str) -> Option<String> {
    let is_of_efa = |transport| ["ib", "srd", "ud", "ud_v", "ud_verbs"].contains(&transport);
    if named(tls).any(is_of_efa) || named(devices).any(|device| device != "all") {
        return None;
    }

    let ports = rdma_ports(root, "").into_iter().map(|(port, _)| port);
    let interfaces = std::fs::read_dir(root.join("sys/class/net")).into_iter().flatten().flatten();
    let all = ports.chain(interfaces.filter_map(|entry| entry.file_name().into_string().ok()));

    let is_efa = |name: &String| has_driver(&root.join("sys/class/infiniband").join(device_of(name)), "efa");
    let (efa, mut others): (Vec<_>, Vec<_>) = all.filter(|name| is_port_listed(devices, name)).partition(is_efa);
    if efa.is_empty() {
        return None;
    }

    // A host of many containers has a virtual interface for each, which matter least.
    let is_virtual = |name: &str| name != "lo" && root.join("sys/devices/virtual/net").join(name).exists();
    others.sort_by_cached_key(|name| (is_virtual(name), name.clone()));
    others.truncate(MAX_DEVICES);

    // The setting needs an entry, and no device has this name.
    Some(if others.is_empty() { "none".into() } else { others.join(",") })
}

/// The entries of one of UCX's lists, unless it excludes them.
fn named(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty() && !list.starts_with('^'))
}

#[cfg(test)]
mod tests {
    use super::{super::hardware::Machine, *};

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
