//! Lets the thread of an asyncio loop poll operations. A call that it polls reads its own answer, as in Rust.

use std::{
    collections::HashMap,
    io,
    os::fd::AsRawFd,
    sync::{Arc, Mutex},
    task::{Wake, Waker},
    time::{Duration, Instant},
};

use pyo3::{exceptions::asyncio::InvalidStateError, prelude::*, types::PyString};
use ucrpc::transport::__private::os::Bell;

use crate::{callback, lock::lock, op::Op};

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

struct Waiter {
    op: Py<Op>,
    waker: Waker,
    future: Py<PyAny>,
}

#[derive(Default)]
struct Waiters {
    /// By the addresses of their operations. A late wake-up for an address that is used again costs one poll.
    all: HashMap<usize, Waiter>,
    /// How many have begun to wait since the last step.
    begun: usize,
    alone_until: Option<Instant>,
}

/// The interned names of the methods that a reactor calls.
struct Names {
    call_soon: Py<PyString>,
    create_future: Py<PyString>,
    set_result: Py<PyString>,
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

    /// Polls a new operation. Returns true if it has ended.
    fn begin(&self, op: &Op, key: usize, waker: &Waker) -> bool {
        let alone_until = lock(&self.waiters).alone_until;
        while op.poll(waker).is_pending() {
            if alone_until.is_none_or(|until| until <= Instant::now()) || !self.ready.take_own(key) {
                return false;
            }
        }
        true
    }

    /// Polls the operations that were woken, until some have ended. Returns those.
    fn advance(&self) -> Vec<Waiter> {
        let mut waiters = lock(&self.waiters);
        let is_alone = std::mem::take(&mut waiters.begun) == 1 && waiters.all.len() == 1;
        let mut ended = Vec::new();
        for _ in 0..ROUNDS {
            let keys = self.ready.take();
            for key in &keys {
                if waiters.all.get(key).is_some_and(|waiter| waiter.op.get().poll(&waiter.waker).is_ready()) {
                    ended.extend(waiters.all.remove(key));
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
        let [call_soon, create_future, set_result, step] =
            ["call_soon", "create_future", "set_result", "step"].map(|name| PyString::intern(py, name).unbind());
        let names = Names { call_soon, create_future, set_result, step };
        Ok(Self { ready: Arc::new(Ready { bell, state: Mutex::default() }), waiters: Mutex::default(), names })
    }

    /// The loop must call `step` when this descriptor is readable.
    fn fileno(&self) -> i32 {
        self.ready.bell.as_raw_fd()
    }

    /// Polls `op`. Unless it ends at once, this returns a future that is done when it has.
    fn start<'py>(
        this: &Bound<'py, Self>,
        op: Bound<'py, Op>,
        event_loop: &Bound<'py, PyAny>,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        let (py, reactor) = (this.py(), this.get());
        let key = op.as_ptr().addr();
        let waker = Waker::from(Arc::new(Wakeup { ready: reactor.ready.clone(), key }));
        let watches = reactor.ready.watch();
        let polled = op.get();
        let has_ended = py.detach(|| reactor.begin(polled, key, &waker));
        if watches && reactor.ready.goes_on() {
            Self::schedule(this, event_loop)?;
        }
        if has_ended {
            return Ok(None);
        }
        let future = callback::call(&event_loop.getattr(&reactor.names.create_future)?, ())?;
        let mut waiters = lock(&reactor.waiters);
        waiters.begun += 1;
        waiters.alone_until = None;
        waiters.all.insert(key, Waiter { op: op.unbind(), waker, future: future.clone().unbind() });
        Ok(Some(future))
    }

    /// Stops polling `op`.
    fn forget(&self, op: &Bound<'_, Op>) {
        let waiter = lock(&self.waiters).all.remove(&op.as_ptr().addr());
        // Python code may run now, so the lock is free again.
        drop(waiter);
    }

    fn step(this: &Bound<'_, Self>, event_loop: &Bound<'_, PyAny>) -> PyResult<()> {
        let (py, reactor) = (this.py(), this.get());
        reactor.ready.watch();
        let mut outcome = Ok(());
        for waiter in py.detach(|| reactor.advance()) {
            let set_result = waiter.future.bind(py).getattr(&reactor.names.set_result);
            match set_result.and_then(|set_result| callback::call(&set_result, (py.None(),))) {
                // A future that has just been cancelled refuses its result. Anything else comes from a signal handler.
                Err(error) if !error.is_instance_of::<InvalidStateError>(py) => outcome = Err(error),
                _ => {}
            }
        }
        if reactor.ready.goes_on() {
            Self::schedule(this, event_loop)?;
        }
        outcome
    }
}
