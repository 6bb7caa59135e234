//! Where a server's handlers run. The builder's options only choose a row of this table, and all rows share one call path.
//!
//! | server | a poll runs | a handler that waits in place is a task of | the pool is |
//! |---|---|---|---|
//! | default, or `on` | in place | the dispatcher | none |
//! | `concurrent` | in place unless the method is slow or blocking | the dispatcher | [`Workers`] |
//! | `handlers_on` | on the pool | | the application's runtime |
//! | `on_runtime` | in place | the application's runtime | none, or `Workers` with `concurrent` |

use std::sync::Arc;

use tokio::runtime::{EnterGuard, Handle};
use ucrpc_transport::__private::os::Clock;

use super::hosts::Hosts;
use super::local::LOCAL;
use super::slowness::Slowness;
use super::workers::Workers;
use crate::server::admission::limits::Admission;
use crate::server::admission::overload::Executor;
use crate::server::method_id::{MethodRef, MethodTable};

/// Which threads poll a handler. Overload control keeps separate accounts for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Site {
    /// The thread of the connection's dispatcher.
    Dispatcher,
    /// Any worker of the runtime that hosts the server.
    Host,
    Pool,
}

/// Threads that poll handlers and serve no connections.
pub(in crate::server) enum Pool {
    /// For the methods that are slow.
    Workers(Workers),
    /// For all methods.
    Runtime(Handle),
}

/// Where handlers run, and the tokio runtime that they may use.
pub(crate) struct Handlers {
    /// The clock that times them. Only a server that looks for slow methods pays for the exact one.
    pub(in crate::server) clock: Clock,
    is_concurrent: bool,
    runtime: Option<Handle>,
    /// With the accounts of each method, by [`MethodRef::index`].
    pool: Option<(Pool, Vec<Arc<Executor>>)>,
    /// By [`MethodRef::index`]. Empty unless the pool is [`Pool::Workers`].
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
    pub(in crate::server) fn new(runtime: Option<Handle>, is_concurrent: bool) -> Self {
        let clock = Clock::COARSE;
        Self { clock, is_concurrent, runtime, pool: None, slowness: Box::default(), hosts: None }
    }

    /// Moves all handlers to the threads of `runtime`.
    pub(in crate::server) fn use_runtime(&mut self, runtime: Handle, methods: &MethodTable) {
        let executor = Executor::new(runtime.metrics().num_workers());
        self.pool = Some((Pool::Runtime(runtime), vec![executor; methods.len()]));
    }

    /// Moves the slow methods to `workers`.
    pub(in crate::server) fn use_workers(&mut self, workers: Workers, methods: &MethodTable, admission: &Admission) {
        self.clock = Clock::EXACT;
        self.slowness = (0..methods.len()).map(|_| Slowness::default()).collect();

        // Methods take turns on the pool, so a call waits only for those of its own. But if the server's limit is narrower than the
        // pool, those without a limit of their own wait for it in one queue.
        let max_calls = admission.max_calls.max(1);
        let is_narrow = max_calls as f64 <= workers.share(0)();
        let common = Executor::new(max_calls);
        let executor = |index| {
            let called: Option<&MethodRef> = methods.all.get(index);
            let limit = called.and_then(|called| admission.limit_of(called.service.name, called.method));
            if is_narrow && limit.is_none() {
                return common.clone();
            }

            let limit = limit.unwrap_or(max_calls).clamp(1, max_calls) as f64;
            let share = workers.share(index);
            Executor::varying(move || share().min(limit))
        };

        let executors = (0..methods.len()).map(executor).collect();
        self.pool = Some((Pool::Workers(workers), executors));
    }

    /// Keeps the method with this index on the pool.
    pub(in crate::server) fn pin(&self, index: usize) {
        self.slowness[index].pin();
    }

    /// Notes that the runtime hosts the dispatchers. One connection keeps only one of its workers busy, so that is what overload
    /// control can count on. It measures how many really work.
    pub(in crate::server) fn use_hosts(&mut self, hosts: Hosts) {
        self.hosts = Some((hosts, Executor::new(1)));
    }

    /// Returns true if the server's calls are [independent](crate::server::ServerBuilder::concurrent).
    #[inline]
    pub(in crate::server) fn is_concurrent(&self) -> bool {
        self.is_concurrent
    }

    /// Returns true if handlers start in the order of their connection's requests.
    pub(in crate::server) fn is_ordered(&self) -> bool {
        !self.is_concurrent && self.pool.is_none()
    }

    pub(in crate::server) fn pool(&self) -> Option<&Pool> {
        self.pool.as_ref().map(|(pool, _)| pool)
    }

    #[inline]
    pub(in crate::server) fn workers(&self) -> Option<&Workers> {
        match &self.pool {
            Some((Pool::Workers(workers), _)) => Some(workers),
            _ => None,
        }
    }

    pub(in crate::server) fn runtime(&self) -> Option<&Handle> {
        self.runtime.as_ref()
    }

    /// The runtime, if it hosts the dispatchers.
    pub(in crate::server) fn host(&self) -> Option<&Handle> {
        self.hosts.as_ref().and(self.runtime.as_ref())
    }

    #[inline]
    pub(in crate::server) fn slowness(&self, called: MethodRef) -> Option<&Slowness> {
        self.slowness.get(called.index as usize)
    }

    /// Returns true if the next poll of this method belongs on the pool.
    #[inline]
    pub(in crate::server) fn is_pooled(&self, called: MethodRef) -> bool {
        self.pool.is_some() && self.slowness(called).is_none_or(Slowness::is_slow)
    }

    /// Enters the runtime. That writes to tokio's reference count, so a session does it once for all requests that it reads together.
    /// A dispatcher cannot stay inside, because its other tasks and servers may have no runtime, and must not find this one.
    #[inline]
    pub(crate) fn enter(&self) -> Option<EnterGuard<'_>> {
        self.runtime.as_ref().map(Handle::enter)
    }

    /// The accounts of a method at a site, as this thread sees it.
    #[inline]
    pub(in crate::server) fn executor(&self, site: Site, called: MethodRef) -> Arc<Executor> {
        match (site, &self.pool, &self.hosts) {
            (Site::Pool, Some((_, executors)), _) => executors[called.index as usize].clone(),
            (Site::Host, _, Some((_, executor))) => executor.clone(),
            _ => LOCAL.with(|local| local.executor.clone()),
        }
    }
}
