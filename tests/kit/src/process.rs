//! A process that does not outlive its test.

use std::{
    ops::{Deref, DerefMut},
    process::{Child, Command, ExitStatus},
    time::Duration,
};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::wait::Wait;

/// Even in an emulated guest, a signal takes effect sooner.
const SIGNAL_DELAY: Duration = Duration::from_secs(90);

/// A child process. Dropping this kills it, and waits for its end.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        match command.spawn() {
            Ok(child) => Self(child),
            Err(error) => panic!("{:?} does not start: {error}", command.get_program()),
        }
    }

    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("the process exists");
    }

    /// Stops the process as a debugger would, and returns when all its threads stand still.
    #[track_caller]
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        Wait::up_to(SIGNAL_DELAY).blocking("the process stops", || self.stands_still());
    }

    #[track_caller]
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Waits for its end, and fails the test after `limit`.
    #[track_caller]
    pub fn wait_up_to(&mut self, limit: Duration) -> ExitStatus {
        let wait = Wait::up_to(limit).every(Duration::from_millis(5));
        wait.blocking("the process ends", || self.0.try_wait().expect("a child").ok_or("it runs"))
    }

    /// Sends SIGTERM, and returns true if the process then ends with 0. The test's other tasks go on meanwhile.
    pub async fn terminate(mut self) -> bool {
        self.signal(Signal::TERM);
        let wait = Wait::up_to(SIGNAL_DELAY).every(Duration::from_millis(5));
        wait.until("the process ends", || self.0.try_wait().expect("a child")).await.success()
    }

    fn stands_still(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0.id())).expect("the process exists");
        threads.flatten().all(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            // The state follows the name, which is in parentheses.
            stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('T'))
        })
    }
}

impl From<Child> for Process {
    fn from(child: Child) -> Self {
        Self(child)
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
