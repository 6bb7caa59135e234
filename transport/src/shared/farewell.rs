//! How far a dispatcher has come with its last work. The thread that ends the process waits for it.

use std::{
    sync::{
        Condvar, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It runs as usual, or calls code of the application.
    Running,
    /// It sends what byte streams have accepted. That ends by itself.
    Sending,
    /// It sends and receives nothing any more.
    Still,
}

/// What a connection needs before the process may end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtExit {
    /// The peer has confirmed everything that matters.
    Nothing,
    /// It must go on running.
    Wait {
        /// The bytes that it has left to send. A lower number shows that the peer takes them.
        unsent: u64,
    },
    /// It must be closed, so that the peer gets all frames.
    Close,
}

pub(crate) struct Farewell {
    due: AtomicBool,
    has_streams: AtomicBool,
    stage: Mutex<Stage>,
    changed: Condvar,
}

impl Farewell {
    pub(crate) const fn new() -> Self {
        Self {
            due: AtomicBool::new(false),
            has_streams: AtomicBool::new(false),
            stage: Mutex::new(Stage::Running),
            changed: Condvar::new(),
        }
    }

    /// The dispatcher uses UCX or byte streams, so the process must not end without it.
    pub(crate) fn make_due(&self) {
        self.due.store(true, Ordering::Release);
    }

    pub(crate) fn note_streams(&self) {
        self.has_streams.store(true, Ordering::Relaxed);
        self.make_due();
    }

    pub(crate) fn has_streams(&self) -> bool {
        self.has_streams.load(Ordering::Relaxed)
    }

    pub(crate) fn is_due(&self) -> bool {
        self.due.load(Ordering::Acquire)
    }

    pub(crate) fn reach(&self, stage: Stage) {
        *self.stage.lock().unwrap_or_else(PoisonError::into_inner) = stage;
        self.changed.notify_all();
    }

    /// Waits until the dispatcher keeps still. Gives it up if it does not react within `patience`.
    pub(crate) fn wait(&self, patience: Duration) {
        let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        while *stage != Stage::Still {
            let waited = self.changed.wait_timeout(stage, patience).unwrap_or_else(PoisonError::into_inner);
            stage = waited.0;
            if waited.1.timed_out() && *stage == Stage::Running {
                return;
            }
        }
    }
}
