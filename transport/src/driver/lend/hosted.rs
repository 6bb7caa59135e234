//! The turns that a [host](crate::driver::host) runs, and how it waits between them.
//!
//! By default, it arms the loop as soon as that is idle. A host that may spin follows [`Wait`](crate::driver::wait::Wait) instead, as
//! a caller whose answer never comes. It leaves the loop unarmed while the other tasks of its worker run. If one of those blocks, the
//! lease ends, and the thread wakes the host on another worker.
//!
//! Tasks that send while the host waits, such as those of paced streams, wake neither it nor the thread. The first one borrows the loop,
//! and when its worker has run them all, the host writes their frames. If that worker blocks, the lease ends, and the thread writes them.
//! The pass that ends the batch must not write it, because it runs inside a waker, and a write runs the destructors of the application's buffers.

use std::{
    cell::RefCell,
    sync::atomic::Ordering::Relaxed,
    task::Waker,
    time::{Duration, Instant},
};

use super::{HostState, Lent, Marked, Signals, needs_thread, turn};
use crate::{
    driver::{
        core::Core,
        sleep::Asleep,
        tokio::defer,
        wait::{Company, Event, Progress, Run, Step},
    },
    queue::handover::Handover,
    shared::dispatcher,
    turn::{TurnBudget, with_budget},
};

/// How many turns a host runs before the other tasks of its thread get theirs. One reads, one sends, and one finds nothing.
const HOST_TURNS: usize = 3;

/// How often the host writes a batch before it runs the loop as for any other work. Another worker may queue more frames during each write.
const BATCH_WRITES: usize = 3;

/// Tasks are slow if they keep the host from its worker for so many budgets.
const SLOW_TASKS: u32 = 4;

/// What makes a host run the loop again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hosted {
    /// Input, unless it has been woken already.
    Waits,
    /// Its worker, after the other tasks.
    Spins,
    /// The thread, when that has had its turn.
    Recalled,
}

impl Signals {
    /// See [`crate::__private::resume_host`].
    pub(crate) fn resume_host(&self) {
        if !self.lone_yield.begin_full_yield(Instant::now()) {
            self.waiting_host.wake();
        }
    }
}

impl Lent {
    /// Runs the loop for its host, which may `spin` for so long without yielding.
    pub(crate) fn run_for_host(
        &mut self,
        handover: &Handover<Box<Self>>,
        host: &Waker,
        spin: Option<Duration>,
    ) -> Hosted {
        if self.host_state == HostState::Recalled {
            return Hosted::Recalled;
        }
        if self.host.is_none() {
            self.host = Some(host.clone());
            handover.signals().is_hosted.store(true, Relaxed);
        }
        let now = Instant::now();
        self.renew(now);

        let spin = spin.filter(|_| self.host_state != HostState::Waiting || handover.signals().demand.ask(|| true));
        let is_idle = match spin {
            Some(spin) => {
                self.host_state = self.spin(handover, now, spin);
                self.host_state == HostState::Waiting
            }
            None => self.run_until_idle(handover),
        };
        if is_idle && self.arm().is_some() {
            return Hosted::Waits;
        }

        if needs_thread(&self.shared) || handover.is_reclaimed() {
            self.host_state = HostState::Recalled;
            self.shared.wake_thread();
            return Hosted::Recalled;
        }

        defer(host);
        // While slow handlers have this worker, another one should take the next requests.
        let is_armed = self.arms_while_serving() && self.arm().is_some();
        if is_armed || self.host_state == HostState::Waiting { Hosted::Waits } else { Hosted::Spins }
    }

    /// Has the host write what tasks have collected, and arm the loop. Returns false if the host does not wait, so the thread must do that.
    pub(super) fn give_back_to_host(&self) -> bool {
        let waiting = self.host.as_ref().filter(|_| self.host_state == HostState::Waiting);
        waiting.inspect(|host| host.wake_by_ref()).is_some()
    }

