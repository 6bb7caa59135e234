//! A limit on CPU time, as a container has it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// A control group below our own, whose processes together get the time of one CPU.
pub(crate) struct Quota(PathBuf);

impl Quota {
    pub(crate) fn new() -> Result<Self, String> {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = |controller| {
            let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
            groups.find(|(names, _)| names.split(',').any(|name| name == controller)).map(|(_, path)| path)
        };
        let (root, own, file) = match own("cpu") {
            Some(own) => ("/sys/fs/cgroup/cpu", own, "cpu.cfs_quota_us"),
            None => ("/sys/fs/cgroup", own("").unwrap_or_default(), "cpu.max"),
        };
        let quota = Self(Path::new(root).join(own).join(format!("ucrpc-bench-{}", std::process::id())));
        // Microseconds, of the default period of as many.
        let made = fs::create_dir(&quota.0).and_then(|()| fs::write(quota.0.join(file), "100000"));
        made.map(|()| quota).map_err(|error| format!("no control group: {error}"))
    }

    /// A command that runs `program` in this group.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&self.0).arg(program);
        command
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
