//! Lets the thread of an asyncio loop poll operations. A call that it polls reads its own answer, as in Rust.
//!
//! A task awaits a [`Wait`], which asyncio treats as a future. All tasks that one step has woken resume in one callback of the loop,
//! because a future and a callback for each would cost more than a short message does.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    io,
    os::fd::AsRawFd,
    sync::{Arc, Mutex},
    task::{Poll, Wake, Waker},
    time::{Duration, Instant},
};

use pyo3::{PyTraverseError, PyVisit, prelude::*, types::PyString};
use ucrpc::transport::__private::os::Bell;

use crate::{callback, lock::lock, op::Op, stream::Receiver};

/// For so long, a task that is the only caller of its loop gets its answers without yielding. A turn of asyncio costs several
/// times as much as a call.
const TIME_SLICE: Duration = Duration::from_micros(250);

/// How often one step of the loop polls operations that only yield.
const ROUNDS: usize = 64;

/// The operations that were woken, and a bell that tells the loop.
struct Ready {
    bell: Bell,
    state: Mutex<ReadyState>,
}

#[derive(Default)]
struct ReadyState {
    keys: Vec<usize>,
    /// The loop will look at the keys, so no wake-up needs to ring the bell.
    is_watched: bool,
    is_signalled: bool,
}

impl Ready {
    /// Keeps wake-ups from using the bell. Returns false if somebody else has done so, and will look at the keys.
    fn watch(&self) -> bool {
        !std::mem::replace(&mut lock(&self.state).is_watched, true)
    }

    /// Ends the watch unless there are keys. Returns true if there are.
    fn goes_on(&self) -> bool {
        let mut state = lock(&self.state);
        state.is_watched = !state.keys.is_empty();
        state.is_watched
    }

    fn take(&self) -> Vec<usize> {
        let mut state = lock(&self.state);
        if std::mem::take(&mut state.is_signalled) {
            // It was written under this lock, so the read succeeds.
            self.bell.clear();
        }
        std::mem::take(&mut state.keys)
    }

    /// Takes the wake-ups of one operation. Returns true if there was one.
    fn take_own(&self, key: usize) -> bool {
        let keys = &mut lock(&self.state).keys;
        let before = keys.len();
        keys.retain(|other| *other != key);
        keys.len() < before
    }
}

struct Wakeup {
    ready: Arc<Ready>,
    key: usize,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = lock(&self.ready.state);
        state.keys.push(self.key);
        if !std::mem::replace(&mut state.is_watched, true) {
            state.is_signalled = true;
            // This fails only if the counter overflows.
            _ = self.ready.bell.ring();
        }
    }
}

/// What a task can wait for.
enum Source {
    /// The end of an operation.
    Op(Py<Op>),
    /// The next message, error or end of a stream.
    Stream(Py<Receiver>),
}

impl Source {
    fn poll(&self, waker: &Waker) -> Poll<()> {
        match self {
            Self::Op(op) => op.get().poll(waker),
            Self::Stream(messages) => messages.get().poll(waker),
        }
    }

    /// Returns true if an earlier poll has found what the task waits for.
    fn is_ready(&self, py: Python<'_>) -> PyResult<bool> {
        match self {
            Self::Op(op) => Ok(op.get().has_ended()),
            Self::Stream(messages) => messages.get().is_ready(py),
        }
    }
}

/// A suspended task.
struct Waiter {
    wait: Py<Wait>,
    /// Resumes the task. It must run in the task's `context`.
    callback: Py<PyAny>,
    context: Py<PyAny>,
}

#[derive(Default)]
struct Waiters {
    /// By the addresses of their sources. A late wake-up for an address that is used again costs one poll.
    all: HashMap<usize, Waiter>,
    /// How many have begun to wait since the last step.
    begun: usize,
    alone_until: Option<Instant>,
}

