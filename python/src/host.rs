//! A dispatcher that runs on one of Python's threads, so that a call involves no other thread.

use std::{
    cell::Cell,
    future::poll_fn,
    mem::ManuallyDrop,
    os::fd::IntoRawFd,
    pin::pin,
    task::{Context, Poll, Waker},
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use pyo3::{
    exceptions::{PyRuntimeError, PyTimeoutError},
    prelude::*,
};
use ucrpc::{
    Dispatcher, LocalDispatcher, SendLoan, WaitPolicy,
    transport::__private::{Lent, SpinBackoff},
};

use crate::{
    dispatchers,
    errors::{Entries, setup_failed, to_duration, to_metadata},
    exchange::Extras,
    inbox::{Inbox, Queue},
    memory::export::pieces,
    op::Op,
    request::Request,
    spin::wait_policy,
};

/// How long a dispatcher that has work may keep asyncio waiting.
const TIME_SLICE: Duration = Duration::from_micros(500);

/// A spinning thread offers its core after this time, because the client may need it.
const YIELD_AFTER: Duration = Duration::from_micros(5);

/// A response that leaves more slowly than this is copied, so that the next handler can run.
const LENT_BYTES_PER_SECOND: f64 = 250e6;

struct Local {
    dispatcher: LocalDispatcher,
    /// How long to spin after the last work.
    spin: Duration,
    backoff: Cell<SpinBackoff>,
}

impl Local {
    /// Runs turns until the queue has something, or the dispatcher has nothing to do.
    fn run(&self, queue: &Queue, spin: Duration) {
        let start = Instant::now();
        let mut last_work = start;
        loop {
            let has_worked = self.dispatcher.turn();
            if !queue.is_empty() {
                return;
            }
            let now = Instant::now();
            if has_worked {
                last_work = now;
            } else if now - last_work >= spin {
                return;
            } else if now - last_work >= YIELD_AFTER {
                thread::yield_now();
            }
            if now - start >= TIME_SLICE {
                return;
            }
        }
    }

    fn run_and_spin(&self, queue: &Queue) {
        let mut backoff = self.backoff.get();
        if backoff.allows() {
            self.run(queue, self.spin);
            backoff.note(!queue.is_empty());
        } else {
            self.run(queue, Duration::ZERO);
        }
        self.backoff.set(backoff);
    }
}

/// Only the thread that has made it can use it, and must call `close`. Otherwise the dispatcher is leaked, because the garbage
/// collector may run on any thread, and in a forked child.
#[pyclass(module = "ucrpc._native")]
pub(crate) struct Host {
    local: Option<ManuallyDrop<Local>>,
    thread: ThreadId,
}

thread_local!(static THREAD: ThreadId = thread::current().id());

// SAFETY: `local` and `close` let only one thread use or drop the dispatcher.
unsafe impl Send for Host {}
// SAFETY: as for `Send`.
unsafe impl Sync for Host {}

impl Host {
    fn local(&self) -> PyResult<&Local> {
        let local = self.local.as_deref().filter(|_| self.is_on_own_thread());
        local.ok_or_else(|| PyRuntimeError::new_err("the server is closed, or its loop has moved to another thread"))
    }

    fn drop_dispatcher(&mut self) {
        drop(self.local.take().map(ManuallyDrop::into_inner));
    }

    pub(crate) fn dispatcher(&self) -> PyResult<Dispatcher> {
        Ok(self.local()?.dispatcher.handle())
    }
}

#[pymethods]
impl Host {
    #[new]
    fn new(max_message: usize) -> PyResult<Self> {
        let policy = wait_policy()?;
        let spin = match policy {
            WaitPolicy::Adaptive { spin } => spin,
            WaitPolicy::Busy => TIME_SLICE,
            _ => Duration::ZERO,
        };
        let config = dispatchers::own_config(max_message)?;
        let dispatcher = LocalDispatcher::new(config).map_err(setup_failed)?.stay_in_parent();
        dispatcher.handle().set_wait_policy(policy);
        let local = Local { dispatcher, spin, backoff: Cell::default() };
        Ok(Self { local: Some(ManuallyDrop::new(local)), thread: thread::current().id() })
    }

    /// True on the thread that has made it.
    #[getter]
    fn is_on_own_thread(&self) -> bool {
        THREAD.with(|thread| *thread == self.thread)
    }

    /// Runs the dispatcher until there is a request. Returns `None` when the inbox is closed.
    fn take(&self, py: Python<'_>, inbox: &Inbox) -> PyResult<Option<Request>> {
        py.detach(|| {
            let local = self.local()?;
            local.run_and_spin(&inbox.0);
            match inbox.0.poll_next(&Context::from_waker(Waker::noop())) {
                Poll::Ready(request) => Ok(request),
                Poll::Pending => Ok(local.dispatcher.block_on(poll_fn(|cx| inbox.0.poll_next(cx)))),
            }
        })
    }

    /// Runs the dispatcher until an operation has ended, and returns its result. Requests wait meanwhile.
    fn wait(&self, py: Python<'_>, op: &Op, timeout: f64) -> PyResult<Py<PyAny>> {
        let until = Instant::now() + to_duration(timeout)?;
        let has_ended = py.detach(|| {
            let dispatcher = &self.local()?.dispatcher;
            let mut timer = pin!(dispatcher.handle().sleep_until(until));
            PyResult::Ok(dispatcher.block_on(poll_fn(|cx| match op.poll(cx.waker()) {
                Poll::Ready(()) => Poll::Ready(true),
                Poll::Pending => timer.as_mut().poll(cx).map(|()| false),
            })))
        })?;

        if !has_ended {
            if !op.cancel(py) {
                py.detach(|| self.local().map(|local| local.dispatcher.block_on(poll_fn(|cx| op.poll(cx.waker())))))?;
            }
            return Err(PyTimeoutError::new_err(()));
        }
        op.result(py)
    }

    /// Lets the dispatcher read what has arrived, without waiting for more. Requests stay in their inbox.
    fn catch_up(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| {
            let dispatcher = &self.local()?.dispatcher;
            let until = Instant::now() + TIME_SLICE;
            while dispatcher.turn() && Instant::now() < until {}
            Ok(())
        })
    }

    /// Sends a response straight from the handler's arrays, within `Request::max_loan`. They are copied only if the transport
    /// does not take them now, so they are the program's again when this returns.
    fn reply(
        &self,
        py: Python<'_>,
        request: &Request,
        message: &[u8],
        metadata: Entries,
        arrays: Vec<Bound<'_, PyAny>>,
    ) -> PyResult<()> {
        let loan = SendLoan::new(pieces(&arrays)?);
        let extras = Extras { metadata: to_metadata(&metadata)?, attachment: (&loan).into() };
        let until = Instant::now() + Duration::from_secs_f64(extras.attachment.len() as f64 / LENT_BYTES_PER_SECOND);
        request.reply_with(message, extras);

        py.detach(move || {
            let dispatcher = &self.local()?.dispatcher;
            while dispatcher.turn() && Lent::is_unsent(&loan) && Instant::now() < until {}
            drop(loan);
            Ok(())
        })
    }

    /// A new descriptor, which the caller must close. It is readable when `turn` has work.
    fn descriptor(&self) -> PyResult<i32> {
        Ok(self.local()?.dispatcher.descriptor().map_err(setup_failed)?.into_raw_fd())
    }

    /// Runs the dispatcher without blocking. Returns the new requests, and the ids of those that were cancelled.
    fn turn(&self, py: Python<'_>, inbox: &Inbox, may_spin: bool) -> PyResult<(Vec<Request>, Vec<u64>)> {
        py.detach(|| {
            let local = self.local()?;
            if may_spin {
                local.run_and_spin(&inbox.0)
            } else {
                local.run(&inbox.0, Duration::ZERO)
            }
            Ok(inbox.0.take_all())
        })
    }

    /// Arms the descriptor, and returns the seconds after which `turn` is due anyway.
    fn timeout(&self) -> PyResult<f64> {
        Ok(self.local()?.dispatcher.timeout().as_secs_f64())
    }

    fn close(&mut self, py: Python<'_>) {
        if self.local().is_ok() {
            py.detach(|| self.drop_dispatcher());
        }
    }
}
