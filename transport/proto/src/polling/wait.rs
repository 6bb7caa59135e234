//! A caller's wait for its answer, as a state machine. It does no I/O, reads no clock and knows no executor: the driver's `borrow.rs` and
//! `lend.rs` take its steps, and `tokio.rs` makes them cheap on tokio.
//!
//! ```text
//!  request --Demand--> the loop's thread reads the answer                <--------------------------+
//!     |                                                                                             | GiveBack
//!     +----Callers---> waits to become the leader <--- Leave(Yield) ---+                            |
//!            |                   |                                     |                            |
//!            +-- at once ------> Working <--- work ---> Spinning <---> Offering its core -----------+
//!                                   |
//!                                   +--> Leave(Done)
//! ```
//!
//! Its memory has three parts, because they have different owners. Any thread may use a loop's [`Demand`], each thread has its
//! [`Callers`], and the [`Wait`] passes from one leader to the next with the loop.
//!
//! Unlike a dispatcher's thread (`spin.rs`), a caller cannot sleep without making its answer cross threads. So it offers its core to
//! other threads while it spins, since one of them may be the server. That is expensive only if a thread keeps the core.

mod burst;
#[cfg(test)]
mod tests;

use std::{
    cell::Cell,
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};

use self::burst::Burst;
use super::{
    extended_spin::Verdict,
    idle::{OF_CALLERS, SpinPolicy},
    recovery::Recovery,
};
use crate::queue::handover::{Completed, Outcome};

/// The thread takes its loop back between one and two of these after the last caller has run it.
const LEASE: Duration = Duration::from_millis(1);

/// How long a caller that has work, or spins beyond its budget, goes on before the other tasks of its thread get their turn.
const TIME_SLICE: Duration = Duration::from_micros(25);

/// A lone caller spins for this long before it first offers its core. Most answers over shared memory are there by then.
const OFFER_AFTER: Duration = Duration::from_micros(5);

/// The same over UCX's network transports. A small call over RDMA has its answer by then, and its server rarely needs this core.
const OFFER_AFTER_REMOTE: Duration = Duration::from_micros(15);

/// An offer that takes longer has run another thread.
const SWITCHED: Duration = Duration::from_micros(3);

/// An offer that takes longer has given a whole time slice of the scheduler to another thread.
const STALLED: Duration = Duration::from_millis(1);

/// About what a turn with work saves because it runs on the caller's thread, in microseconds.
const SAVED_US: u32 = 20;

/// Callers pause when stalls have cost this much more than their turns have saved, in microseconds. A few stalls prove nothing:
/// with more busy threads than cores, the dispatcher's thread would have them too.
const MAX_LOSS_US: u32 = 10_000;

/// The callers' demand for a loop. While [spinning is paused](super::idle), they leave the loop to its thread.
#[derive(Debug, Default)]
pub struct Demand {
    is_wanted: AtomicBool,
    /// How many of the next calls do not ask.
    pause: AtomicU32,
}

impl Demand {
    /// Counts a call. Returns true if it should borrow the loop, which requires that it `may_borrow`.
    pub fn ask(&self, may_borrow: impl FnOnce() -> bool) -> bool {
        // Callers that race here only shift the end of the pause.
        let pause = self.pause.load(Relaxed);
        if pause > 0 {
            self.pause.store(pause - 1, Relaxed);
        }

        let wants = pause == 0 && may_borrow();
        if self.is_wanted() != wants {
            self.is_wanted.store(wants, Relaxed);
        }
        wants
    }

    /// Returns true if the last call has asked for the loop, so that the thread should not spin with it.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Relaxed)
    }

    /// Lets so many calls go by without the loop.
    pub fn pause(&self, calls: u32) {
        self.pause.store(calls, Relaxed);
    }
}

/// The callers of one thread.
///
/// A caller that spun at once would keep the other futures of its thread from sending their requests. So it yields first, and
/// one leader runs the loop for all. Only if nobody else has called meanwhile do the thread's next calls spin at once, for one
/// [`TIME_SLICE`].
pub struct Callers {
    /// How many have begun to wait since the thread last ran a loop as the leader.
    begun: Cell<u32>,
    /// Until then, they run the loop without yielding first.
    alone_until: Cell<Option<Instant>>,
}

impl Callers {
    pub const fn new() -> Self {
        Self { begun: Cell::new(0), alone_until: Cell::new(None) }
    }

