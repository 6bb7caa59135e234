//! Lets one of Python's threads wait for the operations of all futures, without an event loop.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex,
        mpsc::{self, Receiver, Sender},
    },
    task::{Wake, Waker},
    time::{Duration, Instant},
};

use pyo3::prelude::*;

use crate::{errors::to_duration, lock::lock, op::Op};

/// An operation, and its own waker. The operation keeps this alive until it has ended.
struct Awaited {
    woken: Sender<Arc<Self>>,
    deadline: Option<Instant>,
    /// The operation, and what `take` gives when that has ended. `None` from then on.
    rest: Mutex<Option<(Py<Op>, Py<PyAny>)>>,
}

impl Wake for Awaited {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The receiver is gone only when the interpreter has ended.
        _ = self.woken.send(self.clone());
    }
}

impl Awaited {
    /// Returns true if the operation has ended, and nobody has taken it yet.
    fn poll(self: &Arc<Self>) -> bool {
        lock(&self.rest).as_ref().is_some_and(|(op, _)| op.get().poll(&Waker::from(self.clone())).is_ready())
    }

    /// Its key in [`Taker::timed`].
    fn timer_key(self: &Arc<Self>) -> Option<(Instant, usize)> {
        Some((self.deadline?, Arc::as_ptr(self).addr()))
    }
}

/// The state of the thread that calls `take`.
struct Taker {
    woken: Receiver<Arc<Awaited>>,
    /// The pending operations that have a deadline, by that and their address.
    timed: BTreeMap<(Instant, usize), Arc<Awaited>>,
    ended: VecDeque<(Py<Op>, Py<PyAny>)>,
}

impl Taker {
    /// Blocks until an operation has ended. It also polls all that have been woken by then, so that they share one turn with the GIL.
    fn advance(&mut self) {
        while self.ended.is_empty() {
            let left = self.timed.keys().next().map(|(deadline, _)| deadline.saturating_duration_since(Instant::now()));
            let woken = match left {
                Some(Duration::ZERO) => {
                    self.time_out_first();
                    continue;
                }
                Some(left) => self.woken.recv_timeout(left).ok(),
                None => self.woken.recv().ok(),
            };
            woken.into_iter().for_each(|woken| self.poll(&woken));
        }
        self.woken.try_iter().collect::<Vec<_>>().iter().for_each(|woken| self.poll(woken));
    }

    fn time_out_first(&mut self) {
        let Some((key, late)) = self.timed.pop_first() else { return };
        lock(&late.rest).iter().for_each(|(op, _)| op.get().time_out());
        self.poll(&late);
        self.timed.remove(&key);
    }

    fn poll(&mut self, awaited: &Arc<Awaited>) {
        if awaited.poll() {
            self.ended.extend(lock(&awaited.rest).take());
        }
        match awaited.timer_key() {
            Some(key) if lock(&awaited.rest).is_some() => _ = self.timed.insert(key, awaited.clone()),
            Some(key) => _ = self.timed.remove(&key),
            None => {}
        }
    }
}

/// Any thread adds operations, and one thread takes those that have ended.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Completions {
    woken: Sender<Arc<Awaited>>,
    taker: Mutex<Taker>,
}

#[pymethods]
impl Completions {
    #[new]
    fn new() -> Self {
        let (sender, woken) = mpsc::channel();
        Self { woken: sender, taker: Mutex::new(Taker { woken, timed: BTreeMap::new(), ended: VecDeque::new() }) }
    }

    /// Polls `op` once, so that a call is queued. `take` gives `token` when that has ended, or at once if there is none.
    /// After `timeout` seconds, the operation is cancelled, and its result is a `TimeoutError`.
    #[pyo3(signature = (token, op = None, timeout = None))]
    fn add(&self, py: Python<'_>, token: Py<PyAny>, op: Option<Py<Op>>, timeout: Option<f64>) -> PyResult<()> {
        let op = op.map_or_else(|| Py::new(py, Op::new(async { Ok(None::<bool>) })), Ok)?;
        let is_light = op.get().is_light;
        let deadline = timeout.map(to_duration).transpose()?.map(|timeout| Instant::now() + timeout);
        let awaited = Arc::new(Awaited { woken: self.woken.clone(), deadline, rest: Mutex::new(Some((op, token))) });

        let has_ended = if is_light { awaited.poll() } else { py.detach(|| awaited.poll()) };
        if has_ended || deadline.is_some() {
            awaited.wake();
        }
        Ok(())
    }

    /// Blocks until an operation has ended, and returns its token.
    fn take(&self, py: Python<'_>) -> Py<PyAny> {
        loop {
            let ended = lock(&self.taker).ended.pop_front();
            match ended {
                Some((_, token)) => return token,
                None => py.detach(|| lock(&self.taker).advance()),
            }
        }
    }
}
