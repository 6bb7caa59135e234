//! Runs a process on the simulated card of `tests/card`, apart from all others, and judges what the card has seen.

use std::{
    fs,
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
};

/// Names the folder through which the processes on the card reach each other.
const FABRIC: &str = "CARD_FABRIC";

/// The cases in which no connection opens. All others must use the card.
const SEND_NOTHING: &[&str] =
    &["bytes_and_frames_do_not_mix", "connecting_counts_towards_the_deadline", "the_pipe_reports_a_failed_connect"];

/// A fabric with no other processes, so that its counters show one case. Dropping it deletes it.
pub struct Fabric(PathBuf);

impl Fabric {
    /// Returns `None` unless this process runs under `cargo xtask card`.
    pub fn new() -> Option<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("case.{}.{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let folder = PathBuf::from(std::env::var_os(FABRIC)?).join(name);
        fs::create_dir(&folder).expect("a folder in the fabric");
        Some(Self(folder))
    }

    /// Puts a process and its children on this fabric.
    pub fn attach(&self, command: &mut Command) {
        command.env(FABRIC, &self.0);
    }

    /// Fails if the card has reported a fault, such as a dead key.
    pub fn check_faults(&self) -> Result<(), String> {
        let faults = fs::read_to_string(self.0.join("faults"));
        faults.map_or(Ok(()), |faults| Err(format!("the card has reported faults:\n{faults}")))
    }

    /// Fails if the card has reported a fault, or if the case has silently taken another transport.
    pub fn judge(&self, case: &str) -> Result<(), String> {
        self.check_faults()?;
        // Hosts that a case has planted have other cards, and the case checks its paths itself.
        if self.sends() == 0 && !self.0.join("node1").exists() && !SEND_NOTHING.contains(&case) {
            return Err("nothing went over the card".to_owned());
        }
        Ok(())
    }

    fn sends(&self) -> u64 {
        // A process sees only the counters of its own fabric.
        let mut command = Command::new("cat");
        self.attach(command.arg("/sys/class/infiniband/sim0/ports/1/hw_counters/rdma_sends"));
        let output = command.output().expect("cat runs");
        String::from_utf8_lossy(&output.stdout).trim().parse().unwrap_or_else(|_| panic!("no counter: {output:?}"))
    }
}

impl Drop for Fabric {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
