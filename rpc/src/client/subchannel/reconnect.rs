//! The backoff of a cluster's subchannel after it has lost a connection. Without it, a cluster would dial a server in a tight
//! loop if that accepts connections and closes them.

use std::time::{Duration, Instant};

use crate::client::retry::Backoff;

/// The pause after a server has said that it stops. It may still accept a connection, and would close that under a call.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// A connection that outlasts the longest backoff by this much resets the backoff. It allows for the time to connect.
const STABLE_MARGIN: Duration = Duration::from_secs(1);

/// The history of a subchannel's connections.
#[derive(Default)]
pub(super) struct Reconnect {
    /// When the subchannel last began to connect.
    dialled: Option<Instant>,
    /// Connections in a row that ended soon after that. They count like failures to connect.
    short_lives: u32,
    /// When the last connection was first seen to end in order.
    pub(super) closed: Option<Instant>,
}

impl Reconnect {
    pub(super) fn note_dial(&mut self, backoff: &Backoff, now: Instant) {
        let stable = backoff.max.saturating_add(STABLE_MARGIN);
        let was_short = self.dialled.replace(now).is_some_and(|at| now - at < stable);
        self.short_lives = if was_short { self.short_lives.saturating_add(1) } else { 0 };
    }

    /// Returns true if it is too early to dial again. The pause stays short unless another server is open, because calls wait.
    pub(super) fn is_backing_off(&self, backoff: &Backoff, has_other: bool, now: Instant) -> bool {
        let Some(dialled) = self.dialled else { return false };
        let pause = backoff.delay(if has_other { self.short_lives } else { 1 });
        let is_flapping = self.short_lives > 0 && now - dialled < pause;
        is_flapping || has_other && self.closed.is_some_and(|at| now - at < RECONNECT_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BACKOFF: Backoff = Backoff { first: Duration::from_millis(20), max: Duration::from_secs(3), jitter: 0.0 };

    /// For how many milliseconds after `from` the subchannel backs off.
    fn pause(reconnect: &Reconnect, has_other: bool, from: Instant) -> u32 {
        (0..).find(|millis| !reconnect.is_backing_off(&BACKOFF, has_other, from + MS * *millis)).unwrap()
    }

    #[test]
    fn short_lives_double_the_pause_and_a_long_one_ends_it() {
        let mut reconnect = Reconnect::default();
        let mut now = Instant::now();
        for (life, with_other, alone) in [(0, 0, 0), (5, 20, 20), (3999, 40, 20), (50, 80, 20), (4000, 0, 0)] {
            now += MS * life;
            reconnect.note_dial(&BACKOFF, now);
            assert_eq!([pause(&reconnect, true, now), pause(&reconnect, false, now)], [with_other, alone], "{life}");
        }
    }

    #[test]
    fn a_server_that_stops_gets_time_unless_it_is_the_only_one() {
        let mut reconnect = Reconnect::default();
        let dialled = Instant::now();
        reconnect.note_dial(&BACKOFF, dialled);
        let closed = *reconnect.closed.insert(dialled + 60_000 * MS);
        assert_eq!([pause(&reconnect, true, closed), pause(&reconnect, false, closed)], [200, 0]);
    }
}
