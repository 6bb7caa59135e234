//! The queue through which requests reach Python's threads.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use pyo3::prelude::*;

use crate::{
    exchange::{Answer, Exchange},
    lock::lock,
    request::Request,
};

#[derive(Default)]
struct State {
    /// By their ids. A cancelled call leaves at once, so the server's limits on running calls bound this.
    requests: BTreeMap<u64, Request>,
    /// Calls that were cancelled after Python had taken them.
    cancelled: Vec<u64>,
    /// A thread that runs the dispatcher while it waits.
    host: Option<Waker>,
    idle_workers: usize,
    is_closed: bool,
}

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    arrived: Condvar,
    next_id: AtomicU64,
    /// Only asyncio can interrupt a handler.
    reports_cancellations: bool,
}

impl Queue {
    pub(crate) fn push(self: Arc<Self>, make: impl FnOnce(u64, Arc<Exchange>) -> Request) -> Pending {
        let id = self.next_id.fetch_add(1, Relaxed);
        let exchange = Arc::<Exchange>::default();
        let request = make(id, exchange.clone());
        let mut state = lock(&self.state);
        state.requests.insert(id, request);
        let host = state.host.take();
        let has_idle_worker = state.idle_workers > 0;
        drop(state);
        host.into_iter().for_each(Waker::wake);
        if has_idle_worker {
            self.arrived.notify_one();
        }
        Pending { queue: self, id, exchange, is_complete: false }
    }

    /// The next request, or `None` if the inbox is closed.
    pub(crate) fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Request>> {
        let mut state = lock(&self.state);
        if state.is_closed {
            return Poll::Ready(None);
        }
        let next = state.requests.pop_first();
        state.host = next.is_none().then(|| cx.waker().clone());
        next.map_or(Poll::Pending, |(_, request)| Poll::Ready(Some(request)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = lock(&self.state);
        state.requests.is_empty() && state.cancelled.is_empty()
    }

    /// All requests, and the ids of the calls that were cancelled.
    pub(crate) fn take_all(&self) -> (Vec<Request>, Vec<u64>) {
        let mut state = lock(&self.state);
        let requests = std::iter::from_fn(|| state.requests.pop_first()).map(|(_, request)| request).collect();
        (requests, std::mem::take(&mut state.cancelled))
    }
}

/// A call that Python has to answer. Dropping it before [`Self::complete`] cancels the handler.
pub(crate) struct Pending {
    queue: Arc<Queue>,
    id: u64,
    exchange: Arc<Exchange>,
    is_complete: bool,
}

impl Pending {
    pub(crate) async fn answer(&self) -> Answer {
        poll_fn(|cx| self.exchange.poll_answer(cx)).await
    }

    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        self.exchange.cancel();
        let mut state = lock(&self.queue.state);
        let unstarted = state.requests.remove(&self.id);
        if unstarted.is_none() && self.queue.reports_cancellations {
            state.cancelled.push(self.id);
        }
        // The request has a stream, whose destructor takes other locks.
        drop(state);
    }
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Inbox(pub(crate) Arc<Queue>);

#[pymethods]
impl Inbox {
    #[new]
    fn new(reports_cancellations: bool) -> Self {
        Self(Arc::new(Queue { reports_cancellations, ..Queue::default() }))
    }

    /// Blocks until there is a request. Returns `None` after `close`.
    fn take(&self, py: Python<'_>) -> Option<Request> {
        py.detach(|| {
            let mut state = lock(&self.0.state);
            while !state.is_closed {
                if let Some((_, request)) = state.requests.pop_first() {
                    return Some(request);
                }
                state.idle_workers += 1;
                state = self.0.arrived.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle_workers -= 1;
            }
            None
        })
    }

    /// Takes the first of the calls that the handler of `cause` has made, out of its turn.
    fn take_caused_by(&self, cause: &Request) -> Option<Request> {
        let mut state = lock(&self.0.state);
        state.requests.extract_if(.., |_, request| request.is_caused_by(cause)).next().map(|(_, request)| request)
    }

    fn close(&self) {
        let mut state = lock(&self.0.state);
        state.is_closed = true;
        let host = state.host.take();
        drop(state);
        host.into_iter().for_each(Waker::wake);
        self.0.arrived.notify_all();
    }
}
