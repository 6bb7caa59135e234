//! What a thread knows about the time that its handlers take, without a lock or a clock. On a server that keeps up, this spares
//! calls all other checks.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, Timespec, clock_gettime};

/// Reporting time takes a lock, so a dispatcher collects this many nanoseconds first. No tick of the coarse clock is shorter.
const REPORT_AFTER: u64 = 1_000_000;

thread_local!(static LOAD: HandlerLoad = const { HandlerLoad::new() });

/// Uses the load of this thread.
#[inline]
pub(crate) fn with_load<R>(act: impl FnOnce(&HandlerLoad) -> R) -> R {
    LOAD.with(act)
}

/// Notes that this thread is about to block until a call or a stream makes progress.
pub(crate) fn note_blocking() {
    with_load(|load| load.blocked_at.set(Some(clock_gettime(ClockId::Monotonic))));
}

pub(crate) struct HandlerLoad {
    /// When the last handler ended whose time was reported.
    busy_at: Cell<Option<Instant>>,
    /// Until when this thread may be admitting calls for an overloaded executor.
    overloaded_until: Cell<Option<Instant>>,
    /// The later of these two, so that the fast path reads only one value.
    check_until: Cell<Option<Instant>>,
    /// Nanoseconds of polls that overload control does not know yet.
    unreported: Cell<u64>,
    /// The kernel's total when it was last read.
    waited_for_cpu: Cell<Duration>,
    /// When the next large, compressed message may be served.
    next_unpacked: Cell<Option<Instant>>,
    /// What streams have yielded in the current poll.
    messages: Cell<u32>,
    /// A time and no flag, because code outside of handlers may block too.
    blocked_at: Cell<Option<Timespec>>,
}

impl HandlerLoad {
    /// More messages than any poll handles.
    pub(crate) const RELAYED: u32 = 1 << 31;

    const fn new() -> Self {
        Self {
            busy_at: Cell::new(None),
            overloaded_until: Cell::new(None),
            check_until: Cell::new(None),
            unreported: Cell::new(0),
            waited_for_cpu: Cell::new(Duration::ZERO),
            next_unpacked: Cell::new(None),
            messages: Cell::new(0),
            blocked_at: Cell::new(None),
        }
    }

    /// Returns false if a call that was read at this time is certainly not refused.
    #[inline]
    pub(crate) fn needs_check(&self, read: Instant) -> bool {
        self.check_until.get().is_some_and(|until| until > read)
    }

    /// A second check of that kind, which also looks at the timeout. Most calls that were read before a slow poll end here.
    #[inline]
    pub(crate) fn may_be_late(&self, read: Instant, timeout: Duration) -> bool {
        self.has_queued(read, timeout) || self.overloaded_until.get() > Some(read)
    }

    /// How long handlers have kept this thread since `then`, at least. It may lack a tick.
    #[inline]
    pub(crate) fn busy_since(&self, then: Instant) -> Option<Duration> {
        self.busy_at.get().filter(|at| *at > then).map(|at| at - then)
    }

    /// Returns true if handlers have occupied this thread for half of a call's time.
    #[inline]
    pub(crate) fn has_queued(&self, read: Instant, timeout: Duration) -> bool {
        self.busy_since(read).is_some_and(|busy| busy > timeout.saturating_sub(busy))
    }

    /// The present, as far as it is known. If handlers have delayed a call, it lacks at most a tick.
    #[inline]
    pub(crate) fn latest(&self, read: Instant) -> Instant {
        self.busy_at.get().map_or(read, |busy| busy.max(read))
    }

    /// Counts a poll. Returns the time of all polls since the last report, if the next one is due or wanted `at_once`.
    #[inline]
    pub(crate) fn add_poll(&self, nanos: u64, at_once: bool) -> Option<Duration> {
        let unreported = self.unreported.get() + nanos;
        if unreported < REPORT_AFTER && !at_once {
            self.unreported.set(unreported);
            return None;
        }

        self.unreported.set(0);
        Some(Duration::from_nanos(unreported))
    }

    /// Notes a poll that has kept this thread's dispatcher until now.
    pub(crate) fn note_slow_poll(&self, now: Instant) {
        self.busy_at.set(Some(now));
        self.check_until.set(self.check_until.get().max(Some(now)));
    }

    /// Makes this thread check all new calls until then.
    pub(crate) fn note_overload(&self, until: Option<Instant>) {
        self.overloaded_until.set(self.overloaded_until.get().max(until));
        self.check_until.set(self.check_until.get().max(until));
    }

    /// Takes the `total` time that this thread has waited for a CPU, and returns the part since the last call.
    pub(crate) fn waited_for_cpu(&self, total: Duration) -> Duration {
        total.saturating_sub(self.waited_for_cpu.replace(total))
    }

    /// Notes that a large, compressed message was served. The next one waits as long as that took.
    pub(crate) fn note_unpacked(&self, began: Instant, now: Instant) {
        self.next_unpacked.set(Some(now + (now - began)));
    }

    /// Until when such a message has to wait.
    pub(crate) fn unpacked_waits_until(&self, now: Instant) -> Option<Instant> {
        self.next_unpacked.get().filter(|at| *at > now)
    }

    #[inline]
    pub(crate) fn note_message(&self) {
        self.messages.set(self.messages.get().wrapping_add(1));
    }

    /// Says that the current poll belongs to a relay's stream, and so must not move its method to the pool.
    #[inline]
    pub(crate) fn note_relayed_stream(&self) {
        self.messages.set(Self::RELAYED);
    }

    /// How many messages streams have yielded since the last call. It is at least [`Self::RELAYED`] after a poll of a relay's stream.
    #[inline]
    pub(crate) fn take_messages(&self) -> u32 {
        self.messages.take()
    }

    /// `began` is a reading of the exact monotonic clock.
    pub(crate) fn has_blocked_since(&self, began: Timespec) -> bool {
        self.blocked_at.get().is_some_and(|at| at >= began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_call_is_checked_only_after_a_slow_poll_or_during_an_overload() {
        let load = HandlerLoad::new();
        let read = Instant::now();
        assert!(!load.needs_check(read));

        load.note_slow_poll(read + ms(60));
        assert!(load.needs_check(read) && !load.needs_check(read + ms(60)));
        assert!(load.may_be_late(read, ms(119)) && !load.may_be_late(read, ms(120)));

        load.note_overload(Some(read + ms(500)));
        load.note_slow_poll(read + ms(70));
        assert!(load.needs_check(read + ms(499)) && load.may_be_late(read + ms(499), ms(120)));
        assert!(!load.needs_check(read + ms(500)));
    }

    #[test]
    fn short_polls_are_reported_together() {
        let load = HandlerLoad::new();
        assert_eq!([500_000; 3].map(|nanos| load.add_poll(nanos, false)), [None, Some(ms(1)), None]);
        assert_eq!(load.add_poll(1, true), Some(Duration::from_nanos(500_001)));
    }
}
