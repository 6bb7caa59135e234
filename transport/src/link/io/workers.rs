//! Finds, retires and recalls the UCX workers of a dispatcher. `link/ucx/workers.rs` describes the stages of a worker's life.

use std::time::{Duration, Instant};

use crate::{
    config::Lanes,
    link::{
        io::{Io, WorkerSlot},
        ucx::workers::{Broken, ManagedWorker, ReceiveQueue, State, UcxOp},
    },
    ucx::{self, EndpointId, Fit, Scope, WorkerId},
};

/// How long clients wait at most for the answer to their hellos while it is unclear whether the receive queue is
/// blocked.
const UNCLEAR: Duration = Duration::from_millis(250);

/// How long a sound worker on standby is kept although it has no connection. Short connections may alternate between paths.
const LINGER: Duration = Duration::from_secs(10);

/// How often the transfers of ended connections are counted while there are any. That visits all operations.
const STUCK_COUNT_INTERVAL: Duration = Duration::from_secs(1);

impl WorkerSlot {
    #[inline]
    pub(crate) fn engine(&mut self) -> Option<&mut ManagedWorker> {
        match self {
            Self::Ready(engine) => Some(engine),
            Self::Unused => None,
        }
    }
}

impl Io {
    /// All running workers with their bookkeeping. The ones for new connections come first.
    #[inline]
    pub(crate) fn engines(&mut self) -> impl Iterator<Item = &mut ManagedWorker> {
        self.workers.iter_mut().filter_map(WorkerSlot::engine).chain(&mut self.retired)
    }

    /// The bytes in flight over RDMA that no earlier call has counted.
    #[cold]
    pub(crate) fn take_new_rdma_bytes(&mut self) -> usize {
        self.engines().map(|engine| engine.worker.take_new_rdma_bytes()).sum()
    }

    /// The worker of an endpoint, with its bookkeeping.
    #[inline]
    pub(crate) fn engine_of(&mut self, ep: EndpointId) -> Option<&mut ManagedWorker> {
        self.engine(ep.worker())
    }

    #[inline]
    pub(crate) fn engine(&mut self, id: WorkerId) -> Option<&mut ManagedWorker> {
        self.engines().find(|engine| engine.worker.id() == id)
    }

    /// The worker of an endpoint.
    #[inline]
    pub(crate) fn worker_of(&mut self, ep: EndpointId) -> Option<&mut ucx::Worker> {
        self.engine_of(ep).map(|engine| &mut engine.worker)
    }

    /// Closes an endpoint. Operations in flight on it end with events, now or later.
    pub(crate) fn close_endpoint(&mut self, ep: EndpointId, broken: Broken) {
        self.forget_endpoint(ep);
        let now = self.now;
        if let Some(engine) = self.engine_of(ep) {
            engine.close(ep, broken, now);
            self.in_doubt |= engine.doubt.is_some();
        }
    }

    pub(crate) fn count_stuck_transfers_soon(&mut self) {
        self.next_stuck_count.get_or_insert(self.now + STUCK_COUNT_INTERVAL);
    }

    /// Whether an endpoint may receive through the shared-memory queue. A failed endpoint no longer knows its lanes, so
    /// the answer is yes.
    pub(crate) fn may_be_over_memory(&mut self, ep: EndpointId) -> bool {
        let lanes = self.worker_of(ep).map_or_else(String::new, |worker| worker.endpoint_info(ep));
        lanes.is_empty() || ucx::over_memory(&lanes)
    }

    /// Suspects a worker after a peer that had its address disappeared before it got an endpoint.
    pub(crate) fn suspect(&mut self, id: WorkerId) {
        let now = self.now;
        let doubtful = self.engine(id).is_some_and(|engine| engine.suspect(now));
        self.in_doubt |= doubtful;
    }

    /// Counts a message that arrived over shared memory while a worker is in doubt.
    #[cold]
    pub(crate) fn heard_over_memory(&mut self, ep: EndpointId) {
        if let Some(engine) = self.engine_of(ep) {
            engine.heard += 1;
        }
    }

    /// A worker that has events, if there is one.
    #[inline]
    pub(crate) fn engine_with_events(&mut self) -> Option<&mut ManagedWorker> {
        self.engines().find(|engine| engine.worker.has_events())
    }

    /// Takes the operation that a worker's event has completed.
    #[inline]
    pub(crate) fn take_op(&mut self, worker: WorkerId, token: u64) -> Option<UcxOp> {
        let engine = self.engine(worker)?;
        let op = engine.ops.try_remove(token as usize)?;
        if op.is_awaited() {
            engine.awaited.remove(&(op.connection(), token));
        }
        if !engine.orphans.is_empty() {
            engine.on_orphan_ended(&op);
        }
        Some(op)
    }

