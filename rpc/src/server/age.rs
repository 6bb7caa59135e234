//! The maximum age of connections.

use std::task::Context;
use std::time::{Duration, Instant};

use ucrpc_transport::Dispatcher;

use crate::alarm::Alarm;

/// By how much a connection's limit may differ from the setting, as in gRPC. Clients that came together then do not return together.
const JITTER: f64 = 0.1;

/// The time that is about this long from now. `None` if the clock cannot show it.
pub(super) fn jittered(after: Duration) -> Option<Instant> {
    let seconds = after.as_secs_f64() * (1.0 + JITTER * (2.0 * fastrand::f64() - 1.0));
    Instant::now().checked_add(Duration::try_from_secs_f64(seconds).ok()?)
}

/// A server's settings. `None` means no limit.
#[derive(Default)]
pub(super) struct MaxAge {
    pub(super) age: Option<Duration>,
    pub(super) grace: Option<Duration>,
}

impl MaxAge {
    /// Starts the timer of a new connection, if it has a limit.
    pub(super) fn start(&self, dispatcher: &Dispatcher) -> Option<Box<AgeTimer>> {
        let old_at = jittered(self.age?)?;

        Some(Box::new(AgeTimer {
            age: Age::Young,
            next_at: Some(old_at),
            grace: self.grace,
            alarm: Alarm::default(),
            dispatcher: dispatcher.clone(),
        }))
    }
}

/// How often a server checks a connection's credentials again.
pub(super) struct Rechecks {
    pub(super) every: Option<Duration>,
    /// How long the calls of a refused connection may go on.
    pub(super) grace: Duration,
}

impl Default for Rechecks {
    fn default() -> Self {
        Self { every: Some(Duration::from_secs(60)), grace: Duration::ZERO }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Age {
    Young,
    /// The client should make its next calls on a new connection.
    Old,
    /// The grace period is over too.
    Expired,
}

/// Follows the age of one connection.
pub(super) struct AgeTimer {
    age: Age,
    next_at: Option<Instant>,
    grace: Option<Duration>,
    alarm: Alarm,
    dispatcher: Dispatcher,
}

impl AgeTimer {
    /// The timer of a connection that must end within `grace`.
    pub(super) fn old(grace: Duration, dispatcher: Dispatcher) -> Box<Self> {
        let next_at = Instant::now().checked_add(grace);
        Box::new(Self { age: Age::Old, next_at, grace: None, alarm: Alarm::default(), dispatcher })
    }

    /// Returns the connection's age, and wakes the task when that changes.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Age {
        while self.alarm.poll(&self.dispatcher, self.next_at, cx).is_ready() {
            if self.age == Age::Young {
                self.age = Age::Old;
                // It counts from now, so that the clients of a server that was paused still get all of it.
                self.next_at = self.grace.and_then(|grace| Instant::now().checked_add(grace));
            } else {
                self.age = Age::Expired;
                self.next_at = None;
            }
        }
        self.age
    }
}
