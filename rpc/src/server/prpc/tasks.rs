//! The tasks that run those handlers of a connection that have to wait.
//!
//! A task outlives its call, and takes the next one. Its waker is known in advance, so the session polls a new handler with that
//! waker, and the task need not run until the handler is woken. Such a call allocates nothing here, and needs no extra poll.

use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slab::Slab;
use ucrpc_transport::{Dispatcher, more_tasks, spawn_local, turn_began};

use super::replies::{Replies, ReplyTo};
use crate::call::shutdown::ServerPhase;
use crate::call::{CallContext, Deadline};
use crate::server::dispatch::Admitted;
use crate::server::running::{CallSlot, Cancel, Running};

/// A task without a call ends after this time, so that an idle connection keeps no memory for its last burst.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The most tasks without a call that a connection keeps.
const MAX_IDLE: usize = 256;

struct Task {
    /// Unset until the first poll, which needs no wake-up.
    waker: OnceCell<Waker>,
    slot: RefCell<CallSlot>,
    state: RefCell<State>,
}

enum State {
    /// The slot has a call, and [`Table::busy`] has the task at this key.
    Busy {
        key: usize,
        to: ReplyTo,
    },
    /// [`Table::idle`] has the task.
    Idle {
        until: Instant,
    },
    Ending,
}

impl Task {
    fn wake(&self) {
        self.waker.get().into_iter().for_each(Waker::wake_by_ref);
    }
}

/// The entries of a connection's calls, which a cancellation finds by the id that the client has chosen.
///
/// Such ids need a hash that resists flooding, and that would be the most expensive step of a call. So only a cancellation builds
/// the index. It is then kept up to date for as many new calls as that took steps, which keeps the average cost constant.
struct Calls<T> {
    entries: Slab<(i64, T)>,
    /// One key for each id. An honest client does not use an id twice at a time.
    by_id: HashMap<i64, usize>,
    /// The index is dropped after so many new calls. There is none if this is 0.
    index_lasts: usize,
}

impl<T> Default for Calls<T> {
    fn default() -> Self {
        Self { entries: Slab::new(), by_id: HashMap::new(), index_lasts: 0 }
    }
}

impl<T> Calls<T> {
    fn insert(&mut self, id: i64, value: T) -> usize {
        let key = self.entries.insert((id, value));
        match self.index_lasts {
            0 => return key,
            1 => self.by_id = HashMap::new(),
            _ => _ = self.by_id.insert(id, key),
        }
        self.index_lasts -= 1;
        key
    }

    fn remove(&mut self, key: usize) -> T {
        let (id, value) = self.entries.remove(key);
        if self.index_lasts > 0 && self.by_id.get(&id) == Some(&key) {
            self.by_id.remove(&id);
        }
        value
    }

    fn find(&mut self, id: i64) -> Option<&T> {
        if self.index_lasts == 0 {
            self.by_id = self.entries.iter().map(|(key, (id, _))| (*id, key)).collect();
        }
        self.index_lasts = self.entries.capacity();
        self.by_id.get(&id).map(|key| &self.entries[*key].1)
    }
}

#[derive(Default)]
struct Table {
    busy: Calls<Rc<Task>>,
    /// The one that has waited longest comes first. New calls take the last, so that the others can end.
    idle: VecDeque<Rc<Task>>,
}

pub(super) struct CallTasks {
    pub(super) replies: Replies,
    pub(super) dispatcher: Dispatcher,
    table: RefCell<Table>,
}

impl CallTasks {
    pub(super) fn new(replies: Replies, dispatcher: Dispatcher) -> Rc<Self> {
        Rc::new(Self { replies, dispatcher, table: RefCell::default() })
    }

