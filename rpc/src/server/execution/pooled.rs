//! A call whose handler is a task of a pool.
//!
//! The call stays in its [slot](crate::server::slot::CallSlot), so its deadline, its cancellation and an interrupt take effect while the handler blocks.
//! Workers give a handler back when its method has become quick, so that a long stream does not stay with them for ever.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::task::JoinHandle;
use ucrpc_transport::__private::Mutex;

use super::handlers::{Pool, Site};
use super::panics;
use super::workers::{Due, Spawned, Stage};
use crate::call::interrupt::Interruption;
use crate::call::{CallContext, Deadline, Reply};
use crate::server::admission::limits::Taken;
use crate::server::admission::unread::{Finished, Pause, Unread};
use crate::server::ending::{self, CallResult, Ending};
use crate::server::interceptors::Observed;
use crate::server::metrics::stats::count;
use crate::server::running::Running;
use crate::server::shared::ServerInner;
use crate::shard::LocalArc;
use crate::{Code, Status};

/// What the slot and the pool must agree on.
pub(in crate::server) struct Progress {
    /// The end of a call belongs to whichever side takes it first: the worker that has the result, or the slot.
    pub(in crate::server) ending: Option<Ending>,
    /// No handler starts after the slot has taken the end. So if this is false then, the caller may go elsewhere.
    pub(in crate::server) has_started: bool,
}

/// The state behind the lock that the slot and the job share.
struct Shared {
    progress: Progress,
    /// A call that a worker has looked at and could not start. Only a worker can drop its job now, and all of them may block. So the
    /// call waits here, where the slot can free its permits and its memory.
    unstarted: Option<Box<Running>>,
}

/// The slot's side. Dropping it cancels the task, without waiting for a poll that is under way.
pub(in crate::server) struct Pooled {
    pub(in crate::server) server: LocalArc<ServerInner>,
    pub(in crate::server) deadline: Deadline,
    task: Task,
    shared: Arc<Mutex<Shared>>,
    interruption: Option<Interruption>,
    /// Under `handlers_on` alone, a call frees its place when it ends, even if its handler still blocks.
    taken: Option<Taken>,
}

/// How a call leaves the pool.
#[expect(clippy::large_enum_variant, reason = "it is moved once, into the slot of its call")]
pub(in crate::server) enum Leaves {
    /// The interceptors have seen the result.
    Ended(CallResult),
    /// The handler was woken, and must be polled in place.
    Running(Running, Ending),
}

enum Task {
    OfWorkers(Spawned<Outcome>),
    OfRuntime(JoinHandle<Outcome>),
}

impl Pooled {
    /// Hands a handler to the pool. Workers do not poll it while results pile up because its client has too much `unread`.
    pub(in crate::server) fn spawn(
        mut running: Running,
        progress: Progress,
        unread: Option<&Arc<Unread>>,
        since: Instant,
    ) -> Self {
        let server = running.server.clone();
        let called = running.called;
        let deadline = running.inherited.deadline;
        count(&server.counters.pooled);
        let in_place = running.site;
        running.move_to_pool(since);
        let taken = running.taken.take_if(|_| !server.handlers.is_concurrent());
        let stage = if progress.has_started { Stage::Resumed } else { Stage::New };
        let observed = progress.ending.as_ref().and_then(|ending| ending.observed.as_ref());
        let interruption = observed.and_then(|observed| observed.interrupts().watch(called.is_stream()));
        let shared = Arc::new(Mutex::new(Shared { progress, unstarted: None }));
        let mut job = Job { running: Some(running), on_workers: None };
        let task = match server.handlers.pool() {
            Some(Pool::Workers(workers)) => {
                let unread = unread.cloned();
                job.on_workers = Some(OnWorkers {
                    shared: shared.clone(),
                    unread,
                    pause: Pause::default(),
                    was_polled: false,
                    in_place,
                });
                let due = deadline.instant().map(|deadline| Due::new(deadline, since));
                Task::OfWorkers(workers.spawn(Some(called), stage, due, job))
            }
            Some(Pool::Runtime(runtime)) => Task::OfRuntime(runtime.spawn(job)),
            None => unreachable!("only a server with a pool moves calls"),
        };
        Self { server, deadline, task, shared, interruption, taken }
    }

