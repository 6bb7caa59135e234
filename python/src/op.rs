//! An operation that may have to wait, and how a thread blocks on it. `reactor.rs` lets asyncio wait instead.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
    thread::{self, Thread},
    time::{Duration, Instant},
};

use pyo3::{
    IntoPyObjectExt,
    exceptions::{PyRuntimeError, PyTimeoutError},
    prelude::*,
};
use ucrpc::{
    Status,
    transport::__private::{SpinBackoff, os},
};

use crate::{
    errors::{to_duration, to_exception},
    lock::lock,
    spin::SPIN,
};

/// How often the main thread looks for signals while it is blocked.
const SIGNAL_CHECKS: Duration = Duration::from_millis(50);

/// Makes Python's form of a result, on a thread that has the GIL.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

enum State {
    Running(Pin<Box<dyn Future<Output = Outcome> + Send>>),
    Ended(Outcome),
    Gone,
}

/// Asks an operation to end, which must first take back memory that it has lent.
#[derive(Clone, Default)]
pub(crate) struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Fails once the operation has been cancelled. The operation is polled then, so this needs no waker.
    pub(crate) fn check(&self) -> Result<(), Status> {
        if self.0.load(Ordering::Relaxed) { Err(Status::cancelled("the caller has given up")) } else { Ok(()) }
    }

    /// Runs `future` until it ends or the operation is cancelled, and drops it before it returns.
    pub(crate) async fn guard<T>(&self, future: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let mut future = pin!(future);
        poll_fn(|cx| {
            self.check()?;
            future.as_mut().poll(cx)
        })
        .await
    }
}

/// A future of ucrpc. It starts when it is first polled.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Op {
    state: Mutex<State>,
    /// `None` if dropping the future is enough to cancel it.
    cancellation: Option<Cancellation>,
    /// Polling it copies no large data, so a thread may keep the GIL meanwhile.
    pub(crate) is_light: bool,
}

impl Op {
    pub(crate) fn new<T>(future: impl Future<Output = Result<T, Status>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let work = async {
            let result = future.await;
            Box::new(move |py: Python<'_>| result.map_err(|status| to_exception(py, &status))?.into_py_any(py))
                as Outcome
        };
        Self { state: Mutex::new(State::Running(Box::pin(work))), cancellation: None, is_light: false }
    }

    pub(crate) fn light(self, is_light: bool) -> Self {
        Self { is_light, ..self }
    }

    pub(crate) fn cancelled_by(self, cancellation: Cancellation) -> Self {
        Self { cancellation: Some(cancellation), ..self }
    }

    /// Calls `afterwards` before Python gets the result or the exception. Its own exception is dropped.
    pub(crate) fn followed_by(self, afterwards: Option<Py<PyAny>>) -> Self {
        let Some(afterwards) = afterwards else { return self };
        let mut state = lock(&self.state);
        if let State::Running(work) = std::mem::replace(&mut *state, State::Gone) {
            *state = State::Running(Box::pin(async {
                let outcome = work.await;
                Box::new(move |py: Python<'_>| {
                    _ = crate::callback::call(afterwards.bind(py), ());
                    outcome(py)
                }) as Outcome
            }));
        }
        drop(state);
        self
    }

    pub(crate) fn poll(&self, waker: &Waker) -> Poll<()> {
        let mut state = lock(&self.state);
        if let State::Running(work) = &mut *state {
            *state = State::Ended(ready!(work.as_mut().poll(&mut Context::from_waker(waker))));
        }
        Poll::Ready(())
    }

    pub(crate) fn has_ended(&self) -> bool {
        !matches!(*lock(&self.state), State::Running(_))
    }

    /// Cancels the operation unless it has ended, and makes a `TimeoutError` its result. It must be polled until it ends.
    pub(crate) fn time_out(&self) {
        let timeout: Outcome = Box::new(|_| Err(PyTimeoutError::new_err(())));
        let mut state = lock(&self.state);
        *state = match (std::mem::replace(&mut *state, State::Gone), &self.cancellation) {
            (State::Running(work), Some(cancellation)) => {
                cancellation.0.store(true, Ordering::Relaxed);
                State::Running(Box::pin(async {
                    drop(work.await);
                    timeout
                }))
            }
            (State::Running(_), None) => State::Ended(timeout),
            (ended, _) => ended,
        };
    }

