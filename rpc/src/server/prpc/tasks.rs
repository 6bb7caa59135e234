//! The tasks that drive those calls of a connection that do not end at once.
//!
//! A task outlives its call, and takes the next one. Its waker is known in advance, so the session polls a new handler with that
//! waker, and the task need not run until the handler is woken. Such a call allocates nothing here, and needs no extra poll.
//!
//! The session locks [`CallTasks`] for a whole turn, and a task for a whole poll. So no task sees a call that is half started, on
//! whichever threads they run.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};

use slab::Slab;
use ucrpc_transport::{
    __private::{Mutex, more_tasks, resume_host},
    spawn_local,
};

use super::by_id::Calls;
use super::one_at_a_time::OneAtATime;
use super::replies::{Replies, ReplyTo};
use crate::Status;
use crate::call::interrupt::given_up;
use crate::call::shutdown::ServerPhase;
use crate::call::{Deadline, Reply};
use crate::codec::CompressType;
use crate::server::admission::queued::QueueFull;
use crate::server::dispatch::{Admitted, Call};
use crate::server::execution::panics;
use crate::server::slot::CallSlot;
use crate::server::traced::Input;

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

pub(super) struct CallTasks {
    pub(super) replies: Replies,
    /// When the session's last turn began.
    pub(super) now: Instant,
    this: Weak<Mutex<Self>>,
    /// Set if the tasks belong to the runtime that hosts the server.
    hosted: Option<Arc<OneAtATime>>,
    /// Only its own future removes a task.
    tasks: Slab<Box<Task>>,
    busy: Calls<usize>,
    /// The one that has waited longest comes first. New calls take the last, so that the others can end.
    idle: VecDeque<usize>,
}

impl CallTasks {
    pub(super) fn new(replies: Replies, hosted: Option<Arc<OneAtATime>>) -> Arc<Mutex<Self>> {
        let (tasks, busy, idle) = Default::default();
        Arc::new_cyclic(|this| {
            Self { replies, now: Instant::now(), this: this.clone(), hosted, tasks, busy, idle }.into()
        })
    }