    /// Returns true if a worker is done with the call.
    pub(in crate::server) fn is_finished(&self) -> bool {
        matches!(&self.task, Task::OfWorkers(task) if task.is_finished())
    }

    /// Ready with the call's result if it is interrupted before a worker has ended it. The caller then drops the call.
    pub(in crate::server) fn poll_interrupted(&mut self, cx: &mut Context<'_>) -> Poll<CallResult> {
        let Some(interruption) = &mut self.interruption else { return Poll::Pending };
        let status = ready!(interruption.poll(cx));
        let Progress { ending: Some(ending), has_started } = self.take() else { return Poll::Pending };

        let context = ending.observed.as_ref().map(Observed::new_context).unwrap_or_default();
        let mut result = Ok(Reply { result: Err(status), context });
        ending.finish(&self.server, &mut result, has_started);
        Poll::Ready(result)
    }

    pub(in crate::server) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Leaves> {
        match self.poll_task(cx) {
            Poll::Pending => self.poll_interrupted(cx).map(Leaves::Ended),
            leaves => leaves,
        }
    }

    fn poll_task(&mut self, cx: &mut Context<'_>) -> Poll<Leaves> {
        let mut result = match &mut self.task {
            Task::OfWorkers(task) => match ready!(Pin::new(task).poll(cx)) {
                Outcome::Ended(ended) => ended.into_result(),
                Outcome::Quick(running) => {
                    let ending = self.take().ending.expect("only the end of a call takes it");
                    return Poll::Ready(Leaves::Running(running, ending));
                }
            },
            Task::OfRuntime(task) => match ready!(Pin::new(task).poll(cx)) {
                Ok(Outcome::Ended(ended)) => match ended.into_result() {
                    Err(late) if late.code() == Code::ERPCTIMEDOUT => reply_with(late),
                    result => result,
                },
                Ok(Outcome::Quick(_)) => unreachable!("only workers give handlers back"),
                Err(_) => reply_with(Status::new(Code::ELOGOFF, "the server's tokio runtime was shut down")),
            },
        };
        self.free_place();
        if let Some(ending) = self.take().ending {
            ending.finish(&self.server, &mut result, true);
        }
        Poll::Ready(Leaves::Ended(result))
    }

    /// Takes the end of the call, unless a worker has. A call that has not started by now never does.
    pub(in crate::server) fn take(&self) -> Progress {
        let mut shared = self.shared.lock();
        let progress = Progress { ending: shared.progress.ending.take(), has_started: shared.progress.has_started };
        let unstarted = shared.unstarted.take();

        // The application's destructors do not run under the lock.
        drop(shared);
        drop(unstarted);
        progress
    }

    fn free_place(&mut self) {
        if let Some(taken) = self.taken.take() {
            self.server.admission.leave(&taken);
        }
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        if let Task::OfRuntime(task) = &self.task {
            task.abort();
        }
        self.free_place();
    }
}

/// Under `handlers_on`, interceptors see a failure of the pool as a reply.
fn reply_with(status: Status) -> CallResult {
    Ok(Reply { result: Err(status), context: CallContext::default() })
}

/// The pool's side. A shutdown waits for all references to the server, and so for a cancelled job, which is dropped a little later.
struct Job {
    /// `None` after it was given back, and while it is [`Shared::unstarted`].
    running: Option<Running>,
    /// `None` under `handlers_on`, whose interceptors run on the dispatcher.
    on_workers: Option<OnWorkers>,
}

struct OnWorkers {
    shared: Arc<Mutex<Shared>>,
    unread: Option<Arc<Unread>>,
    pause: Pause,
    /// The first poll is on the pool in any case, because it may parse a large message.
    was_polled: bool,
    in_place: Site,
}

