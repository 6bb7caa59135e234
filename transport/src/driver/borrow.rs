//! How a caller borrows its dispatcher's loop and gets its turn to run it, so that its answer need not cross threads. `wait.rs` makes
//! the decisions.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Context,
    time::Instant,
};

use crate::{
    WaitPolicy,
    driver::{
        lend::{Expected, Lent},
        tokio::{MIN_CALLERS, WakeBatch, is_on_worker},
        wait::Callers,
    },
    queue::handover::{Handover, Outcome, Waiter},
    shared::{
        connection, dispatcher,
        tasks::{borrowed, is_current},
    },
};

thread_local!(static CALLERS: Callers = const { Callers::new() });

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
    let may_borrow = || may_run(dispatcher) && matches!(dispatcher.wait_policy(), WaitPolicy::Adaptive { .. });
    if handover.signals().demand.ask(may_borrow) {
        handover.borrow();
    }
}

/// Borrows a hosted loop for a batch of frames, if this thread can write them after its other tasks have run. Returns true if the loop
/// is borrowed.
#[inline(never)]
pub(super) fn borrow_for_batch(handover: &Arc<LoopHandover>, dispatcher: &dispatcher::Shared) -> bool {
    if handover.signals().is_hosted.load(Relaxed) && may_run(dispatcher) && is_on_worker() {
        handover.borrow_until_pass();
    }
    handover.is_borrowed()
}

/// Begins a batch of wake-ups, if this thread has borrowed the loop for many callers.
pub(crate) fn wake_batch<'a>(handover: &'a LoopHandover, dispatcher: &dispatcher::Shared) -> Option<WakeBatch<'a>> {
    if !is_current(borrowed(dispatcher.id)) || handover.active_waiters() < MIN_CALLERS {
        return None;
    }
    handover.signals().wakes.begin()
}

/// One caller's wait for an answer: see [`Sender::poll_loop`](crate::Sender::poll_loop). Drop it when the wait is over.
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
            CALLERS.with(Callers::expect_others);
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
    let is_free = || handover.is_borrowed() && handover.active_waiters() == 0;
    if let Some(now) = CALLERS.with(|callers| callers.may_run_at_once(is_free, Instant::now)) {
        let expected = Expected { now, only: on.key(), is_pending };
        if handover.drive_alone(|lent| lent.run(handover, expected)) == Some(Outcome::Done) {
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