    /// Returns true if no call is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.busy.is_empty()
    }

    /// Returns true if a call without a stream is in flight.
    pub(super) fn has_unary_call(&self) -> bool {
        self.tasks.iter().any(|(_, task)| matches!(&task.state, State::Busy { to, .. } if to.stream.is_none()))
    }

    /// Runs a call's handler, and answers if it ends at once. `more` says that other answers follow in this turn.
    #[inline(always)]
    pub(super) fn start(
        &mut self,
        call: &mut Admitted<'_>,
        input: &mut Input,
        to: ReplyTo,
        more: bool,
        session: &Waker,
    ) {
        let waker = self.idle.back().and_then(|task| self.tasks[*task].waker.as_ref()).unwrap_or(session);
        let mut ended = None;
        if let Some(call) = call.start(input, self.replies.pausing(&to), &mut ended, &mut Context::from_waker(waker)) {
            return self.keep(call, to);
        }
        if let Some(result) = &mut ended {
            self.replies.answer(to, result, more);
        }
        // Taken apart here, a reply needs three destructors fewer.
        if let Some(Ok(Reply { result: Ok(message), context })) = ended {
            drop(message);
            drop(context);
        }
    }

    /// Keeps a call that cannot start yet.
    #[cold]
    pub(super) fn queue(
        &mut self,
        call: &mut Admitted<'_>,
        input: &mut Input,
        how: CompressType,
        to: ReplyTo,
    ) -> Option<QueueFull> {
        let (context, message) = input.take()?;
        let (call, full) = call.queue(context, message, how);
        self.keep(call, to);
        full
    }

    /// Gives a call to the last idle task, or to a new one.
    #[inline(never)]
    fn keep(&mut self, call: Call, to: ReplyTo) {
        self.replies.say_running(&to);
        let task = self.idle.pop_back().unwrap_or_else(|| self.spawn());
        let (deadline, is_in_place) = (call.deadline(), matches!(call, Call::InPlace(..)));
        let busy = State::Busy { key: self.busy.insert(to.correlation_id, task), to };
        let Task { waker, slot, state } = &mut *self.tasks[task];
        slot.put(call);
        // An idle task runs again when its time is over, and a new one at once. Only an earlier deadline needs the timer now.
        let (State::Idle { until }, Some(waker)) = (std::mem::replace(state, busy), waker) else { return };
        if !is_in_place {
            // Nothing has the task's waker yet.
            return self.poll_for(task);
        }
        let (on, cx) = (&self.replies.streams.dispatcher, &mut Context::from_waker(waker));
        if deadline.is_expired(until) && slot.poll_deadline(deadline, on, cx).is_ready() {
            waker.wake_by_ref();
        }
    }

    fn spawn(&mut self) -> usize {
        let (task, this) = (self.tasks.insert(Box::default()), self.this.clone());
        let poll = if self.replies.server.hosts_spin { Self::poll_and_resume_host } else { Self::poll };
        let poll =
            move |cx: &mut Context<'_>| this.upgrade().map_or(Poll::Ready(()), |this| poll(&mut this.lock(), task, cx));
        if let Some((runtime, hosted)) = self.replies.server.handlers.host().zip(self.hosted.clone()) {
            runtime.spawn(hosted.run(poll));
        } else if let Err(error) = spawn_local(std::future::poll_fn(poll)) {
            log!(error, %error, "a session runs outside its dispatcher");
        }
        task
    }

    /// Notes the waker of a new task.
    #[inline(never)]
    fn begin(&mut self, task: usize, waker: &Waker) {
        let own = &mut *self.tasks[task];
        own.waker = Some(waker.clone());
        if self.replies.server.handlers.workers().is_some() {
            own.slot.result_waker =
                Some(Arc::new(Answerer { tasks: self.this.clone(), task, waker: waker.clone() }).into());
        }
    }

    /// Polls the call of a task, if it has one, and answers it if it ends.
    #[inline(always)]
    fn poll_call(&mut self, task: usize, cx: &mut Context<'_>) {
        let Task { slot, state: State::Busy { to, .. }, .. } = &mut *self.tasks[task] else { return };
        let mut ended = None;
        slot.advance(self.replies.pausing(to), &mut ended, cx);
        if ended.is_none() {
            let Poll::Ready(status) = slot.poll_expired(&self.replies.server, &self.replies.streams.dispatcher, cx)
            else {
                return;
            };
            ended = Some(Err(status));
        }
        if let (Some(result), Some(to)) = (&mut ended, self.release(task)) {
            self.replies.answer(to, result, more_tasks());
        }
    }

    /// Does the same in place of the task, which is woken only if it has to end or to set its timer.
    #[inline(never)]
    fn poll_for(&mut self, task: usize) {
        let Some(waker) = self.tasks[task].waker.clone() else { return };
        self.poll_call(task, &mut Context::from_waker(&waker));
        let Task { slot, state, .. } = &*self.tasks[task];
        match state {
            State::Busy { .. } => {}
            State::Idle { until } if slot.wakes_by(*until) => {}
            State::Idle { .. } | State::Ending => waker.wake(),
        }
    }

    fn poll(&mut self, task: usize, cx: &mut Context<'_>) -> Poll<()> {
        if self.tasks[task].waker.is_none() {
            self.begin(task, cx.waker());
        }
        self.poll_call(task, cx);
        match &mut *self.tasks[task] {
            Task { state: State::Busy { .. }, .. } => return Poll::Pending,
            Task { slot, state: State::Idle { until }, .. } => {
                ready!(slot.poll_deadline(Deadline::at(*until), &self.replies.streams.dispatcher, cx));
                self.idle.retain(|idle| *idle != task);
            }
            Task { state: State::Ending, .. } => {}
        }
        self.tasks.remove(task);
        if self.tasks.is_empty() {
            (self.tasks, self.busy, self.idle) = Default::default();
        }
        Poll::Ready(())
    }

    /// After the server's last answer, its host need not wait until the worker has looked for other tasks.
    fn poll_and_resume_host(&mut self, task: usize, cx: &mut Context<'_>) -> Poll<()> {
        let had_calls = !self.is_empty();
        let polled = self.poll(task, cx);
        if had_calls && self.is_empty() && self.replies.server.admission.running().calls == 0 {
            resume_host(&self.replies.streams.dispatcher);
        }
        polled
    }

    /// Frees the task of a call that has ended, and returns where its answer goes.
    #[inline]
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

    /// Returns where the answer goes, and whether the handler had started.
    fn cancel_task(&mut self, task: usize, why: &Status) -> Option<(ReplyTo, bool)> {
        let Task { waker, slot, .. } = &mut *self.tasks[task];
        let has_started = slot.cancel(why);
        waker.iter().for_each(Waker::wake_by_ref);
        Some((self.release(task)?, has_started))
    }

    /// Drops the handler of a call whose caller has given up.
    pub(super) fn cancel(&mut self, correlation_id: i64) {
        self.busy.find(correlation_id).copied().and_then(|task| self.cancel_task(task, &given_up()));
    }

    /// Drops all handlers, and ends all tasks. With `answers`, which is for a shutdown, the callers are told `why`.
    pub(super) fn cancel_all(&mut self, why: &Status, answers: bool) {
        for task in self.tasks.iter().map(|(task, _)| task).collect::<Vec<_>>() {
            if let Some((to, has_started)) = self.cancel_task(task, why).filter(|_| answers) {
                // The server itself ends here, and brpc's client is right to go elsewhere.
                match has_started {
                    true => self.replies.refuse_with(to, why),
                    false => self
                        .replies
                        .refuse_with(to, &Status::new(why.code(), "the server stopped before the call started")),
                }
            }
            self.tasks[task].state = State::Ending;
        }
        self.idle.clear();
    }
}

/// Lets the worker that has ended a call send its response, which saves waking the dispatcher. A worker never waits for the
/// connection: if that is in use, the call's task answers.
struct Answerer {
    tasks: Weak<Mutex<CallTasks>>,
    task: usize,
    waker: Waker,
}

impl Wake for Answerer {
    fn wake(self: Arc<Self>) {
        let Some(tasks) = self.tasks.upgrade() else { return };
        let has_result = |tasks: &CallTasks| tasks.tasks.get(self.task).is_some_and(|task| task.slot.has_result());
        let Some(mut tasks) = tasks.try_lock().filter(|tasks| has_result(tasks)) else {
            return self.waker.wake_by_ref();
        };
        let server = tasks.replies.server.clone();
        let _runtime = server.handlers.enter();
        // This drops what the application has left in the reply.
        if panics::guard(&server, || tasks.poll_for(self.task)).is_err() {
            self.waker.wake_by_ref();
        }
    }
}
