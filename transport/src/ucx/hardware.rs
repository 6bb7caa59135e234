//! Fixtures with the shape that NVIDIA's cards (mlx5) and Amazon's (EFA) have in sysfs and in UCX's worker addresses. They
//! were built from the sources of UCX 1.22, not recorded on hardware.

use std::path::{Path, PathBuf};

/// A folder that imitates the root of a machine.
pub(super) struct Machine(tempfile::TempDir);

impl Machine {
    pub(super) fn without_cards() -> Self {
        Self(tempfile::tempdir().expect("a folder"))
    }

    pub(super) fn mlx5(cards: usize) -> Self {
        (0..cards).fold(Self::without_cards(), |machine, card| machine.with(&format!("mlx5_{card}"), "mlx5_core"))
    }

    /// udev names these devices after their PCI slots.
    pub(super) fn efa() -> Self {
        Self::without_cards().with("rdmap16s27", "efa").with("rdmap32s27", "efa")
    }

    /// Adds a device with one active port, and its device file.
    pub(super) fn with(self, device: &str, driver: &str) -> Self {
        self.set_state(device, "4: ACTIVE");
        let pci = self.device(device).join("device");
        std::fs::create_dir_all(&pci).expect("a folder");
        std::os::unix::fs::symlink(format!("../../../bus/pci/drivers/{driver}"), pci.join("driver")).expect("a link");

        let number = std::fs::read_dir(self.root().join("dev/infiniband")).map_or(0, Iterator::count);
        self.write(&format!("dev/infiniband/uverbs{number}"), "");
        self.write(&format!("sys/class/infiniband_verbs/uverbs{number}/ibdev"), device);
        self
    }

    pub(super) fn write(&self, path: &str, line: &str) {
        let path = self.root().join(path);
        std::fs::create_dir_all(path.parent().expect("below the root")).expect("a folder");
        std::fs::write(path, format!("{line}\n")).expect("a file");
    }

    pub(super) fn set_state(&self, device: &str, state: &str) {
        self.write(&format!("sys/class/infiniband/{device}/ports/1/state"), state);
    }

    pub(super) fn set_gid(&self, device: &str, index: u8, gid: &str, kind: &str) {
        self.write(&format!("sys/class/infiniband/{device}/ports/1/gids/{index}"), gid);
        self.write(&format!("sys/class/infiniband/{device}/ports/1/gid_attrs/types/{index}"), kind);
    }

    pub(super) fn root(&self) -> &Path {
        self.0.path()
    }

    fn device(&self, name: &str) -> PathBuf {
        self.root().join("sys/class/infiniband").join(name)
    }
}

/// The transports of a card, each with the length of its interface address.
pub(super) type Transports = &'static [(&'static str, u8)];

pub(super) const MLX5: Transports = &[("rc_verbs", 0), ("ud_verbs", 3), ("rc_mlx5", 1), ("ud_mlx5", 3), ("dc_mlx5", 5)];
/// With `UCP_FEATURE_RMA`, the address of DC may include a key for flushes.
pub(super) const MLX5_WITH_RMA: Transports =
    &[("rc_verbs", 0), ("ud_verbs", 3), ("rc_mlx5", 1), ("ud_mlx5", 3), ("dc_mlx5", 7)];
pub(super) const EFA: Transports = &[("srd", 3), ("ud_verbs", 3)];

/// The address of an InfiniBand port: a LID.
pub(super) const INFINIBAND_PORT: &[u8] = &[0, 7, 0];
/// The same with a partition key.
pub(super) const PARTITIONED_PORT: &[u8] = &[4, 7, 0, 1, 0x80];
/// RoCE v2 at 10.0.0.7, with packets of 1 KiB.
pub(super) const ROCE_PORT: &[u8] = &[0x4a, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 10, 0, 0, 7, 3];
/// EFA has a GUID, and 0 in place of a LID.
pub(super) const EFA_PORT: &[u8] = &[0x40, 0, 0, 9, 9, 9, 9, 9, 9, 9, 9];

/// UCX's checksum of a transport's name (CRC-16/X-25).
pub(super) fn checksum(name: &str) -> u16 {
    let shift = |crc: u16, _| if crc & 1 == 1 { crc >> 1 ^ 0x8408 } else { crc >> 1 };
    !name.bytes().fold(u16::MAX, |crc, byte| (0..8).fold(crc ^ u16::from(byte), shift))
}

/// The address of a worker with so many `cards`. A bond of two ports has two `paths`.
pub(super) fn worker_address(cards: u8, port: &[u8], paths: u8, transports: Transports) -> Vec<u8> {
    let mut bytes = [&[0x20][..], &[7; 8]].concat();
    for card in 0..cards {
        bytes.extend([card, port.len() as u8 | 0x20 | if paths > 1 { 0x40 } else { 0 }]);
        bytes.extend((paths > 1).then_some(paths));
        bytes.push(card);
        bytes.extend(port);
        for (index, (name, len)) in transports.iter().enumerate() {
            bytes.extend(checksum(name).to_le_bytes());
            bytes.extend([4e-8_f32, 5e10, 6e-7, 0.0].iter().flat_map(|figure| figure.to_le_bytes()));
            bytes.push(len | if index + 1 == transports.len() { 0x80 } else { 0 });
            bytes.extend([9, 9, 9, 9, if *len == 7 { 8 } else { 0 }, 9, 9].iter().take((*len).into()));
        }
    }
    bytes.extend([0x86, 0x80]);
    bytes
}