    /// Returns the time, if a new caller may run a loop without yielding first. That loop must be borrowed, and have no other callers.
    #[inline]
    pub fn may_run_at_once(&self, is_free: impl FnOnce() -> bool, now: impl FnOnce() -> Instant) -> Option<Instant> {
        let until = self.alone_until.get().filter(|_| is_free())?;
        Some(now()).filter(|now| *now < until)
    }

    /// Notes that other tasks of this thread may have requests to send.
    #[inline]
    pub fn expect_others(&self) {
        self.alone_until.set(None);
    }

    /// Notes a caller that yields before it waits.
    #[inline]
    pub fn begin(&self, is_borrowed: bool) {
        self.expect_others();
        if is_borrowed {
            self.begun.set(self.begun.get().saturating_add(1));
        }
    }

    /// Notes a caller that runs the loop as the leader.
    #[inline]
    pub fn lead(&self, is_only: bool, now: Instant) {
        if self.begun.take() == 1 && is_only {
            self.alone_until.set(Some(now + TIME_SLICE));
        }
    }
}

/// The turns that a caller runs without returning to its executor.
#[derive(Debug, Clone, Copy)]
pub struct Run {
    pub began: Instant,
    /// How long the loop may spin after its last work, in this run or an earlier one.
    pub budget: Duration,
    pub company: Company,
    /// The caller is alone, and its connection uses one of UCX's network transports.
    pub is_remote: bool,
}

/// For whom a caller runs the loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Company {
    Alone,
    /// Other callers wait too, so the other tasks of this thread run between two idle turns.
    Waiters,
    /// The first turn sends the requests of other callers.
    Senders,
}

/// What a turn of a borrowed loop has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Idle,
    /// The transports had work, but no frame is complete.
    Transferred,
    /// A protocol has read frames.
    Read,
}

/// How the last step has ended.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    Turned {
        progress: Progress,
        is_answered: bool,
        /// The peer was last seen on this thread's core.
        peer_needs_core: bool,
    },
    OfferedCore,
}

/// What a caller does next. A run begins with a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Turn,
    /// Lets the kernel run another thread.
    OfferCore,
    /// Ends the run, with the loop still borrowed.
    Leave(Outcome),
    /// Returns the loop to its thread, and begins a [pause](Demand::pause) of so many calls.
    GiveBack {
        pause: u32,
    },
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// The last turn had work, or no caller waits.
    Working,
    /// The last run has read answers, whose callers are woken together with the next leader.
    Waking,
    /// The loop has had no work since then.
    Spinning { since: Instant },
    /// It spins, and has offered its core `at` that time.
    Offering { since: Instant, at: Instant },
}

/// The wait of a loop's current leader, and what earlier waits have shown.
#[derive(Debug)]
pub struct Wait {
    state: State,
    /// The last offer has run another thread.
    shares_core: bool,
    policy: SpinPolicy,
    recovery: Recovery,
    loss_us: u32,
    /// One [`LEASE`] before the lease ends.
    renew_at: Instant,
    burst: Burst,
}

impl Wait {
    pub fn new(now: Instant) -> Self {
        let (policy, recovery, burst) = Default::default();
        Self { state: State::Working, shares_core: false, policy, recovery, loss_us: 0, renew_at: now, burst }
    }

    /// Returns true if the last turn has found nothing for a caller that still waits.
    #[inline]
    pub fn is_spinning(&self) -> bool {
        matches!(self.state, State::Spinning { .. } | State::Offering { .. })
    }

    /// Notes that a run has ended after a turn with work, and that the callers of its answers have not been woken yet.
    pub fn defer_wakes(&mut self) {
        self.state = State::Waking;
    }

    /// Returns true if a leader should yield instead of beginning a run. It would otherwise send the first of those callers' next
    /// requests alone, or give its core away while they are ready.
    #[inline]
    pub fn yields_first(&mut self) -> bool {
        let is_waking = matches!(self.state, State::Waking);
        if is_waking {
            self.state = State::Working;
        }
        is_waking
    }

    /// Decides on the next step. Few steps depend on the time, and fewer on the `new_bytes` of [`Recovery::judge`].
    #[inline(always)]
    pub fn next(
        &mut self,
        run: &Run,
        event: Event,
        now: impl Fn() -> Instant,
        new_bytes: impl FnOnce() -> usize,
    ) -> Step {
        let Event::Turned { progress, is_answered, peer_needs_core } = event else {
            return self.after_offer(run, now());
        };
        if progress != Progress::Idle {
            self.found_work();
        }
        if is_answered {
            self.stop_spinning();
            return Step::Leave(Outcome::Done);
        }

        match progress {
            // The input was for other callers, which should run now.
            Progress::Read => Step::Leave(Outcome::Yield),
            // The leaders of other dispatchers may have requests to send, or answers to read.
            _ if run.company == Company::Senders => Step::Leave(Outcome::Yield),
            Progress::Transferred if now() > run.began + TIME_SLICE => Step::Leave(Outcome::Yield),
            Progress::Transferred => Step::Turn,
            Progress::Idle => self.after_idle_turn(run, now(), peer_needs_core, new_bytes),
        }
    }

