//! Reads the limits on memory of the process's cgroup and its ancestors.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The names that differ between the two versions of cgroups.
struct Names {
    mount: &'static str,
    limit: &'static str,
    usage: &'static str,
    /// The lines of `memory.stat` for the page cache, which the kernel drops before it kills a process.
    cached: [&'static str; 2],
}

const V1: Names = Names {
    mount: "sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    cached: ["total_active_file", "total_inactive_file"],
};

const V2: Names = Names {
    mount: "sys/fs/cgroup",
    limit: "memory.max",
    usage: "memory.current",
    cached: ["active_file", "inactive_file"],
};

/// Version 1 shows more than this for a group without a limit.
const UNLIMITED: u64 = 1 << 62;

/// A group that has a limit.
struct Group {
    folder: PathBuf,
    names: &'static Names,
    limit: u64,
}

impl Group {
    fn headroom(&self) -> Option<u64> {
        let usage = number(&self.folder.join(self.names.usage))?;
        let stat = fs::read_to_string(self.folder.join("memory.stat")).ok()?;
        let lines = stat.lines().filter_map(|line| line.split_once(' '));
        let cached = lines.filter(|(name, _)| self.names.cached.contains(name));
        let cached = cached.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
        Some(self.limit.saturating_sub(usage.saturating_sub(cached)))
    }
}

/// The least limit, bytes.
pub(crate) fn limit(root: &Path) -> Option<u64> {
    groups(root).iter().map(|group| group.limit).min()
}

/// How many more bytes the process can make resident before it meets a limit.
pub(super) fn headroom(root: &Path) -> Option<usize> {
    groups(root).iter().filter_map(Group::headroom).min()?.try_into().ok()
}

fn groups(root: &Path) -> Vec<Group> {
    let mut groups = Vec::new();
    for line in fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default().lines() {
        let (names, own) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", own] => (&V2, own),
            [_, "memory", own] => (&V1, own),
            _ => continue,
        };
        for group in Path::new(own.trim_start_matches('/')).ancestors() {
            let folder = root.join(names.mount).join(group);
            let limit = number(&folder.join(names.limit)).filter(|limit| *limit < UNLIMITED);
            groups.extend(limit.map(|limit| Group { folder, names, limit }));
        }
    }
    groups
}

fn number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_group_counts_without_its_page_cache() {
        let root = tempfile::tempdir().unwrap();
        for (path, text, expected) in [
            ("proc/self/cgroup", "4:memory:/docker/a\n0::/pods/a", None),
            ("sys/fs/cgroup/pods/a/memory.max", "max\n", None),
            ("sys/fs/cgroup/pods/memory.max", "7000\n", None),
            ("sys/fs/cgroup/pods/memory.current", "6900\n", None),
            ("sys/fs/cgroup/pods/memory.stat", "file 900\nactive_file 300\ninactive_file 20\n", Some(420)),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9000\n", Some(420)),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "8990\n", Some(420)),
            ("sys/fs/cgroup/memory/memory.stat", "active_file 1\ntotal_active_file 5\n", Some(15)),
        ] {
            let file = root.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
            assert_eq!(headroom(root.path()), expected, "{path}");
        }
    }
}
