//! The dispatchers of a server [on the application's runtime](crate::server::ServerBuilder::on_runtime), and the tasks that run their loops.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use ucrpc_transport::{__private::host, DispatcherConfig, Dispatchers, Result, WaitPolicy};

use crate::call::shutdown::{Life, ServerPhase};
use crate::place::lending_set;

/// A server has a dispatcher for each worker of the runtime, but no more than the default set has.
const MAX_DISPATCHERS: usize = 4;

/// Dropping this ends the dispatchers and the tasks.
#[derive(Debug)]
pub(in crate::server) struct Hosts {
    pub(in crate::server) dispatchers: Dispatchers,
    tasks: JoinSet<()>,
}

/// Stops the server when the runtime drops a task, because handlers that wait would never go on.
struct StopsServer(Arc<Life>);

impl Hosts {
    pub(in crate::server) fn start(runtime: &Handle, life: &Arc<Life>, spin: Option<Duration>) -> Result<Self> {
        let (count, _inside) = (runtime.metrics().num_workers().min(MAX_DISPATCHERS), runtime.enter());
        let config = DispatcherConfig::default().name("ucrpc-tokio").wait(WaitPolicy::Event);
        let mut hosts = Self { dispatchers: lending_set(count, config)?, tasks: JoinSet::new() };
        for dispatcher in hosts.dispatchers.all() {
            let (host, stops) = (host(dispatcher, spin)?, StopsServer(life.clone()));
            hosts.tasks.spawn(async move {
                host.await;
                drop(stops);
            });
        }
        Ok(hosts)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // This thread may have borrowed a loop, and must not wait for its dispatcher. On their own threads, they wait for nobody.
        for dispatcher in self.dispatchers.all() {
            let own = dispatcher.clone();
            dispatcher.spawn_task(move || async move { own.shutdown() });
        }
    }
}

impl Drop for StopsServer {
    fn drop(&mut self) {
        self.0.advance(ServerPhase::Stopped);
    }
}
