//! What Linux says about this process. Without `/proc`, its metrics are missing.

use prometheus::proto::MetricType::{COUNTER, GAUGE};

use super::family::Family;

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

impl Process {
    /// The collector of the crate `prometheus` would round the CPU time down to whole seconds, which spoils its rate.
    #[cfg(target_os = "linux")]
    pub(crate) fn read() -> Option<Self> {
        use procfs::{WithCurrentSystemInfo, process::LimitValue};

        // The kernel's answer moves when somebody sets the clock, which would look like a restart.
        static BOOT_TIME: std::sync::OnceLock<u64> = std::sync::OnceLock::new();
        let boot_time = BOOT_TIME.get().copied().or_else(|| procfs::boot_time_secs().ok())?;

        let process = procfs::process::Process::myself().ok()?;
        let (stat, ticks) = (process.stat().ok()?, procfs::ticks_per_second() as f64);
        Some(Self {
            cpu_seconds: (stat.utime + stat.stime) as f64 / ticks,
            started: *BOOT_TIME.get_or_init(|| boot_time) as f64 + stat.starttime as f64 / ticks,
            threads: stat.num_threads as f64,
            virtual_bytes: stat.vsize as f64,
            resident_bytes: stat.rss_bytes().get() as f64,
            open_fds: process.fd_count().ok()? as f64,
            max_fds: match process.limits().ok()?.max_open_files.soft_limit {
                LimitValue::Value(limit) => limit as f64,
                LimitValue::Unlimited => f64::INFINITY,
            },
        })
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn read() -> Option<Self> {
        None
    }

    /// With the names that Prometheus's own libraries use.
    pub(super) fn families(self) -> [Family; 7] {
        [
            ("cpu_seconds_total", "CPU time of all threads. Spinning counts.", COUNTER, self.cpu_seconds),
            ("start_time_seconds", "When the process started, since 1970.", GAUGE, self.started),
            ("threads", "Threads.", GAUGE, self.threads),
            ("virtual_memory_bytes", "Address space in use.", GAUGE, self.virtual_bytes),
            ("resident_memory_bytes", RESIDENT, GAUGE, self.resident_bytes),
            ("open_fds", "Open descriptors.", GAUGE, self.open_fds),
            ("max_fds", "The limit of open descriptors.", GAUGE, self.max_fds),
        ]
        .map(|(name, help, kind, value)| Family::single(format!("process_{name}"), help, kind, value))
    }
}

pub(crate) const RESIDENT: &str = "Resident memory. glibc keeps freed memory, so it may stay high after a peak.";
