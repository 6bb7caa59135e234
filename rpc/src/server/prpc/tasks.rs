//! The tasks that run those handlers of a connection that have to wait.
//!
//! A task outlives its call, and takes the next one. Its waker is known in advance, so the session polls a new handler with that
//! waker, and the task need not run until the handler is woken. Such a call allocates nothing here, and needs no extra poll.
//!
//! The session locks [`CallTasks`] for a whole turn, and a task for a whole poll. So no task sees a call that is half started, on
//! whichever threads they run.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slab::Slab;
use ucrpc_transport::{lock::Mutex, more_tasks};

use super::replies::{Replies, ReplyTo};
use crate::Status;
use crate::call::shutdown::ServerPhase;
use crate::call::{CallContext, Deadline};
use crate::server::dispatch::Admitted;
use crate::server::running::{CallSlot, Running, given_up};

/// A task without a call ends after this time, so that an idle connection keeps no memory for its last burst.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The most tasks without a call that a connection keeps.
const MAX_IDLE: usize = 256;

#[derive(Default)]
struct Task {
    /// Unset until the first poll, which needs no wake-up.
    waker: Option<Waker>,
    slot: CallSlot,
    state: State,
}

#[derive(Default)]
enum State {
    /// The slot has a call, and [`CallTasks::busy`] has the task at this key.
    Busy { key: usize, to: ReplyTo },
    /// [`CallTasks::idle`] has the task.
    Idle { until: Instant },
    #[default]
    Ending,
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

pub(super) struct CallTasks {
    pub(super) replies: Replies,
    /// When the session's last turn began.
    pub(super) now: Instant,
    this: Weak<Mutex<Self>>,
    /// Only its own future removes a task.
    tasks: Slab<Box<Task>>,
    busy: Calls<usize>,
    /// The one that has waited longest comes first. New calls take the last, so that the others can end.
    idle: VecDeque<usize>,
}

impl CallTasks {
    pub(super) fn new(replies: Replies) -> Arc<Mutex<Self>> {
        let (tasks, busy, idle) = Default::default();
        Arc::new_cyclic(|this| Self { replies, now: Instant::now(), this: this.clone(), tasks, busy, idle }.into())
    }

    /// Returns true if no call is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.busy.entries.is_empty()
    }

    /// Runs a call's handler, and answers if it ends at once. `more` says that other answers follow in this turn.
    #[inline]
    pub(super) fn start(
        &mut self,
        call: Admitted<'_>,
        context: CallContext,
        message: Bytes,
        to: ReplyTo,
        more: bool,
        session: &Waker,
    ) {
        let waker = self.idle.back().and_then(|task| self.tasks[*task].waker.as_ref()).unwrap_or(session);
        let mut ended = None;
        if let Some(call) = call.start(context, message, &mut ended, &mut Context::from_waker(waker)) {
            self.keep(call, to);
        } else if let Some(result) = &mut ended {
            self.replies.answer(to, result, more);
        }
    }

    /// Gives a call to the last idle task, or to a new one.
    fn keep(&mut self, call: Running, to: ReplyTo) {
        self.replies.say_running(&to);
        let (task, deadline) = (self.idle.pop_back().unwrap_or_else(|| self.spawn()), call.inherited.deadline);
        let busy = State::Busy { key: self.busy.insert(to.correlation_id, task), to };
        let Task { waker, slot, state } = &mut *self.tasks[task];
        slot.put(call);
        // An idle task runs again when its time is over, and a new one at once. Only an earlier deadline needs the timer now.
        let (State::Idle { until }, Some(waker)) = (std::mem::replace(state, busy), waker) else { return };
        let (on, cx) = (&self.replies.streams.dispatcher, &mut Context::from_waker(waker));
        if deadline.is_expired(until) && slot.poll_deadline(deadline, on, cx).is_ready() {
            waker.wake_by_ref();
        }
    }

    fn spawn(&mut self) -> usize {
        let (task, this) = (self.tasks.insert(Box::default()), self.this.clone());
        let poll =
            move |cx: &mut Context<'_>| this.upgrade().map_or(Poll::Ready(()), |this| this.lock().poll(task, cx));
        self.replies.server.handlers.spawn(std::future::poll_fn(poll));
        task
    }

    fn poll(&mut self, task: usize, cx: &mut Context<'_>) -> Poll<()> {
        let Task { waker, slot, state } = &mut *self.tasks[task];
        waker.get_or_insert_with(|| cx.waker().clone());
        if let State::Busy { to, .. } = state {
            // Streams have backpressure of their own.
            let unread = self.replies.unread.as_ref().filter(|_| to.stream.is_none());
            let mut ended = None;
            if unread.is_none_or(|unread| slot.poll_capacity(unread, cx).is_ready()) {
                slot.poll_handler(&mut ended, cx);
            }
            if ended.is_none() {
                ready!(slot.poll_deadline(Deadline::NEVER, &self.replies.streams.dispatcher, cx));
                ended = Some(Err(slot.expire(&self.replies.server)));
            }
            if let (Some(result), Some(to)) = (&mut ended, self.release(task)) {
                self.replies.answer(to, result, more_tasks());
            }
        }
        if let Task { slot, state: State::Idle { until }, .. } = &mut *self.tasks[task] {
            ready!(slot.poll_deadline(Deadline::at(*until), &self.replies.streams.dispatcher, cx));
            self.idle.retain(|idle| *idle != task);
        }
        self.tasks.remove(task);
        if self.tasks.is_empty() {
            (self.tasks, self.busy, self.idle) = Default::default();
        }
        Poll::Ready(())
    }

    /// Frees the task of a call that has ended, and returns where its answer goes.
    fn release(&mut self, task: usize) -> Option<ReplyTo> {
        let state = &mut self.tasks[task].state;
        let State::Busy { key, to } = std::mem::take(state) else { return None };
        self.busy.remove(key);
        if self.idle.len() < MAX_IDLE {
            *state = State::Idle { until: self.now + IDLE_TIMEOUT };
            self.idle.push_back(task);
        }
        if self.is_empty() && self.replies.server.life.phase() != ServerPhase::Running {
            self.replies.streams.wake_task();
        }
        Some(to)
    }

    fn cancel_task(&mut self, task: usize, why: &Status) -> Option<ReplyTo> {
        let Task { waker, slot, .. } = &mut *self.tasks[task];
        slot.cancel(why);
        waker.iter().for_each(Waker::wake_by_ref);
        self.release(task)
    }

    /// Drops the handler of a call whose caller has given up.
    pub(super) fn cancel(&mut self, correlation_id: i64) {
        self.busy.find(correlation_id).copied().and_then(|task| self.cancel_task(task, &given_up()));
    }

    /// Drops all handlers, and ends all tasks. With `answers`, which is for a shutdown, the callers are told `why`.
    pub(super) fn cancel_all(&mut self, why: &Status, answers: bool) {
        for task in self.tasks.iter().map(|(task, _)| task).collect::<Vec<_>>() {
            if let Some(to) = self.cancel_task(task, why).filter(|_| answers) {
                // The server itself ends here, and brpc's client is right to go elsewhere.
                self.replies.refuse_with(to, why);
            }
            self.tasks[task].state = State::Ending;
        }
        self.idle.clear();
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