    /// Whether it will soon be known if the worker for new connections still receives. Openings that ask this are
    /// resumed then.
    #[cold]
    pub(crate) fn is_unclear(&mut self) -> bool {
        let WorkerSlot::Ready(ManagedWorker { doubt: Some(doubt), .. }) = &self.workers[Lanes::All as usize] else {
            return false;
        };
        let unclear = doubt.age(self.now) < UNCLEAR;
        self.openings_wait |= unclear;
        unclear
    }

    /// Destroys all workers for good. Operations may take up to `grace` to end.
    pub(crate) fn end_workers(&mut self, grace: Duration) {
        let deadline = Instant::now() + grace;
        self.drain_worker(Lanes::Rdma, ReceiveQueue::Working);
        self.drain_worker(Lanes::All, ReceiveQueue::Working);
        for engine in std::mem::take(&mut self.retired) {
            if !engine.shutdown(&self.poller, &mut self.sources, deadline) {
                log!(warn, "the application still holds received ucx memory, so its worker is abandoned");
            }
        }
        self.shared.counters.ucx_stuck_transfers.set(0);
    }

    /// Puts the worker for new connections on standby, if there is one.
    pub(crate) fn set_aside(&mut self, lanes: Lanes) {
        let Some(engine) = self.workers[lanes as usize].engine() else { return };
        let is_sound = engine.worker.context().fit(self.now) == Fit::Complete && !engine.pairing.is_worn_out();
        self.retire(lanes, State::Standby { kept_until: if is_sound { self.now + LINGER } else { self.now } });
    }

    /// Lets the RDMA workers without connections end soon, because a worker for `wanted` may need their memory.
    pub(crate) fn release_idle_workers(&mut self, wanted: &Scope) {
        let active = self.workers[Lanes::Rdma as usize].engine().filter(|_| wanted.lanes() == Lanes::Rdma);
        if active.is_some_and(|engine| engine.worker.only_closes() && engine.worker.context().scope != *wanted) {
            self.set_aside(Lanes::Rdma);
        }

        for engine in &mut self.retired {
            if let State::Standby { kept_until } = &mut engine.state {
                *kept_until = self.now;
            }
        }
    }

    /// The worker to overbook. It is always the same one, so that the others keep their guarantee, and only one grows.
    pub(crate) fn fullest_worker(&mut self, scope: &Scope) -> Option<WorkerId> {
        let now = self.now;
        let is_active =
            |engine: &ManagedWorker| engine.state == State::Active && engine.worker.context().scope == *scope;
        let all = self.engines().filter(|engine| is_active(engine) || engine.can_be_recalled(scope, now));
        all.max_by_key(|engine| engine.worker.reserved_for_shares()).map(|engine| engine.worker.id())
    }

    /// Gives new connections to a worker on standby that has this scope, suits the ports and `takes` them. Returns `false` if there
    /// is none.
    pub(crate) fn recall(&mut self, scope: &Scope, takes: impl Fn(&ucx::Worker) -> bool) -> bool {
        let lanes = scope.lanes();
        let suits = |engine: &ManagedWorker| engine.can_be_recalled(scope, self.now) && takes(&engine.worker);
        let Some(index) = self.retired.iter().position(suits) else { return false };
        let mut engine = self.retired.remove(index);
        engine.state = State::Active;
        self.set_aside(lanes);
        self.workers[lanes as usize] = WorkerSlot::Ready(engine);
        true
    }

    /// Retires the worker for new connections for good. It keeps running while anything uses it.
    pub(crate) fn drain_worker(&mut self, lanes: Lanes, queue: ReceiveQueue) -> Option<WorkerId> {
        self.retire(lanes, State::Draining(queue))
    }

    fn retire(&mut self, lanes: Lanes, state: State) -> Option<WorkerId> {
        let slot = &mut self.workers[lanes as usize];
        if !matches!(slot, WorkerSlot::Ready(_)) {
            return None;
        }
        let WorkerSlot::Ready(mut engine) = std::mem::replace(slot, WorkerSlot::Unused) else { return None };
        if !matches!(state, State::Standby { .. }) {
            engine.pairing.close_spares(&mut engine.worker);
        }
        engine.state = state;
        let id = engine.worker.id();
        self.retired.push(engine);
        Some(id)
    }
}
