//! What Linux says about this process. Without `/proc`, its metrics are missing.

use std::{fs, sync::OnceLock};

use super::family::Family;

/// The unit of times in `/proc`, per second. It is the same on all processors that Rust supports.
const TICKS: f64 = 100.0;

pub(crate) struct Process {
    pub(crate) cpu_seconds: f64,
    /// Seconds since 1970.
    pub(crate) started: f64,
    pub(crate) threads: f64,
    pub(crate) virtual_bytes: f64,
    pub(crate) resident_bytes: f64,
    pub(crate) open_fds: f64,
    pub(crate) max_fds: f64,
}

/// The number after `name` in the line of a file that begins with it.
fn number(file: &str, name: &str) -> Option<f64> {
    let text = fs::read(file).ok()?;
    String::from_utf8_lossy(&text)
        .lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// When the machine started. The kernel's answer moves when somebody sets the clock, which would look like a restart.
fn boot_time() -> Option<f64> {
    static KNOWN: OnceLock<f64> = OnceLock::new();
    KNOWN.get().copied().or_else(|| number("/proc/stat", "btime").map(|time| *KNOWN.get_or_init(|| time)))
}

impl Process {
    pub(crate) fn read() -> Option<Self> {
        let stat = fs::read("/proc/self/stat").ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // Fields have the numbers of proc(5). The second one is the program's name, which may contain anything.
        let field = |number: usize| stat.rsplit(')').next()?.split_whitespace().nth(number - 3)?.parse::<f64>().ok();
        let open_fds = match fs::metadata("/proc/self/fd").ok()?.len() {
            // Before Linux 6.2, the folder has no size.
            0 => fs::read_dir("/proc/self/fd").ok()?.count() as f64,
            count => count as f64,
        };
        Some(Self {
            cpu_seconds: (field(14)? + field(15)?) / TICKS,
            started: boot_time()? + field(22)? / TICKS,
            threads: field(20)?,
            virtual_bytes: field(23)?,
            resident_bytes: number("/proc/self/status", "VmRSS:")? * 1024.0,
            open_fds,
            max_fds: number("/proc/self/limits", "Max open files")?,
        })
    }

    /// With the names that Prometheus's own libraries use.
    pub(super) fn families(self) -> [Family; 7] {
        [
            ("cpu_seconds_total", "CPU time of all threads. Spinning counts.", "counter", self.cpu_seconds),
            ("start_time_seconds", "When the process started, since 1970.", "gauge", self.started),
            ("threads", "Threads.", "gauge", self.threads),
            ("virtual_memory_bytes", "Address space in use.", "gauge", self.virtual_bytes),
            ("resident_memory_bytes", RESIDENT, "gauge", self.resident_bytes),
            ("open_fds", "Open descriptors.", "gauge", self.open_fds),
            ("max_fds", "The limit of open descriptors.", "gauge", self.max_fds),
        ]
        .map(|(name, help, kind, value)| Family::single(format!("process_{name}"), help, kind, value))
    }
}

pub(crate) const RESIDENT: &str = "Resident memory. glibc keeps freed memory, so it may stay high after a peak.";
