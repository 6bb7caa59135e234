//! Where handlers run: on the dispatcher, or on tokio.

use std::sync::Arc;

use tokio::runtime::{EnterGuard, Handle};

use super::hosts::Hosts;
use super::overload::Executor;

/// Where handlers run, and the tokio runtime that they may use.
#[derive(Debug, Default)]
pub(crate) struct Handlers {
    runtime: Option<Handle>,
    /// The load of the runtime's threads, if handlers run there and not on the connection's dispatcher.
    executor: Option<Arc<Executor>>,
    /// The whole server runs on the runtime.
    hosts: Option<Hosts>,
}

impl Handlers {
    /// Handlers that run on the threads of `runtime`.
    pub(super) fn on(runtime: Handle) -> Self {
        let executor = Some(Executor::new(runtime.metrics().num_workers()));
        Self { runtime: Some(runtime), executor, hosts: None }
    }

    /// The handlers of a server that runs on `runtime`.
    pub(super) fn hosted(runtime: Handle, hosts: Hosts) -> Self {
        Self { runtime: Some(runtime), executor: None, hosts: Some(hosts) }
    }

    /// The runtime, if handlers run on its own threads.
    #[inline]
    pub(super) fn on_tokio(&self) -> Option<&Handle> {
        self.executor.as_ref().and(self.runtime.as_ref())
    }

    /// Lets handlers use the runtime that this thread is in.
    pub(super) fn use_current(&mut self) {
        self.runtime = self.runtime.take().or_else(|| Handle::try_current().ok());
    }

    /// Enters the runtime. Sessions do this once for each turn, so a call does not pay for it.
    #[inline]
    pub(crate) fn enter(&self) -> Option<EnterGuard<'_>> {
        self.runtime.as_ref().map(Handle::enter)
    }

    /// Starts the task of a handler that has to wait.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let (Some(runtime), Some(_)) = (&self.runtime, &self.hosts) {
            runtime.spawn(task);
        } else if let Err(error) = ucrpc_transport::spawn_local(task) {
            log!(error, %error, "a session runs outside its dispatcher");
        }
    }

    /// What polls the handlers of the calls that this thread admits.
    pub(super) fn executor(&self) -> Arc<Executor> {
        self.executor.clone().unwrap_or_else(Executor::of_this_thread)
    }
}
