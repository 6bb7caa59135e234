//! The environment of a case: a backend, two dispatchers, and the counters that must be zero at the end. The `bed.rs` of
//! each suite adds the settings and the methods that only its cases need.

#![allow(dead_code, reason = "each suite uses a part")]

use std::time::Duration;

use ucrpc_transport::{ConnectionConfig, Dispatcher, DispatcherConfig, Keepalive, Tls};

use crate::{
    backends::Backend,
    wait::{comes_to_rest, finish},
};

/// A server's and a client's dispatcher.
pub(crate) struct Bed {
    pub(crate) backend: &'static Backend,
    pub(crate) server: Dispatcher,
    pub(crate) client: Dispatcher,
    /// The client's configuration, for further dispatchers.
    pub(crate) config: DispatcherConfig,
    /// What both sides use on the backend `tls`.
    pub(crate) tls: Option<Tls>,
}

impl Bed {
    pub(crate) fn spawn(backend: &'static Backend, server: DispatcherConfig, client: DispatcherConfig) -> Self {
        Self {
            backend,
            server: Dispatcher::spawn(server.name("server")).expect("server dispatcher"),
            client: Dispatcher::spawn(client.clone().name("client")).expect("client dispatcher"),
            config: client,
            tls: None,
        }
    }

    /// Waits until nothing is left, while both dispatchers run.
    pub(crate) fn rest(&self) {
        comes_to_rest(&self.server, 0);
        comes_to_rest(&self.client, 0);
    }

    /// Ends one dispatcher after the other. Checks that nothing is left and no wake-up was lost.
    pub(crate) fn finish(self) {
        finish(&self.server);
        finish(&self.client);
    }
}

/// Sets deadlines that a busy machine or an emulated guest can keep, except where the case has chosen its own.
pub(crate) fn with_long_deadlines(mut config: ConnectionConfig) -> ConnectionConfig {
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
