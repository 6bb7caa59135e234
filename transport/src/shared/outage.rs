//! What a connection's protocol and its dispatcher tell each other about an outage. `proto/outage.rs` has the rules.

use std::time::Duration;

use crate::{
    lock::Mutex,
    proto::outage::{Cause, MAX_PATIENCE},
};

#[derive(Default)]
pub(crate) struct OutageState(Mutex<State>);

#[derive(Default)]
struct State {
    patience_ms: u32,
    /// Set while the peer is cut off.
    cause: Option<Cause>,
    is_given_up: bool,
}

impl OutageState {
    /// How long the peer may be cut off.
    pub(crate) fn patience(&self) -> Duration {
        Duration::from_millis(self.0.lock().patience_ms.into())
    }

    pub(crate) fn set_patience(&self, patience: Duration) {
        self.0.lock().patience_ms = patience.min(MAX_PATIENCE).as_millis() as u32;
    }

    pub(crate) fn cause(&self) -> Option<Cause> {
        self.0.lock().cause
    }

    /// Returns true if that is news.
    pub(crate) fn publish(&self, cause: Option<Cause>) -> bool {
        let mut state = self.0.lock();
        state.is_given_up &= cause.is_some();
        std::mem::replace(&mut state.cause, cause) != cause
    }

    /// Holds only for the current outage. Returns true if the dispatcher must be told.
    pub(crate) fn give_up(&self) -> bool {
        let mut state = self.0.lock();
        state.cause.is_some() && !std::mem::replace(&mut state.is_given_up, true)
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.0.lock().is_given_up
    }
}