    /// Returns true if no call is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.table.borrow().busy.entries.is_empty()
    }

    /// Runs a call's handler, and answers if it ends at once. `more` says that other answers follow in this turn.
    #[inline(always)]
    pub(super) fn start(
        self: &Rc<Self>,
        call: Admitted<'_>,
        context: CallContext,
        message: Bytes,
        to: ReplyTo,
        more: bool,
        session: &Waker,
    ) {
        let (table, mut ended) = (self.table.borrow(), None);
        let waker = table.idle.back().and_then(|task| task.waker.get()).unwrap_or(session);
        let running = call.start(context, message, &mut ended, &mut Context::from_waker(waker));
        drop(table);
        if let Some(call) = running {
            self.keep(call, to);
        } else if let Some(result) = &mut ended {
            self.replies.answer(to, result, more);
        }
    }

    /// Gives a call to the last idle task, or to a new one.
    fn keep(self: &Rc<Self>, call: Running, to: ReplyTo) {
        self.replies.say_running(&to);
        let (table, deadline) = (&mut *self.table.borrow_mut(), call.inherited.deadline);
        let task = table.idle.pop_back().unwrap_or_else(|| self.spawn());
        let slot = &mut *task.slot.borrow_mut();
        slot.put(call);
        let busy = State::Busy { key: table.busy.insert(to.correlation_id, task.clone()), to };
        // An idle task runs again when its time is over, and a new one at once. Only an earlier deadline needs the timer now.
        let (State::Idle { until }, Some(waker)) = (task.state.replace(busy), task.waker.get()) else { return };
        let cx = &mut Context::from_waker(waker);
        if deadline.is_expired(until) && slot.poll_deadline(deadline, &self.dispatcher, cx).is_ready() {
            waker.wake_by_ref();
        }
    }

    fn spawn(self: &Rc<Self>) -> Rc<Task> {
        let task = Rc::new(Task { waker: OnceCell::new(), slot: RefCell::default(), state: State::Ending.into() });
        let (tasks, own) = (self.clone(), task.clone());
        if let Err(error) = spawn_local(std::future::poll_fn(move |cx| tasks.poll(&own, cx))) {
            log!(error, %error, "a session runs outside its dispatcher");
        }
        task
    }

    fn poll(&self, task: &Rc<Task>, cx: &mut Context<'_>) -> Poll<()> {
        task.waker.get_or_init(|| cx.waker().clone());
        let (slot, state) = (&mut *task.slot.borrow_mut(), &mut *task.state.borrow_mut());
        if let State::Busy { to, .. } = state {
            // Streams have backpressure of their own.
            let unread = self.replies.unread.get().filter(|_| to.stream.is_none());
            let mut ended = None;
            if unread.is_none_or(|unread| slot.poll_capacity(unread, cx).is_ready()) {
                slot.poll_handler(&mut ended, cx);
            }
            if ended.is_none() {
                ready!(slot.poll_deadline(Deadline::NEVER, &self.dispatcher, cx));
                ended = Some(Err(slot.expire(&self.replies.server)));
            }
            if let (Some(result), Some(to)) = (&mut ended, self.release(state)) {
                self.replies.answer(to, result, more_tasks());
            }
        }
        let State::Idle { until } = *state else { return Poll::Ready(()) };
        ready!(slot.poll_deadline(Deadline::at(until), &self.dispatcher, cx));
        let table = &mut *self.table.borrow_mut();
        table.idle.iter().position(|idle| Rc::ptr_eq(idle, task)).and_then(|at| table.idle.remove(at));
        if table.idle.is_empty() && table.busy.entries.is_empty() {
            *table = Table::default();
        }
        Poll::Ready(())
    }

    /// Frees the task of a call that has ended, and returns where its answer goes.
    fn release(&self, state: &mut State) -> Option<ReplyTo> {
        let State::Busy { key, to } = std::mem::replace(state, State::Ending) else { return None };
        let Table { busy, idle } = &mut *self.table.borrow_mut();
        let task = busy.remove(key);
        if idle.len() < MAX_IDLE {
            *state = State::Idle { until: turn_began() + IDLE_TIMEOUT };
            idle.push_back(task);
        }
        if busy.entries.is_empty() && self.replies.server.life.phase() != ServerPhase::Running {
            self.replies.wake_session();
        }
        Some(to)
    }

    fn cancel_task(&self, task: &Task, why: Cancel<'_>) -> Option<ReplyTo> {
        task.slot.borrow_mut().cancel(why);
        task.wake();
        self.release(&mut task.state.borrow_mut())
    }

    /// Drops the handler of a call whose caller has given up.
    pub(super) fn cancel(&self, correlation_id: i64) {
        let task = self.table.borrow_mut().busy.find(correlation_id).cloned();
        task.and_then(|task| self.cancel_task(&task, Cancel::ByCaller));
    }

    /// Drops all handlers, and ends all tasks. At a shutdown, the callers get an answer.
    pub(super) fn cancel_all(&self, why: Cancel<'_>) {
        let busy: Vec<_> = self.table.borrow().busy.entries.iter().map(|(_, (_, task))| task.clone()).collect();
        for task in busy {
            if let (Some(to), Cancel::Shutdown) = (self.cancel_task(&task, why), why) {
                // The server itself ends here, and brpc's client is right to go elsewhere.
                self.replies.refuse_with(to, &why.status());
            }
        }
        for task in self.table.take().idle {
            task.state.replace(State::Ending);
            task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_found_however_seldom_they_are_cancelled() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut calls, mut keys, mut builds) = (Calls::default(), HashMap::new(), 0);
        for step in 0..20_000 {
            let id = random.i64(0..40);
            match keys.remove(&id) {
                Some(key) => assert_eq!(calls.remove(key), -id),
                None => _ = keys.insert(id, calls.insert(id, -id)),
            }
            if random.u32(..if step < 10_000 { 200 } else { 4 }) == 0 {
                builds += u32::from(calls.index_lasts == 0);
                (0..40).for_each(|id| assert_eq!(calls.find(id).copied(), keys.get(&id).map(|_| -id)));
            }
            assert!(calls.by_id.len() <= keys.len());
        }
        assert!((10..100).contains(&builds), "the index is dropped only between rare cancellations: {builds}");
    }
}
