//! When a caller borrows its dispatcher's loop, so that its answer need not cross threads.
//!
//! A caller that spun at once would keep the other futures of its thread from sending their requests. So it yields first, and
//! one leader runs the loop for all. Only if nobody else has called meanwhile do the thread's next calls spin at once, for one
//! [`TIME_SLICE`].

use std::{
    cell::Cell,
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Context,
    time::Instant,
};

use crate::{
    WaitPolicy,
    driver::{
        lend::{Expected, Lent, TIME_SLICE},
        wakes::{MIN_CALLERS, WakeBatch},
    },
    queue::handover::{Handover, Outcome, Waiter},
    shared::{
        connection, dispatcher,
        tasks::{borrowed, is_current},
    },
};

/// The callers of one thread.
struct Callers {
    /// How many have begun to wait since the thread last ran a loop as the leader.
    begun: Cell<u32>,
    /// Until then, they run the loop without yielding first.
    alone_until: Cell<Option<Instant>>,
}

thread_local!(static CALLERS: Callers = const { Callers { begun: Cell::new(0), alone_until: Cell::new(None) } });

impl Callers {
    /// Notes a caller that yields before it waits.
    #[inline]
    fn begin(&self, is_borrowed: bool) {
        self.alone_until.set(None);
        if is_borrowed {
            self.begun.set(self.begun.get().saturating_add(1));
        }
    }

    /// Notes a caller that runs the loop as the leader.
    #[inline]
    fn lead(&self, is_only: bool, now: Instant) {
        if self.begun.take() == 1 && is_only {
            self.alone_until.set(Some(now + TIME_SLICE));
        }
    }
}

pub(crate) type LoopHandover = Handover<Box<Lent>>;

/// Returns `None` unless the dispatcher lends its loop.
pub(crate) fn handover(dispatcher: &dispatcher::Shared) -> Option<&Arc<LoopHandover>> {
    dispatcher.lender.get()?.downcast_ref()
}

/// A thread runs one loop at a time, and a forked child must not use its parent's sockets.
#[inline]
pub(super) fn may_run(dispatcher: &dispatcher::Shared) -> bool {
    is_current(0) && !dispatcher.is_left_behind()
}

/// Borrows a loop that is not borrowed yet, if that is likely to pay.
pub(crate) fn ask_for(handover: &LoopHandover, dispatcher: &dispatcher::Shared) {
    let signals = handover.signals();
    // Callers that race here only shift the end of the pause.
    let pause = signals.pause.load(Relaxed);
    if pause > 0 {
        signals.pause.store(pause - 1, Relaxed);
    }
    let wants = pause == 0 && may_run(dispatcher) && matches!(dispatcher.wait_policy(), WaitPolicy::Adaptive { .. });
    if signals.is_wanted.load(Relaxed) != wants {
        signals.is_wanted.store(wants, Relaxed);
    }
    if wants {
        handover.borrow();
    }
}

/// Begins a batch of wake-ups, if this thread has borrowed the loop for many callers.
pub(crate) fn wake_batch<'a>(handover: &'a LoopHandover, dispatcher: &dispatcher::Shared) -> Option<WakeBatch<'a>> {
    if !is_current(borrowed(dispatcher.id)) || handover.active_waiters() < MIN_CALLERS {
        return None;
    }
    handover.signals().wakes.begin()
}

/// One caller's wait for an answer: see [`Sender::poll_loop`](crate::Sender::poll_loop). Drop it when the wait is over.
#[doc(hidden)]
#[derive(Default)]
pub struct Waiting {
    waiter: Option<Waiter<Box<Lent>>>,
    /// The last poll has found the answer, and the caller will be woken with the others of its batch.
    pub(crate) is_deferred: bool,
}

impl Waiting {
    #[inline]
    pub(crate) fn poll(
        &mut self,
        handover: &Arc<LoopHandover>,
        on: &connection::Shared,
        cx: &Context<'_>,
        is_pending: &dyn Fn() -> bool,
    ) {
        match &self.waiter {
            Some(_) if self.is_deferred => self.is_deferred = false,
            Some(waiter) if waiter.is_leader() => self.is_deferred = lead(waiter, on, cx, is_pending),
            Some(_) => {}
            None => self.waiter = begin(handover, on, cx, is_pending),
        }
    }

    /// Returns true if the wait begins now. Unless the stream `has_asked` for its input, other tasks of this thread may have yet to do so,
    /// and the wait will not spin without yielding first.
    #[inline]
    pub(crate) fn begin_for_stream(&self, has_asked: bool) -> bool {
        let begins = self.waiter.is_none();
        if begins && !has_asked {
            CALLERS.with(|callers| callers.alone_until.set(None));
        }
        begins
    }
}

/// Returns `None` if the answer has come.
fn begin(
    handover: &Arc<LoopHandover>,
    on: &connection::Shared,
    cx: &Context<'_>,
    is_pending: &dyn Fn() -> bool,
) -> Option<Waiter<Box<Lent>>> {
    if on.dispatcher.is_left_behind() {
        return None;
    }
    if !is_current(0) {
        return Some(handover.enter(None));
    }
    let alone_until = CALLERS.with(|callers| callers.alone_until.get());
    if let Some(until) = alone_until.filter(|_| handover.is_borrowed() && handover.active_waiters() == 0) {
        let expected = Expected { now: Instant::now(), only: on.key(), is_pending };
        if expected.now < until && handover.drive_alone(|lent| lent.run(handover, expected)) == Some(Outcome::Done) {
            return None;
        }
    }
    CALLERS.with(|callers| callers.begin(handover.is_borrowed()));
    Some(handover.enter(Some(cx.waker())))
}

/// Returns true if the answer has come, and the caller should still return to its executor.
fn lead(waiter: &Waiter<Box<Lent>>, on: &connection::Shared, cx: &Context<'_>, is_pending: &dyn Fn() -> bool) -> bool {
    let (handover, now) = (waiter.handover(), Instant::now());
    let is_only = handover.active_waiters() <= 1;
    CALLERS.with(|callers| callers.lead(is_only, now));

    let expected = Expected { now, only: on.key().filter(|_| is_only), is_pending };
    let mut is_deferred = false;
    waiter.lead(cx.waker(), |lent| {
        // The future may have moved to a thread that runs another loop.
        if !may_run(&on.dispatcher) {
            return Outcome::NeedsThread;
        }
        let outcome = lent.run(handover, expected);

        // If this caller went on, those whose wake-ups it has deferred would wait for whatever it does with its answer.
        is_deferred = outcome == Outcome::Done && !is_only && handover.signals().wakes.join(cx.waker());
        if is_deferred { Outcome::Yield } else { outcome }
    });
    is_deferred
}

impl fmt::Debug for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiting").finish_non_exhaustive()
    }
}
