//! Wakes a thread on time, without spinning for long. tokio's timers are up to 1 ms late.

use std::{
    num::NonZero,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// How much the advance shrinks after a wake-up in time. It grows by [`GROWTH`] after a late one, and so settles where three
/// wake-ups in four are in time.
const SHRINKAGE: Duration = Duration::from_nanos(250);
const GROWTH: Duration = Duration::from_nanos(750);

/// The most that a sleep is shortened by, and so the longest spin. A thread that is later than this has waited for a core.
const LONGEST_ADVANCE: Duration = Duration::from_micros(100);

/// The kernel needs some tens of microseconds to wake a thread. This ends each sleep that much earlier, and spins for the rest.
pub(crate) struct Alarm {
    advance: Duration,
}

impl Alarm {
    /// Also lets this thread preempt the handlers, which may keep all cores busy.
    ///
    /// That needs root or `ulimit -r 1`. Without it, the report shows that the calls began later.
    pub(crate) fn for_this_thread() -> Self {
        rustix::thread::set_current_timer_slack(NonZero::new(1)).expect("a thread may set its timer slack");
        let id = rustix::thread::gettid().as_raw_nonzero().to_string();
        _ = Command::new("chrt").args(["--fifo", "--reset-on-fork", "--pid", "1", &id]).output();
        Self { advance: Duration::ZERO }
    }

    /// Returns at `due`, or soon after it.
    pub(crate) fn wait_until(&mut self, due: Instant) {
        let left = due.saturating_duration_since(Instant::now());
        // At a high rate, most waits are short, and spinning through them would take a core.
        if left <= 2 * self.advance {
            return thread::sleep(left);
        }
        thread::sleep(left - self.advance);
        self.advance = match Instant::now() > due {
            true => LONGEST_ADVANCE.min(self.advance + GROWTH),
            false => self.advance.saturating_sub(SHRINKAGE),
        };
        while Instant::now() < due {
            std::hint::spin_loop();
        }
    }
}