    /// Polls for as long as the operation only yields. Beside a computing thread, releasing the GIL would cost 5 ms.
    fn try_with_gil(&self) -> bool {
        let mut backoff = KEEPS_GIL.get();
        let tries = backoff.allows();
        let has_ended = tries && PARKER.with(|parker| parker.spin(self));
        if tries {
            backoff.note(has_ended);
        }
        KEEPS_GIL.set(backoff);
        has_ended
    }

    fn block(&self, py: Python<'_>, until: Option<Instant>) -> PyResult<()> {
        while !py.detach(|| PARKER.with(|parker| parker.park(self, until))) {
            py.check_signals()?;
            if until.is_some_and(|until| until <= Instant::now()) {
                return Err(PyTimeoutError::new_err(()));
            }
        }
        Ok(())
    }
}

#[pymethods]
impl Op {
    /// Blocks, and returns the result. An exception of a signal handler cancels the operation, and so does the timeout.
    #[pyo3(signature = (timeout = None))]
    fn wait(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Py<PyAny>> {
        let until = timeout.map(to_duration).transpose()?.map(|timeout| Instant::now() + timeout);
        if !(self.is_light && self.try_with_gil())
            && let Err(interruption) = self.block(py, until)
        {
            if !self.cancel(py) {
                self.block(py, None)?;
            }
            return Err(interruption);
        }
        self.result(py)
    }

    /// The result of an operation that has ended.
    pub(crate) fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let state = std::mem::replace(&mut *lock(&self.state), State::Gone);
        match state {
            State::Ended(outcome) => outcome(py),
            State::Running(_) | State::Gone => Err(PyRuntimeError::new_err("the operation has no result")),
        }
    }

    /// Ends the operation. Returns false if a transfer of its memory cannot be stopped: wait for it once more then.
    pub(crate) fn cancel(&self, py: Python<'_>) -> bool {
        py.detach(|| {
            if let Some(cancellation) = &self.cancellation {
                cancellation.0.store(true, Ordering::Relaxed);
                if self.poll(Waker::noop()).is_pending() {
                    return false;
                }
            }
            *lock(&self.state) = State::Gone;
            true
        })
    }
}

thread_local! {
    static PARKER: Parker = Parker::new();
    static KEEPS_GIL: Cell<SpinBackoff> = Cell::default();
}

struct Wakeup {
    thread: Thread,
    is_due: AtomicBool,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_due.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

struct Parker {
    wakeup: Arc<Wakeup>,
    waker: Waker,
}

impl Parker {
    fn new() -> Self {
        let wakeup = Arc::new(Wakeup { thread: thread::current(), is_due: AtomicBool::new(false) });
        Self { waker: wakeup.clone().into(), wakeup }
    }

    fn was_woken(&self) -> bool {
        self.wakeup.is_due.swap(false, Ordering::Acquire)
    }

    /// Returns true if the operation has ended before it had to sleep.
    fn spin(&self, op: &Op) -> bool {
        let mut first_yield = None;
        while op.poll(&self.waker).is_pending() {
            if !self.was_woken() || first_yield.get_or_insert_with(Instant::now).elapsed() > SPIN {
                return false;
            }
        }
        true
    }

    /// Returns true if the operation has ended, and false at `until` or when it is time to look for signals.
    fn park(&self, op: &Op, until: Option<Instant>) -> bool {
        if self.spin(op) {
            return true;
        }
        // Python runs signal handlers only on the main thread.
        let check = os::is_main_thread().then(|| Instant::now() + SIGNAL_CHECKS);
        let until = until.into_iter().chain(check).min();
        while op.poll(&self.waker).is_pending() {
            match until.map(|until| until.saturating_duration_since(Instant::now())) {
                Some(Duration::ZERO) => return false,
                _ if self.was_woken() => {}
                Some(left) => thread::park_timeout(left),
                None => thread::park(),
            }
        }
        true
    }
}