/// The interned names of the methods that a reactor calls.
struct Names {
    call_soon: Py<PyString>,
    run: Py<PyString>,
    step: Py<PyString>,
}

/// Polls the operations of one asyncio loop. Only the loop's thread uses it.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Reactor {
    ready: Arc<Ready>,
    waiters: Mutex<Waiters>,
    names: Names,
}

impl Reactor {
    fn schedule(this: &Bound<'_, Self>, event_loop: &Bound<'_, PyAny>) -> PyResult<()> {
        let names = &this.get().names;
        callback::call(&event_loop.getattr(&names.call_soon)?, (this.getattr(&names.step)?, event_loop)).map(drop)
    }

    /// Has the loop resume these tasks in its next iteration.
    fn resume(&self, event_loop: &Bound<'_, PyAny>, waiters: VecDeque<Waiter>) -> PyResult<()> {
        if waiters.is_empty() {
            return Ok(());
        }
        let woken = Bound::new(event_loop.py(), Woken(Mutex::new(waiters)))?;
        let call_soon = event_loop.getattr(&self.names.call_soon)?;
        let schedule = || callback::call(&call_soon, (&woken,)).map(drop);
        // An exception of a signal handler must not leave the tasks suspended for ever. A second callback would find none.
        schedule().inspect_err(|_| _ = schedule())
    }

    /// Polls before a task suspends. Returns true if it need not.
    fn begin(&self, py: Python<'_>, wait: &Wait) -> bool {
        let alone_until = lock(&self.waiters).alone_until;
        // Looking for a message takes less time than releasing the GIL.
        if alone_until.is_none() && matches!(wait.source, Source::Stream(_)) {
            return wait.poll().is_ready();
        }
        py.detach(|| {
            while wait.poll().is_pending() {
                if alone_until.is_none_or(|until| until <= Instant::now()) || !self.ready.take_own(wait.key) {
                    return false;
                }
            }
            true
        })
    }

    /// Polls the operations that were woken, until some have ended. Returns the tasks that wait for those.
    fn advance(&self) -> VecDeque<Waiter> {
        let mut waiters = lock(&self.waiters);
        let is_alone = std::mem::take(&mut waiters.begun) == 1 && waiters.all.len() == 1;
        let mut ended = VecDeque::new();
        for _ in 0..ROUNDS {
            let keys = self.ready.take();
            for key in &keys {
                if let Entry::Occupied(waiter) = waiters.all.entry(*key)
                    && waiter.get().wait.get().poll().is_ready()
                {
                    ended.push_back(waiter.remove());
                }
            }
            if keys.is_empty() || !ended.is_empty() {
                break;
            }
        }
        if is_alone && !ended.is_empty() {
            waiters.alone_until = Some(Instant::now() + TIME_SLICE);
        }
        ended
    }
}

#[pymethods]
impl Reactor {
    #[new]
    fn new(py: Python<'_>) -> io::Result<Self> {
        let bell = Bell::new()?;
        let [call_soon, run, step] = ["call_soon", "run", "step"].map(|name| PyString::intern(py, name).unbind());
        let names = Names { call_soon, run, step };
        Ok(Self { ready: Arc::new(Ready { bell, state: Mutex::default() }), waiters: Mutex::default(), names })
    }

    /// The loop must call `step` when this descriptor is readable.
    fn fileno(&self) -> i32 {
        self.ready.bell.as_raw_fd()
    }

    /// The awaitable for an `Op` or a `Receiver`. Only one task at a time may wait for either.
    fn wait_for(this: Py<Self>, source: Bound<'_, PyAny>, event_loop: Py<PyAny>) -> PyResult<Wait> {
        let key = source.as_ptr().addr();
        let source = match source.cast_into::<Op>() {
            Ok(op) => Source::Op(op.unbind()),
            Err(other) => Source::Stream(other.into_inner().cast_into()?.unbind()),
        };
        let waker = Waker::from(Arc::new(Wakeup { ready: this.get().ready.clone(), key }));
        Ok(Wait { reactor: this, event_loop, source, key, waker })
    }

