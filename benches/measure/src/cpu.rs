//! Which CPUs the two sides of a measurement run on, and with what priority.

use std::fs;

use rustix::process::setpriority_process;
use ucrpc_transport::__private::os;

/// The CPUs of the two sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cpus {
    /// The side that answers.
    pub server: usize,
    /// The side that measures.
    pub client: usize,
}

impl Cpus {
    /// Two cores of one socket if there are any, else the first two CPUs, else the only one twice.
    pub fn choose() -> Self {
        let cpus = allowed_cpus();
        let topology = |cpu: usize, what: &str| {
            fs::read_to_string(format!("/sys/devices/system/cpu/cpu{cpu}/topology/{what}")).unwrap_or_default()
        };
        let Some(server) = cpus.first().copied() else { return Self { server: 0, client: 0 } };
        let is_neighbour = |cpu: &&usize| {
            topology(**cpu, "physical_package_id") == topology(server, "physical_package_id")
                && topology(**cpu, "core_id") != topology(server, "core_id")
        };
        let client = cpus[1..].iter().find(is_neighbour).or_else(|| cpus.get(1));
        Self { server, client: client.copied().unwrap_or(server) }
    }

    /// Whether both sides share one CPU. Then they must sleep: two that spin on one core measure the scheduler.
    pub fn is_shared(self) -> bool {
        self.server == self.client
    }
}

/// The CPUs that this process may use.
pub fn allowed_cpus() -> Vec<usize> {
    os::allowed_cpus().unwrap_or_else(|| (0..std::thread::available_parallelism().map_or(1, usize::from)).collect())
}

/// Pins this thread to a CPU.
///
/// # Errors
///
/// If this process may not use it.
pub fn pin(cpu: usize) -> std::io::Result<()> {
    os::pin_thread(cpu)
}

/// Puts this process and its future children above ordinary work. Returns `false` if that is not allowed.
///
/// It does not use a real-time class: two processes that spin in one would starve the kernel threads that carry loopback traffic.
pub fn raise_priority() -> bool {
    setpriority_process(None, -10).is_ok()
}