    /// Writes the batch that tasks have collected, and arms the loop. Returns false if the host has to run the loop.
    pub(crate) fn write_batch(&mut self) -> bool {
        if self.host.is_none() || self.host_state != HostState::Waiting {
            return false;
        }
        let Some(asleep) = (0..BATCH_WRITES).find_map(|_| self.write_and_arm()) else { return false };
        log!(trace, dispatcher = self.shared.id, "the host has written the frames of other tasks");

        // The end of the lease would wake the thread, which is necessary only if a new timer is due before its sleep ends.
        let now = self.core.borrow().io.now;
        if self.thread_wakes_at <= now + asleep.timeout && self.wakes.is_empty() {
            self.standby.cancel_wake();
            self.wait.cancel_lease(now);
        }
        true
    }

    fn write_and_arm(&mut self) -> Option<Asleep> {
        self.shared.wake.wake_up();
        let marked = Marked::new(&self.shared, &mut self.ready);
        self.core.borrow_mut().send_waiting();
        drop(marked);
        self.arm()
    }

    fn arms_while_serving(&self) -> bool {
        self.has_slow_tasks && matches!(self.host_state, HostState::Serving { .. })
    }

    /// Returns false if work is left after a few turns.
    fn run_until_idle(&mut self, handover: &Handover<Box<Self>>) -> bool {
        let Self { core, shared, ready, .. } = self;
        let _marked = Marked::new(shared, ready);
        take_edges(core);
        (0..HOST_TURNS).take_while(|_| !handover.is_reclaimed()).any(|_| timed_turn(core, shared) == Progress::Idle)
    }

    /// Runs turns until other tasks should run, or spinning is over.
    fn spin(&mut self, handover: &Handover<Box<Self>>, began: Instant, spin: Duration) -> HostState {
        let was_armed = self.host_state == HostState::Waiting || self.arms_while_serving();
        let mut has_worked = self.host_state != HostState::Waiting;
        let mut run = Run { began, budget: spin, company: Company::Waiters, is_remote: false };
        if let HostState::Serving { since } = self.host_state {
            self.has_slow_tasks = began - since > spin.saturating_mul(SLOW_TASKS);
            // The worker has run its tasks, and the answers that leave now are likely to bring the next requests.
            if self.core.borrow().has_queued_work() {
                run.company = Company::Alone;
            }
        }

        let Self { core, shared, ready, wait, .. } = self;
        let _marked = Marked::new(shared, ready);
        core.borrow_mut().io.now = began;
        core.borrow_mut().io.set_sleeps_at_once(false);
        if was_armed {
            take_edges(core);
        }

        let now = || {
            let now = Instant::now();
            core.borrow_mut().io.now = now;
            now
        };
        let new_bytes = || core.borrow_mut().io.take_new_rdma_bytes();
        loop {
            let progress = timed_turn(core, shared);
            has_worked |= progress != Progress::Idle;
            if !has_worked {
                return HostState::Waiting;
            }
            if needs_thread(shared) || handover.is_reclaimed() {
                return HostState::Spinning;
            }
            if progress != Progress::Idle && wait.is_spinning() {
                shared.counters.spin_hits.add(1);
            }

            let turned =
                Event::Turned { progress, is_answered: false, peer_needs_core: core.borrow().io.peer_needs_core };
            let mut step = wait.next(&run, turned, now, new_bytes);
            if step == Step::OfferCore {
                std::thread::yield_now();
                step = wait.next(&run, Event::OfferedCore, now, new_bytes);
            }

            match step {
                Step::Turn | Step::OfferCore if core.borrow().io.now - began > spin => return HostState::Spinning,
                Step::Turn | Step::OfferCore => {}
                Step::Leave(_) if progress == Progress::Read => {
                    return HostState::Serving { since: core.borrow().io.now };
                }
                Step::Leave(_) => return HostState::Spinning,
                Step::GiveBack { pause } => {
                    handover.signals().demand.pause(pause);
                    return HostState::Waiting;
                }
            }
        }
    }
}

/// Ends the sleep of an armed loop.
fn take_edges(core: &RefCell<Core>) {
    core.borrow_mut().wake_up_elsewhere(&Asleep { timeout: Duration::ZERO, by_timer: true }, false);
}

/// Runs a turn in which handlers may run.
#[inline]
fn timed_turn(core: &RefCell<Core>, shared: &dispatcher::Shared) -> Progress {
    with_budget(TurnBudget::begin);
    let progress = turn(core, shared);
    if let Some(meter) = shared.load.get() {
        meter.end_turn(progress != Progress::Idle, core.borrow().io.now, Instant::now());
    }
    progress
}