impl Job {
    fn give_back(&mut self) -> Option<Running> {
        let in_place = self.on_workers.as_ref().filter(|own| own.was_polled)?.in_place;
        let mut running = self.running.take_if(|running| !running.server.handlers.is_pooled(running.called))?;
        running.site = in_place;
        // A quick method adds nothing to the backlog.
        running.booking = None;
        Some(running)
    }

    /// Hands a call that has not started to its slot, or drops it if it has ended.
    fn set_aside(&mut self) {
        let Some(own @ OnWorkers { was_polled: false, .. }) = &self.on_workers else { return };
        let mut shared = own.shared.lock();
        if shared.progress.has_started {
            return;
        }

        if shared.progress.ending.is_some() {
            shared.unstarted = self.running.take().map(Box::new);
        } else {
            drop(shared);
            self.running = None;
        }
    }

    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let Self { running: Some(running), on_workers } = self else { return Poll::Pending };
        let server = running.server.clone();
        let mut ended = None;
        let mut has_started = true;
        let runtime = server.handlers.enter();
        if let Some(OnWorkers { shared, unread, pause, was_polled, .. }) = on_workers {
            // A busy dispatcher may be late with its timer. It then answers the call, and cancels this job.
            if running.inherited.deadline.is_expired(Instant::now()) {
                return Poll::Pending;
            }
            if let Some(unread) = unread {
                ready!(pause.poll_on_worker(unread, running.called.index as usize, cx));
            }
            if !*was_polled {
                let is_in_time = !running.is_too_late();
                let Progress { ending: Some(_), has_started: agreed } = &mut shared.lock().progress else {
                    return Poll::Pending;
                };
                *agreed |= is_in_time;
                has_started = *agreed;
                *was_polled = true;
            }
        }
        match has_started {
            true => running.poll(&mut ended, cx),
            false => ended = Some(Err(running.shed())),
        }
        let Some(result) = &mut ended else { return Poll::Pending };
        if let Some(ending) = on_workers.as_ref().and_then(|own| own.shared.lock().progress.ending.take()) {
            ending.finish(&server, result, has_started);
            ending::compress(&server, running.called, Site::Pool, result);
        }
        let unread = on_workers.as_mut().and_then(|own| own.unread.take());
        let finished = unread.map(|unread| unread.add_finished(size(result)));
        drop(runtime);
        Poll::Ready(Outcome::Ended(Ended { result: ended, server, _finished: finished }))
    }
}

impl Future for Job {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        if let Self { running: running @ None, on_workers: Some(own) } = &mut *self {
            *running = own.shared.lock().unstarted.take().map(|call| *call);
        }
        if let Some(running) = self.give_back() {
            return Poll::Ready(Outcome::Quick(running));
        }

        let outcome = self.advance(cx);
        if outcome.is_pending() {
            self.set_aside();
        }
        outcome
    }
}

fn size(result: &CallResult) -> usize {
    match result {
        Ok(Reply { result: Ok(message), context }) => message.len() + context.response.attachment.len(),
        Ok(Reply { result: Err(status), .. }) | Err(status) => status.message().len() + status.metadata().bytes(),
    }
}

enum Outcome {
    Ended(Ended),
    Quick(Running),
}

/// The result of a job. If the call was cancelled meanwhile, any thread may drop it, and must survive what the application has left
/// in it.
struct Ended {
    result: Option<CallResult>,
    server: LocalArc<ServerInner>,
    _finished: Option<Finished>,
}

impl Ended {
    fn into_result(mut self) -> CallResult {
        self.result.take().expect("a job ends with a result")
    }
}

impl Drop for Ended {
    fn drop(&mut self) {
        if let Some(result) = self.result.take() {
            let _runtime = self.server.handlers.enter();
            let _ = panics::guard(&self.server, || drop(result));
        }
    }
}