    #[inline]
    fn found_work(&mut self) {
        if self.is_spinning() {
            self.state = State::Working;
            self.policy.hit();
            self.recovery.found_work();
        }
        self.loss_us = self.loss_us.saturating_sub(SAVED_US);
    }

    #[inline]
    fn after_idle_turn(
        &mut self,
        run: &Run,
        now: Instant,
        peer_needs_core: bool,
        new_bytes: impl FnOnce() -> usize,
    ) -> Step {
        let (since, waited) = match self.state {
            State::Working | State::Waking => (now, Duration::ZERO),
            State::Spinning { since } | State::Offering { since, .. } => (since, now.saturating_duration_since(since)),
        };
        if waited >= run.budget {
            match self.recovery.judge(now, waited, run.budget, new_bytes) {
                Verdict::Spin => {}
                Verdict::Excused => return self.give_back(None),
                Verdict::Miss => {
                    let pause = self.policy.miss(&OF_CALLERS).map(|pause| self.recovery.shorten(pause));
                    return self.give_back(pause);
                }
            }
        }

        let is_crowded = run.company != Company::Alone || peer_needs_core || self.shares_core;
        if is_crowded || waited >= if run.is_remote { OFFER_AFTER_REMOTE } else { OFFER_AFTER } {
            self.state = State::Offering { since, at: now };
            return Step::OfferCore;
        }
        self.state = State::Spinning { since };
        Step::Turn
    }

    #[inline]
    fn after_offer(&mut self, run: &Run, now: Instant) -> Step {
        let State::Offering { since, at } = self.state else { unreachable!("no step has offered the core") };
        self.state = State::Spinning { since };

        let took = now.saturating_duration_since(at);
        self.shares_core = took > SWITCHED;
        if took > STALLED
            && let Some(pause) = self.stalled(took)
        {
            return self.give_back(Some(pause));
        }

        let is_slice_over = self.recovery.is_extended() && now > run.began + TIME_SLICE;
        if run.company != Company::Alone || is_slice_over { Step::Leave(Outcome::Yield) } else { Step::Turn }
    }

    fn give_back(&mut self, pause: Option<u32>) -> Step {
        self.stop_spinning();
        Step::GiveBack { pause: pause.unwrap_or(0) }
    }

    /// Ends the current wait without judging it.
    #[inline]
    pub fn stop_spinning(&mut self) {
        self.state = State::Working;
        self.recovery.end();
    }

    /// Notes that nobody has run the loop for so long, although callers waited. Returns the length of a pause, if one begins.
    fn stalled(&mut self, time: Duration) -> Option<u32> {
        self.loss_us = (u128::from(self.loss_us) + time.as_micros()).min(MAX_LOSS_US.into()) as u32;
        (self.loss_us == MAX_LOSS_US).then(|| self.policy.pause(&OF_CALLERS))
    }

    /// Notes that the loop is in use. At most once in each [`LEASE`], returns when the thread should take it back, from `now` on.
    #[inline]
    pub fn renew_lease(&mut self, now: Instant) -> Option<Duration> {
        if now < self.renew_at {
            return None;
        }
        self.renew_at = now + LEASE;
        Some(2 * LEASE)
    }

    /// Notes that the loop was returned before the end of its lease, so that its next use needs a new one.
    pub fn cancel_lease(&mut self, now: Instant) {
        self.renew_at = now;
    }

    /// Notes that the lease has ended. `lacked_leader` says that callers waited, and their executor has run none of them.
    pub fn lease_ended(&mut self, demand: &Demand, lacked_leader: bool) {
        demand.is_wanted.store(false, Relaxed);
        if let Some(pause) = lacked_leader.then(|| self.stalled(2 * LEASE)).flatten() {
            demand.pause(pause);
        }
    }

    /// Notes a call that has its answer, and returns true if it belongs to a [burst](mod@burst).
    pub fn is_burst(&mut self, now: Instant, budget: Duration, call: Completed) -> bool {
        // The caller may work for as long as it may wait.
        self.burst.note(now, budget.min(LEASE) * 2, call)
    }

    /// Notes that the thread has taken the loop from its callers.
    pub fn taken_back(&mut self) {
        self.burst.end();
    }
}
