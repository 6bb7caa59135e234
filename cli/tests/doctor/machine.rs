//! A directory that imitates a machine without problems: two sockets, with an RDMA device on the first.

use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf, process::Command};

use serde_json::{Value, json};

use super::{Said, doctor, run};

pub(crate) struct Machine {
    root: tempfile::TempDir,
    ucx: Value,
}

const FILES: &[(&str, &str)] = &[
    (
        "proc/self/limits",
        "Limit Soft Hard Units\nMax locked memory         unlimited            unlimited            bytes\nMax open files            1048576              1048576              files\n",
    ),
    ("proc/self/status", "Name:\tprogram\nCapEff:\t0000000000000000\nCpus_allowed_list:\t0-3\n"),
    ("proc/self/cgroup", "0::/service\n"),
    ("proc/meminfo", "MemTotal: 1000 kB\nHugePages_Total:     512\nHugePages_Free:      512\n"),
    ("proc/sys/kernel/hostname", "planted\n"),
    ("proc/sys/kernel/osrelease", "6.1.0\n"),
    ("proc/sys/kernel/shmmax", "18446744073692774399\n"),
    ("proc/sys/kernel/shmall", "18446744073692774399\n"),
    ("sys/class/net/eth5/mtu", "9000\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/state", "4: ACTIVE\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/rate", "100 Gb/sec (4X EDR)\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/link_layer", "Ethernet\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/gids/0", "fe80:0000:0000:0000:0000:0000:0000:0001\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/gid_attrs/types/0", "IB/RoCE v1\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/gids/3", "0000:0000:0000:0000:0000:ffff:0a00:0001\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/gid_attrs/types/3", "RoCE v2\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/gid_attrs/ndevs/0", "eth5\n"),
    ("sys/class/infiniband/mlx5_0/device/numa_node", "0\n"),
    ("sys/class/infiniband/mlx5_0/device/current_link_speed", "16.0 GT/s PCIe\n"),
    ("sys/class/infiniband/mlx5_0/device/max_link_speed", "16.0 GT/s PCIe\n"),
    ("sys/class/infiniband/mlx5_0/device/current_link_width", "16\n"),
    ("sys/class/infiniband/mlx5_0/device/max_link_width", "16\n"),
    ("sys/devices/system/node/node0/cpulist", "0-3\n"),
    ("sys/devices/system/node/node0/distance", "10 21\n"),
    ("sys/devices/system/node/node1/cpulist", "4-7\n"),
    ("sys/devices/system/node/node1/distance", "21 10\n"),
    ("sys/fs/cgroup/service/cpu.max", "max 100000\n"),
    ("dev/infiniband/uverbs0", ""),
    ("dev/infiniband/rdma_cm", ""),
    ("home/user/.config/ucrpc/key", "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\n"),
];

impl Machine {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let ucx = json!({
            "facts": {
                "library": {
                    "version": [1, 18, 0], "path": "/usr/lib/libucp.so.0", "assertions": false, "multi_threaded": true,
                    "plugins": ["cma", "ib", "rdmacm"], "missing_symbols": [], "was_in_process": false, "settings": [],
                },
                "unusable": null,
                "resources": ["posix/memory", "rc_mlx5/mlx5_0:1", "tcp/eth5", "ud_mlx5/mlx5_0:1"],
                "must_agree": "ucx=1.18 error_handling=peer",
                "loopback": {"transport": "ucx", "lanes": ["posix"], "fallback": null, "error": null},
                "peer": null,
            },
            "log": [], "ended": null, "alone": [],
        });
        let machine = Self { root, ucx };
        FILES.iter().for_each(|(path, text)| machine.write(path, text));
        machine.set_mode("home/user/.config/ucrpc/key", 0o600);
        machine
    }

    /// Adds a device with one port in this state, on the far socket.
    pub(crate) fn add_device(&self, name: &str, driver: &str, link_layer: &str, state: &str) {
        let base = format!("sys/class/infiniband/{name}");
        self.write(&format!("{base}/ports/1/state"), &format!("{state}\n"));
        self.write(&format!("{base}/ports/1/link_layer"), &format!("{link_layer}\n"));
        self.write(&format!("{base}/device/numa_node"), "1\n");
        let link = self.path(&format!("{base}/device/driver"));
        std::os::unix::fs::symlink(format!("../../../bus/pci/drivers/{driver}"), link).expect("a link");
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path)
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("below the root")).expect("a directory");
        fs::write(path, text).expect("a file");
    }

    pub(crate) fn set_mode(&self, path: &str, mode: u32) {
        fs::set_permissions(self.path(path), fs::Permissions::from_mode(mode)).expect("it was planted");
    }

    pub(crate) fn remove(&self, path: &str) {
        fs::remove_file(self.path(path)).expect("it was planted");
    }

    pub(crate) fn remove_all(&self, path: &str) {
        fs::remove_dir_all(self.path(path)).expect("it was planted");
    }

    /// What UCX would answer.
    pub(crate) fn ucx(&mut self) -> &mut Value {
        &mut self.ucx
    }

    pub(crate) fn command(&self) -> Command {
        self.write("ucx.json", &self.ucx.to_string());
        let mut command = doctor();
        command.arg("--sysroot").arg(self.root.path());
        command.env("HOME", "/home/user").env_remove("XDG_CONFIG_HOME");
        command
    }

    pub(crate) fn run(&self) -> Said {
        run(self.command())
    }
}
