//! Where a server's handlers run. The builder's options only choose a row of this table, and all rows share one call path.
//!
//! | server | a poll runs | a handler that waits in place is a task of | the pool is |
//! |---|---|---|---|
//! | default, or `on` | in place | the dispatcher | none |
//! | `concurrent` | in place unless the method is slow | the dispatcher | [`Workers`] |
//! | `handlers_on` | on the pool | | the application's runtime |
//! | `on_runtime` | in place | the application's runtime | none, or `Workers` with `concurrent` |

use std::sync::Arc;

use rustix::time::ClockId;
use tokio::runtime::{EnterGuard, Handle};

use super::called::Called;
use super::hosts::Hosts;
use super::overload::Executor;
use super::slowness::Slowness;
use super::workers::Workers;

/// Which threads poll a handler. Overload control keeps separate accounts for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Site {
    /// The thread of the connection's dispatcher.
    Dispatcher,
    /// Any worker of the runtime that hosts the server.
    Host,
    Pool,
}

/// Threads that poll handlers and serve no connections.
pub(super) enum Pool {
    /// For the methods that are slow.
    Workers(Workers),
    /// For all methods.
    Runtime(Handle),
}

/// Where handlers run, and the tokio runtime that they may use.
pub(crate) struct Handlers {
    /// The clock that times them. Only a server that looks for slow methods pays for the exact one.
    pub(super) clock: ClockId,
    is_concurrent: bool,
    runtime: Option<Handle>,
    pool: Option<(Pool, Arc<Executor>)>,
    /// By [`Called::index`]. Empty unless the pool is [`Pool::Workers`].
    slowness: Box<[Slowness]>,
    hosts: Option<(Hosts, Arc<Executor>)>,
}

impl Default for Handlers {
    fn default() -> Self {
        Self::new(None, false)
    }
}

impl Handlers {
    /// Handlers that run in place, and may use `runtime`.
    pub(super) fn new(runtime: Option<Handle>, is_concurrent: bool) -> Self {
        let clock = ClockId::MonotonicCoarse;
        Self { clock, is_concurrent, runtime, pool: None, slowness: Box::default(), hosts: None }
    }

    /// Moves all handlers to the threads of `runtime`.
    pub(super) fn use_runtime(&mut self, runtime: Handle) {
        let executor = Executor::new(runtime.metrics().num_workers());
        self.pool = Some((Pool::Runtime(runtime), executor));
    }

    /// Moves the slow ones of so many `methods` to `workers`. The server's limits let at least `parallel` of them run at once.
    pub(super) fn use_workers(&mut self, workers: Workers, methods: usize, parallel: usize) {
        self.clock = ClockId::Monotonic;
        self.slowness = (0..methods).map(|_| Slowness::default()).collect();
        self.pool = Some((Pool::Workers(workers), Executor::new(parallel.clamp(1, Workers::max_threads()))));
    }

    /// Notes that the runtime hosts the dispatchers. One connection keeps only one of its workers busy, so that is what overload
    /// control can count on. It measures how many really work.
    pub(super) fn use_hosts(&mut self, hosts: Hosts) {
        self.hosts = Some((hosts, Executor::new(1)));
    }

    /// Returns true if the server's calls are [independent](super::ServerBuilder::concurrent).
    #[inline]
    pub(super) fn is_concurrent(&self) -> bool {
        self.is_concurrent
    }

    pub(super) fn pool(&self) -> Option<&Pool> {
        self.pool.as_ref().map(|(pool, _)| pool)
    }

    #[inline]
    pub(super) fn workers(&self) -> Option<&Workers> {
        match &self.pool {
            Some((Pool::Workers(workers), _)) => Some(workers),
            _ => None,
        }
    }

    /// The runtime, if it hosts the dispatchers.
    pub(super) fn host(&self) -> Option<&Handle> {
        self.hosts.as_ref().and(self.runtime.as_ref())
    }

    #[inline]
    pub(super) fn slowness(&self, called: Called) -> Option<&Slowness> {
        self.slowness.get(called.index as usize)
    }

    /// Returns true if the next poll of this method belongs on the pool.
    #[inline]
    pub(super) fn is_pooled(&self, called: Called) -> bool {
        self.pool.is_some() && self.slowness(called).is_none_or(Slowness::is_slow)
    }

    /// Enters the runtime. That writes to tokio's reference count, so a session does it once for all requests that it reads together.
    /// A dispatcher cannot stay inside, because its other tasks and servers may have no runtime, and must not find this one.
    #[inline]
    pub(crate) fn enter(&self) -> Option<EnterGuard<'_>> {
        self.runtime.as_ref().map(Handle::enter)
    }

    /// The accounts of a site, as this thread sees it.
    #[inline]
    pub(super) fn executor(&self, site: Site) -> Arc<Executor> {
        match (site, &self.pool, &self.hosts) {
            (Site::Pool, Some((_, executor)), _) | (Site::Host, _, Some((_, executor))) => executor.clone(),
            _ => Executor::of_this_thread(),
        }
    }
}
