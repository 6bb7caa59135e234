//! Checks whether the ports of the RDMA devices that UCX uses are still up.
//!
//! UCX checks the ports only when it starts. If a port is down, the proof of a new connection times out. On Soft-RoCE,
//! sending fails at once, and UCX then aborts the process (`ud_verbs.c` treats a completion with an error as fatal). So
//! this module is asked before every new connection.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use crate::lock::Mutex;

/// How long an answer stays valid. The kernel may have to ask the device, which takes some of them a millisecond.
const FRESH: Duration = Duration::from_millis(100);

/// The ports in use, and the result of the last check.
#[derive(Debug)]
pub(super) struct Ports {
    /// Each port, such as `mlx5_0:1`, with the file that contains its state.
    states: Vec<(String, PathBuf)>,
    last: Mutex<Option<(Instant, Option<String>)>>,
}

impl Ports {
    /// Selects the ports of RDMA devices from `devices`. `root` is the root of the file system.
    pub(super) fn new(root: &Path, devices: impl Iterator<Item = String>) -> Self {
        let mut states: Vec<_> = devices
            .filter_map(|device| {
                let (name, port) = device.split_once(':')?;
                let state = root.join("sys/class/infiniband").join(name).join("ports").join(port).join("state");
                state.exists().then_some((device, state))
            })
            .collect();
        states.sort();
        states.dedup();
        Self { states, last: Mutex::new(None) }
    }

    /// Describes the first port that is not up. `None` if all are up, or there are none.
    pub(super) fn trouble(&self, now: Instant) -> Option<String> {
        if self.states.is_empty() {
            return None;
        }
        let mut last = self.last.lock();
        match &*last {
            Some((at, answer)) if now.saturating_duration_since(*at) < FRESH => answer.clone(),
            _ => {
                let answer = self.look();
                *last = Some((now, answer.clone()));
                answer
            }
        }
    }

    fn look(&self) -> Option<String> {
        self.states.iter().find_map(|(port, state)| match std::fs::read_to_string(state) {
            // `4: ACTIVE`, or `5: ACTIVE_DEFER`.
            Ok(text) if text.contains("ACTIVE") => None,
            Ok(text) => {
                let state = text.trim().rsplit(' ').next().unwrap_or_default().to_ascii_lowercase();
                Some(format!("the rdma port {port} is {state}"))
            }
            Err(_) => Some(format!("the rdma port {port} is missing")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_that_go_down_and_come_back_are_noticed() {
        let root = std::env::temp_dir().join(format!("ucrpc-ports-{}", std::process::id()));
        let port = root.join("sys/class/infiniband/mlx5_0/ports/1");
        std::fs::create_dir_all(&port).expect("temporary folder");
        let write = |state: &str| std::fs::write(port.join("state"), state).expect("temporary folder");
        write("4: ACTIVE\n");
        let devices = ["memory", "lo", "eth0:1", "mlx5_0:1", "mlx5_0:1", "mlx5_1:1"];
        let ports = Ports::new(&root, devices.into_iter().map(str::to_owned));
        assert_eq!(ports.states.len(), 1, "{ports:?}");
        let start = Instant::now();
        let mut now = start;
        let mut next = |state: &str| {
            write(state);
            now += FRESH;
            ports.trouble(now)
        };
        assert_eq!(next("4: ACTIVE\n"), None);
        assert_eq!(next("1: DOWN\n").as_deref(), Some("the rdma port mlx5_0:1 is down"));
        assert_eq!(next("5: ACTIVE_DEFER\n"), None);
        // A recent result is not checked again.
        write("1: DOWN\n");
        assert_eq!(ports.trouble(start + 3 * FRESH + FRESH / 2), None);
        std::fs::remove_dir_all(&root).expect("temporary folder");
        assert_eq!(ports.trouble(start + 4 * FRESH).as_deref(), Some("the rdma port mlx5_0:1 is missing"));
        assert_eq!(Ports::new(&root, ["mlx5_0:1".to_owned()].into_iter()).trouble(start), None);
    }
}
