//! Runs a dispatcher's loop turn by turn, for another event loop that waits in its place.
//!
//! The dispatcher falls asleep in its usual way, and counts as asleep until its next turn. A thread that gives it work meanwhile
//! writes to its event descriptor, which belongs to the epoll set that the other loop watches.

use std::{
    cell::RefCell,
    io,
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use crate::{
    driver::{core::Core, run::Runner, sleep::Asleep},
    shared::tasks::is_current,
};

/// A runner that may be asleep while its thread does other things.
pub(crate) struct Embedded {
    runner: Runner,
    /// The current sleep, and when it began.
    asleep: RefCell<Option<(Asleep, Instant)>>,
}

impl Embedded {
    pub(crate) fn new(runner: Runner) -> Self {
        Self { runner, asleep: RefCell::new(None) }
    }

    pub(crate) fn runner(&self) -> &Runner {
        &self.runner
    }

    pub(crate) fn descriptor(&self) -> io::Result<OwnedFd> {
        self.runner.parts().1.borrow().io.poller.duplicate()
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.asleep.borrow().is_some()
    }

    /// Says that the other loop never spins, so reading sockets without an edge would only cost system calls.
    pub(crate) fn set_sleeps_at_once(&self, sleeps: bool) {
        self.runner.parts().1.borrow_mut().io.set_sleeps_at_once(sleeps);
    }

    /// Ends the sleep, if there is one, and handles the events that have arrived. Returns the runner, which is awake.
    pub(crate) fn awake(&self) -> &Runner {
        if let Some((asleep, since)) = self.asleep.take() {
            let timed_out = since.elapsed() >= asleep.timeout;
            self.runner.guarded(|| self.runner.parts().1.borrow_mut().wake_up_elsewhere(&asleep, timed_out));
        }
        &self.runner
    }

    pub(crate) fn enter<R>(&self, act: impl FnOnce() -> R) -> R {
        self.awake().guarded(|| {
            let result = act();
            Core::end_step(self.runner.parts().1);
            result
        })
    }

    /// Falls asleep, and returns for how long. That is zero if there is work.
    pub(crate) fn fall_asleep(&self) -> Duration {
        assert!(is_current(0), "a dispatcher is already running on this thread");
        let runner = self.awake();
        let core = &mut *runner.parts().1.borrow_mut();
        let Some(asleep) = core.fall_asleep(&|| runner.has_ready_tasks()) else { return Duration::ZERO };
        let timeout = asleep.timeout;
        self.asleep.replace(Some((asleep, core.io.now)));
        timeout
    }
}
