//! Cancels all calls of a channel at once, from any thread.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Poll, Waker},
};

use pyo3::prelude::*;
use ucrpc::{Status, transport::__private::PerProcess};

use crate::{errors::to_exception, lock::lock};

/// The wakers of all watches, by the address of their scope and their own number. A forked child begins with none, so it neither
/// cancels its parent's streams nor finds the lock taken.
static WAKERS: PerProcess<Mutex<BTreeMap<(usize, u64), Waker>>> = PerProcess::new(Mutex::default);

/// A forked child goes on counting, so the watches that it has inherited name none of its own wakers.
static NEXT_WATCH: AtomicU64 = AtomicU64::new(0);

/// The error of a call whose scope is cancelled.
pub(crate) fn cancelled() -> Status {
    Status::cancelled("the channel was closed with cancel=True")
}

/// The calls and streams of one channel. It holds no connection, so Python keeps it after the channel's `close`.
#[pyclass(frozen, module = "ucrpc._native")]
#[derive(Clone, Default)]
pub(crate) struct CancelScope {
    is_cancelled: Arc<AtomicBool>,
}

impl CancelScope {
    pub(crate) fn watch(&self) -> Watch {
        Watch { scope: self.clone(), number: None }
    }

    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Relaxed)
    }

    fn address(&self) -> usize {
        Arc::as_ptr(&self.is_cancelled).addr()
    }
}

#[pymethods]
impl CancelScope {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    /// Fails the operations and streams in the scope, and all that enter it later.
    fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
        let own = (self.address(), 0)..=(self.address(), u64::MAX);
        let wakers: Vec<_> = lock(WAKERS.get()).range(own).map(|(_, waker)| waker.clone()).collect();
        // A stream's waker takes other locks.
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Raises `Cancelled` after `cancel`.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        if self.is_cancelled() { Err(to_exception(py, &cancelled())) } else { Ok(()) }
    }
}

/// One operation or stream in a scope.
pub(crate) struct Watch {
    scope: CancelScope,
    /// `None` until it has a waker.
    number: Option<u64>,
}

impl Watch {
    /// Has the scope's cancellation wake `waker`, which replaces an earlier one. Wakes it now if that has already happened.
    pub(crate) fn register(&mut self, waker: &Waker) {
        let number = *self.number.get_or_insert_with(|| NEXT_WATCH.fetch_add(1, Relaxed));
        lock(WAKERS.get()).insert((self.scope.address(), number), waker.clone());
        // `cancel` sets the flag before it takes the lock, so either it finds the waker, or this sees the flag.
        if self.scope.is_cancelled() {
            waker.wake_by_ref();
        }
    }

    /// Runs `future` until it ends or the scope is cancelled.
    pub(crate) fn guard<T>(
        mut self,
        mut future: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> impl Future<Output = Result<T, Status>> {
        // A call that reads its own answer is polled many times with one waker, and takes the lock only for the first.
        let mut registered = Waker::noop().clone();
        poll_fn(move |cx| {
            if self.scope.is_cancelled() {
                return Poll::Ready(Err(cancelled()));
            }
            let polled = future.as_mut().poll(cx);
            if polled.is_pending() && !registered.will_wake(cx.waker()) {
                registered = cx.waker().clone();
                self.register(&registered);
            }
            polled
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            lock(WAKERS.get()).remove(&(self.scope.address(), number));
        }
    }
}
