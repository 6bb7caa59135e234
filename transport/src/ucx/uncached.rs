//! What a context needs to run without UCX's registration caches.
//!
//! A cache learns of unmapped memory from a patch in the C library. A plain system call bypasses that patch, and a second copy of
//! UCX replaces it. The cache then has the old pages for a new buffer at the same address, and the device transfers those.
//! These settings apply only to our own contexts, so other users of the library keep their caches.

use std::path::Path;

/// The settings without which UCX could transfer wrong bytes.
pub(super) const REQUIRED: [&str; 2] = ["RCACHE_ENABLE", "REG_METHODS"];

/// The names and values to give to `ucp_config_modify`. `root` is the root of the file system. UCX warns about a setting for a
/// device that the machine does not have.
pub(super) fn settings(root: &Path, version: (u32, u32, u32)) -> Vec<(&'static str, &'static str)> {
    let mut settings = vec![("RCACHE_ENABLE", "n")];
    let devices_have_caches = version < (1, 16, 0);

    if devices_have_caches && root.join("dev/knem").exists() {
        settings.push(("RCACHE", "n"));
    }

    // UCX opens every card, even one that its settings exclude.
    let has_cards = std::fs::read_dir(root.join("sys/class/infiniband")).is_ok_and(|mut all| all.next().is_some());
    if !has_cards {
        return settings;
    }

    if devices_have_caches {
        settings.push(("REG_METHODS", "direct"));
    }

    // When it chooses a protocol, UCX would add the cost of a registration, although it gets only registered memory.
    if version < (1, 17, 0) {
        settings.extend([("MEM_REG_OVERHEAD", "0"), ("MEM_REG_GROWTH", "0")]);
    } else {
        settings.extend([("IB_MEM_REG_OVERHEAD", "0"), ("IB_MEM_REG_GROWTH", "0")]);
    }
    settings
}

/// Returns true if a rendezvous needs a memory handle of ours even without an RDMA device. When an endpoint ends, these versions
/// remove the handles that they have made themselves from the cache, and crash if there is none (`ucp_request_memh_invalidate`).
pub(super) fn needs_handles(version: (u32, u32, u32)) -> bool {
    ((1, 16, 0)..(1, 22, 0)).contains(&version)
}
