//! The environment of a case: a backend, two dispatchers, and the counters that must be zero at the end.
//!
//! Each suite chooses the settings of the dispatchers. A case then opens connections, or starts servers and channels.

mod connections;
#[cfg(feature = "rpc")]
mod servers;

use std::time::Duration;

use ucrpc_transport::{ConnectionConfig, Dispatcher, DispatcherConfig, Keepalive, Tls};

pub use self::connections::patient;
use crate::{
    backends::Backend,
    wait::{Wait, holds},
};

/// A server's and a client's dispatcher.
pub struct Bed {
    pub backend: &'static Backend,
    pub server: Dispatcher,
    pub client: Dispatcher,
    /// The client's configuration, for further dispatchers.
    pub config: DispatcherConfig,
    /// What both sides use on the backend `tls`.
    pub tls: Option<Tls>,
}

impl Bed {
    pub fn spawn(backend: &'static Backend, server: DispatcherConfig, client: DispatcherConfig) -> Self {
        Self {
            backend,
            server: Dispatcher::spawn(server.name("server")).expect("server dispatcher"),
            client: Dispatcher::spawn(client.clone().name("client")).expect("client dispatcher"),
            config: client,
            tls: None,
        }
    }

    /// Waits until nothing is left, while both dispatchers run.
    pub fn rest(&self) {
        comes_to_rest(&self.server, 0);
        comes_to_rest(&self.client, 0);
    }

    /// Ends one dispatcher after the other. Checks that nothing is left and no wake-up was lost.
    pub fn finish(self) {
        finish(&self.server);
        finish(&self.client);
    }
}

/// Sets deadlines that a busy machine or an emulated guest can keep, except where the case has chosen its own.
pub fn with_long_deadlines(mut config: ConnectionConfig) -> ConnectionConfig {
    let usual = ConnectionConfig::default();
    if config.connect_timeout == usual.connect_timeout {
        config.connect_timeout = Duration::from_secs(40);
        config.prove_timeout = Duration::from_secs(30);
    }
    if config.keepalive == usual.keepalive {
        config.keepalive = Some(Keepalive { deadline: Duration::from_secs(20), ..Keepalive::default() });
    }
    config
}

/// Waits until a dispatcher has nothing left except its listeners.
pub fn comes_to_rest(dispatcher: &Dispatcher, listeners: u64) {
    let wait = Wait::up_to(Duration::from_secs(40)).every(Duration::from_millis(5));
    wait.blocking(&format!("{} comes to rest", dispatcher.name()), || {
        let (stats, pool) = (dispatcher.stats(), dispatcher.pool().stats());
        let left = stats.connections
            + stats.handshakes
            + (stats.listeners - listeners.min(stats.listeners))
            + stats.ucx_inflight
            + stats.ucx_held
            + stats.ucx_endpoints
            + stats.tasks
            + stats.timers
            + pool.receive_in_use
            + pool.send_in_use;
        holds(left == 0, || (stats, pool))
    });
}

/// Ends a dispatcher whose connections were all closed. Checks that nothing is left and no wake-up was lost.
pub fn finish(dispatcher: &Dispatcher) {
    comes_to_rest(dispatcher, 0);
    dispatcher.shutdown();
    assert_eq!(dispatcher.stats().wake_detector_hits, 0, "a wake-up was lost");
}
