//! Chooses a port, and describes it and its host without anything that identifies them.

use std::{
    cmp::Reverse,
    fs,
    path::{Path, PathBuf},
};

use crate::{shell::command, workspace::root};

/// A port of an RDMA device.
pub(super) struct Port {
    /// As in `mlx5_0:1`. It is not for the report, because udev can name a device after its GUID.
    pub(super) name: String,
    device: PathBuf,
    folder: PathBuf,
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn entries(folder: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

impl Port {
    /// The port with this name, or else the fastest one. The error says why there is none.
    pub(super) fn choose(name: Option<&str>) -> Result<Self, String> {
        let mut ports: Vec<_> = entries("/sys/class/infiniband_verbs").flat_map(|file| Self::all_of(&file)).collect();
        if ports.is_empty() {
            return Err("this host has no RDMA device in /dev/infiniband".to_owned());
        }

        ports.retain(|port| port.read("state").ends_with("ACTIVE") && name.is_none_or(|name| name == port.name));
        let fastest = ports.into_iter().min_by_key(|port| (Reverse(port.gigabits()), port.name.clone()));
        fastest.ok_or_else(|| match name {
            Some(name) => format!("{name} is no active RDMA port; write the device and the port, as in mlx5_0:1"),
            None => "no RDMA port of this host is active".to_owned(),
        })
    }

    /// The ports behind a device file, whose folder in sysfs is `verbs`. A container also sees the folders of files that it lacks.
    fn all_of(verbs: &Path) -> Vec<Self> {
        if !Path::new("/dev/infiniband").join(file_name(verbs)).exists() {
            return Vec::new();
        }

        let name = read(verbs.join("ibdev"));
        let device = Path::new("/sys/class/infiniband").join(&name);
        let port =
            |folder: PathBuf| Self { name: format!("{name}:{}", file_name(&folder)), device: device.clone(), folder };
        entries(device.join("ports")).map(port).collect()
    }

    fn read(&self, file: &str) -> String {
        read(self.folder.join(file))
    }

    /// Only that driver names its network device in this file.
    pub(super) fn is_soft_roce(&self) -> bool {
        self.device.join("parent").exists()
    }

    fn gigabits(&self) -> u32 {
        self.read("rate").split([' ', '.']).next().and_then(|number| number.parse().ok()).unwrap_or(0)
    }
}

pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The names of this host and of the user.
pub(super) fn names() -> [String; 2] {
    [read("/proc/sys/kernel/hostname"), output_of("id -un")]
}

fn output_of(line: &str) -> String {
    let output = command("sh").args(["-c", line]).current_dir(root()).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}

/// The first lines of the report. What the host does not tell is left out.
pub(super) fn facts(port: &Port) -> Vec<String> {
    let of_device = |file| read(port.device.join(file));
    let variables = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    let settings: Vec<_> = variables.filter(|name| name.starts_with("UCX_") || name.starts_with("UCRPC_")).collect();
    let is_simulated = std::env::var_os("CARD_FABRIC").is_some();

    let facts = [
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ("commit", output_of("git rev-parse --short HEAD")),
        ("kernel", output_of("uname -rm")),
        ("cores", cores().to_string()),
        ("ulimit -l", output_of("ulimit -l")),
        ("variables that are set", settings.join(" ")),
        ("simulated card", is_simulated.to_string()),
        ("driver", file_name(&fs::read_link(port.device.join("device/driver")).unwrap_or_default())),
        ("pci vendor", of_device("device/vendor")),
        ("pci device", of_device("device/device")),
        ("firmware", of_device("fw_ver")),
        ("link", port.read("link_layer")),
        ("rate", port.read("rate")),
    ];
    facts.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("{name}: {value}")).collect()
}
