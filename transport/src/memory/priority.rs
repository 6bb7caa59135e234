//! Keeps spare regions from taking locked memory that is needed now.
//!
//! Unpinning one region and registering another are two steps, between which a spare one could take the room. And a spare region
//! cannot be displaced until its registration is complete. So the two kinds of work exclude each other, while several threads may do
//! the same kind.

use std::sync::{Condvar, PoisonError};

use super::per_process::PerProcess;
use crate::lock::Mutex;

static STATE: PerProcess<State> = PerProcess::new(State::default);

#[derive(Default)]
struct State {
    guards: Mutex<Guards>,
    dropped: Condvar,
}

#[derive(Default)]
struct Guards {
    /// This includes those that wait, so they wait only for the spare regions that have begun.
    urgent: usize,
    spare: usize,
}

/// While this exists, no spare region is being registered.
pub(super) struct Urgent(&'static State);

impl Urgent {
    /// Waits for the registrations of spare regions that are under way. The caller must not have locked a region.
    pub(super) fn acquire() -> Self {
        let state = STATE.get();
        let mut guards = state.guards.lock();
        guards.urgent += 1;
        drop(state.dropped.wait_while(guards, |guards| guards.spare > 0));
        Self(state)
    }
}

impl Drop for Urgent {
    fn drop(&mut self) {
        self.0.guards.lock().urgent -= 1;
        self.0.dropped.notify_all();
    }
}

/// The permission to register a spare region.
pub(super) struct Spare(&'static State);

impl Spare {
    /// Waits until there is no [`Urgent`].
    pub(super) fn acquire() -> Self {
        let state = STATE.get();
        let guards = state.dropped.wait_while(state.guards.lock(), |guards| guards.urgent > 0);
        guards.unwrap_or_else(PoisonError::into_inner).spare += 1;
        Self(state)
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        self.0.guards.lock().spare -= 1;
        self.0.dropped.notify_all();
    }
}
