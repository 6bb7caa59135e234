//! Measures how long a handler holds its dispatcher, and warns of one that takes long.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::{ClockId, Timespec, clock_gettime};

use super::called::Called;
use super::overload;
use super::shared::ServerInner;
use super::stats::count;

/// How long a handler may hold its dispatcher without a warning.
const HOLD: Duration = Duration::from_millis(10);

/// The start of a poll.
#[derive(Clone, Copy)]
pub(super) struct Hold(Timespec);

impl Hold {
    #[inline]
    pub(super) fn begin() -> Self {
        Self(coarse_now())
    }

    /// Ends a poll of a handler, and returns [`Self::elapsed`].
    #[inline]
    pub(super) fn end(self, server: &ServerInner, called: Called) -> Duration {
        let held = self.elapsed();
        if !held.is_zero() {
            ticked(held, server, called);
        }
        held
    }

    /// The time so far, in whole ticks. Over many polls, their sum is right even if each is much shorter than a tick.
    #[inline]
    pub(super) fn elapsed(self) -> Duration {
        let now = coarse_now();
        if now == self.0 { Duration::ZERO } else { self.until(now) }
    }

    #[cold]
    fn until(self, now: Timespec) -> Duration {
        Duration::try_from(now - self.0).unwrap_or_default()
    }
}

/// Reads a clock that is exact to a tick of the kernel, at most 10 ms. It is read twice for each call, and takes a
/// quarter of the time that `Instant::now` takes.
#[inline]
fn coarse_now() -> Timespec {
    clock_gettime(ClockId::MonotonicCoarse)
}

#[cold]
fn ticked(held: Duration, server: &ServerInner, called: Called) {
    overload::note_slow_poll(held);
    ucrpc_transport::took_long();
    if held <= HOLD {
        return;
    }
    count(&server.counters.slow);
    let without_cpu = waited_for_cpu();
    if let Some(left_out) = server.slow_handlers.due(called) {
        log!(warn, method = %called, ms = held.as_millis(), left_out, "{}", verdict(held, without_cpu));
    }
}

/// Blames the handler only if the thread's waits for a CPU cannot explain the time.
fn verdict(held: Duration, without_cpu: Option<Duration>) -> &'static str {
    if without_cpu.is_some_and(|waited| held.saturating_sub(waited) > HOLD) {
        "a handler held its dispatcher, and all other calls waited: use spawn_blocking, or `handlers_on`"
    } else {
        "all other calls waited: either the machine had no free CPU, or a handler held its dispatcher"
    }
}

/// How long this thread has waited for a CPU since it last asked. Asking before each handler would cost too much.
fn waited_for_cpu() -> Option<Duration> {
    thread_local!(static BEFORE: Cell<u64> = const { Cell::new(0) });
    let nanos: u64 = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(Duration::from_nanos(nanos.saturating_sub(BEFORE.replace(nanos))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_is_not_blamed_for_a_busy_machine() {
        let ms = Duration::from_millis;
        let blamed = |waited: Option<u64>| verdict(ms(40), waited.map(ms)).starts_with("a handler");
        assert_eq!([Some(2), Some(35), Some(900), None].map(blamed), [true, false, false, false]);
    }
}