    fn step(this: &Bound<'_, Self>, event_loop: &Bound<'_, PyAny>) -> PyResult<()> {
        let reactor = this.get();
        reactor.ready.watch();
        let outcome = reactor.resume(event_loop, this.py().detach(|| reactor.advance()));
        if reactor.ready.goes_on() {
            Self::schedule(this, event_loop)?;
        }
        outcome
    }
}

/// The callback of the loop that resumes tasks.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Woken(Mutex<VecDeque<Waiter>>);

#[pymethods]
impl Woken {
    fn __call__(&self, py: Python<'_>) -> PyResult<()> {
        let mut waiters = std::mem::take(&mut *lock(&self.0));
        while let Some(Waiter { wait, callback, context }) = waiters.pop_front() {
            let reactor = wait.get().reactor.get();
            let run = context.bind(py).getattr(&reactor.names.run);
            // A task passes on only `KeyboardInterrupt` and `SystemExit`, after which the loop may run again.
            if let Err(error) = run.and_then(|run| callback::call(&run, (callback, &wait))) {
                reactor.resume(wait.get().event_loop.bind(py), waiters)?;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Awaiting this polls its source until that is ready, and gives `None`. It can be awaited again, so a stream needs only one.
///
/// It has the members that a task of asyncio uses of a future.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Wait {
    reactor: Py<Reactor>,
    event_loop: Py<PyAny>,
    source: Source,
    key: usize,
    waker: Waker,
}

impl Wait {
    fn poll(&self) -> Poll<()> {
        self.source.poll(&self.waker)
    }
}

#[pymethods]
impl Wait {
    fn __await__(this: Bound<'_, Self>) -> Bound<'_, Self> {
        this
    }

    fn __next__(this: Bound<'_, Self>) -> PyResult<Option<Bound<'_, Self>>> {
        let (py, wait) = (this.py(), this.get());
        if wait.source.is_ready(py)? {
            return Ok(None);
        }

        let reactor = wait.reactor.get();
        let watches = reactor.ready.watch();
        let is_ready = reactor.begin(py, wait);
        if watches && reactor.ready.goes_on() {
            Reactor::schedule(wait.reactor.bind(py), wait.event_loop.bind(py))?;
        }
        Ok((!is_ready).then_some(this))
    }

    /// Always true, because a task sees this object only when it has been yielded.
    #[getter(_asyncio_future_blocking)]
    fn is_blocking(&self) -> bool {
        true
    }

    #[setter(_asyncio_future_blocking)]
    fn set_blocking(&self, _is_blocking: bool) {}

    fn get_loop(&self) -> &Py<PyAny> {
        &self.event_loop
    }

    #[pyo3(signature = (callback, *, context))]
    fn add_done_callback(this: &Bound<'_, Self>, callback: Py<PyAny>, context: Py<PyAny>) {
        let wait = this.get();
        let mut waiters = lock(&wait.reactor.get().waiters);
        waiters.begun += 1;
        waiters.alone_until = None;
        let former = waiters.all.insert(wait.key, Waiter { wait: this.clone().unbind(), callback, context });
        // Dropping it may run Python code, which must find the lock free.
        drop(waiters);
        drop(former);
    }

    /// Resumes the waiting task. The answer is always false, so a task that is being cancelled raises `CancelledError` itself.
    #[pyo3(signature = (msg = None))]
    fn cancel(&self, py: Python<'_>, msg: Option<&Bound<'_, PyAny>>) -> PyResult<bool> {
        _ = msg;
        let reactor = self.reactor.get();
        let waiter = lock(&reactor.waiters).all.remove(&self.key);
        reactor.resume(self.event_loop.bind(py), waiter.into_iter().collect())?;
        Ok(false)
    }

    fn result(&self) {}

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.event_loop)
    }
}
