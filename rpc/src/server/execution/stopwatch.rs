//! The one clock that times handlers. Its readings decide which methods are slow, feed overload control, end a dispatcher's turn, and
//! cause the warning about a handler that holds its dispatcher.

use std::time::{Duration, Instant};

use rustix::time::Timespec;
use ucrpc_transport::__private::os::{self, Clock};

use super::handlers::Site;
use super::slowness::Slowness;
use crate::load::{HandlerLoad, with_load};
use crate::server::method_id::MethodRef;
use crate::server::metrics::stats::count;
use crate::server::shared::ServerInner;

/// How long a handler may hold its dispatcher without a warning.
const HOLD: Duration = Duration::from_millis(10);

/// The start of a poll.
#[derive(Clone, Copy)]
pub(in crate::server) struct Stopwatch {
    clock: Clock,
    began: Timespec,
}

impl Stopwatch {
    /// Starts to time a poll of one of the server's handlers.
    #[inline]
    pub(in crate::server) fn start(server: &ServerInner) -> Self {
        Self::with(server.handlers.clock)
    }

    /// Starts the coarse clock. It is exact to a tick of the kernel, at most 10 ms, and takes a quarter of the exact clock's time.
    /// Over many polls, the sum of its readings is right even if each poll is much shorter than a tick.
    #[inline]
    pub(in crate::server) fn coarse() -> Self {
        Self::with(Clock::COARSE)
    }

    #[inline]
    fn with(clock: Clock) -> Self {
        Self { clock, began: clock.read() }
    }

    /// The time so far.
    #[inline]
    pub(in crate::server) fn elapsed(self) -> Duration {
        self.nanos().map_or(Duration::ZERO, Duration::from_nanos)
    }

    /// Most readings of the coarse clock are equal, and need no arithmetic.
    #[inline]
    fn nanos(self) -> Option<u64> {
        let now = self.clock.read();
        let nanos = || (now.tv_sec - self.began.tv_sec) * 1_000_000_000 + (now.tv_nsec - self.began.tv_nsec);
        (now != self.began).then(|| nanos() as u64)
    }

    /// Ends a poll of a handler. Returns the time to charge to its call, which is zero for most quick polls, and right on average.
    #[inline]
    pub(in crate::server) fn stop(self, server: &ServerInner, called: MethodRef, site: Site) -> Duration {
        self.nanos().map_or(Duration::ZERO, |nanos| account(&self.began, nanos, server, called, site))
    }
}

#[inline(never)]
fn account(began: &Timespec, nanos: u64, server: &ServerInner, called: MethodRef, site: Site) -> Duration {
    if let Some(slowness) = server.handlers.slowness(called) {
        let messages = with_load(HandlerLoad::take_messages);
        if !slowness.stays_empty(nanos) {
            judge(slowness, called, began, nanos, messages);
        }
    }

    let Some(time) = with_load(|load| load.add_poll(nanos, site == Site::Pool)) else { return Duration::ZERO };
    report(time, Duration::from_nanos(nanos), server, called, site);
    time
}

/// Counts a poll that may change where its method runs.
#[inline(never)]
fn judge(slowness: &Slowness, called: MethodRef, began: &Timespec, nanos: u64, messages: u32) {
    if with_load(|load| load.has_blocked_since(*began)) && slowness.pin() {
        log!(debug, method = %called, "a handler has used a blocking function, so its method stays on the pool");
    }

    slowness.record(nanos, if called.is_stream() || called.declared().is_none() { messages } else { 1 });
}

/// Reports the `time` of several polls, of which the last has `held` its thread for so long.
#[cold]
fn report(time: Duration, held: Duration, server: &ServerInner, called: MethodRef, site: Site) {
    server.handlers.executor(site, called).add_work(time);
    if site == Site::Pool {
        return;
    }
    with_load(|load| load.note_slow_poll(Instant::now()));
    ucrpc_transport::__private::took_long();
    if held <= HOLD {
        return;
    }
    count(&server.counters.slow);
    let without_cpu = waited_for_cpu();
    if let Some(left_out) = server.slow_handlers.due(called) {
        let verdict = verdict(held, without_cpu, server.handlers.is_concurrent());
        log!(warn, method = %called, ms = held.as_millis(), left_out, "{verdict}");
    }
}

/// Blames the handler only if the thread's waits for a CPU cannot explain the time.
fn verdict(held: Duration, without_cpu: Option<Duration>, is_concurrent: bool) -> &'static str {
    let is_to_blame = without_cpu.is_some_and(|waited| held.saturating_sub(waited) > HOLD);
    match (is_to_blame, is_concurrent) {
        (true, false) => {
            "a handler held its dispatcher, and all other calls waited: use `concurrent(true)`, spawn_blocking, or `handlers_on`"
        }
        (true, true) => {
            "a handler held its dispatcher, and all other calls waited: if that recurs, its method moves to the pool"
        }
        (false, _) => "all other calls waited: either the machine had no free CPU, or a handler held its dispatcher",
    }
}

/// How long this thread has waited for a CPU since it last asked. Asking before each handler would cost too much.
fn waited_for_cpu() -> Option<Duration> {
    let total = os::waited_for_cpu()?;
    Some(with_load(|load| load.waited_for_cpu(total)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_is_not_blamed_for_a_busy_machine() {
        let ms = Duration::from_millis;
        let blamed = |waited: Option<u64>| verdict(ms(40), waited.map(ms), false).contains("`concurrent(true)`");
        assert_eq!([Some(2), Some(35), Some(900), None].map(blamed), [true, false, false, false]);
    }
}
