//! What a process has used of the machine.

use std::{fs, time::Duration};

use rustix::time::{ClockId, clock_gettime};

/// The CPU time and the context switches of all threads of a process.
#[derive(Debug, Clone, Copy)]
pub struct Usage {
    /// User and system time.
    pub cpu: Duration,
    /// How often a thread was put on a CPU. 0 if the kernel does not say.
    pub switches: u64,
}

impl Usage {
    /// That of this process so far.
    pub fn own() -> Self {
        // The clock is exact, while the kernel updates the files of a running thread only at each tick.
        let time = clock_gettime(ClockId::ProcessCPUTime);
        Self { cpu: Duration::new(time.tv_sec as u64, time.tv_nsec as u32), ..Self::of("self") }
    }

    /// That of the threads which the process with this number has now.
    pub fn of(process: &str) -> Self {
        let mut sum = Self { cpu: Duration::ZERO, switches: 0 };
        for thread in fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten() {
            let text = fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
            if let [running, _waiting, slices] = text.split_whitespace().flat_map(str::parse).collect::<Vec<u64>>()[..]
            {
                sum.cpu += Duration::from_nanos(running);
                sum.switches += slices;
            }
        }
        sum
    }

    /// What has been added since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self { cpu: self.cpu.saturating_sub(before.cpu), switches: self.switches.saturating_sub(before.switches) }
    }

    /// Seconds of CPU time for 100,000 calls.
    pub fn cpu_per_100k(self, calls: f64) -> f64 {
        if calls > 0.0 { self.cpu.as_secs_f64() * 1e5 / calls } else { 0.0 }
    }
}

/// The KiB in a line of a file below `/proc/PROCESS`, such as `Pss:` in `smaps_rollup`.
pub fn memory_kib(process: &str, file: &str, field: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{process}/{file}")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(field))?.trim().trim_end_matches(" kB").parse().ok()
}
