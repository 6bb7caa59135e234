//! Listeners and pairs of connections on a test bed.

use std::time::Duration;

use ucrpc_transport::{
    Address, Connecting, Connection, ConnectionConfig, ListenConfig, Listener, Transport, WaitPolicy,
};

use super::{Bed, with_long_deadlines};
use crate::backends::{Backend, Carrier};

impl Bed {
    pub fn connect(&self, address: &Address, mut config: ConnectionConfig) -> Connecting {
        config.tls = config.tls.or(self.tls.clone());
        self.client.connect(address, config)
    }

    pub fn listen(&self, mut config: ListenConfig) -> Listener {
        config.connection.tls = config.connection.tls.or(self.tls.clone());
        self.server.listen(self.backend.address(), config).expect("listen")
    }

    /// A listener whose connections have this configuration.
    pub fn listen_as(&self, connection: &ConnectionConfig) -> Listener {
        self.listen(ListenConfig::default().connection(patient(connection)))
    }

    /// The client's and the server's end of an open connection.
    pub fn pair(&self, config: &ConnectionConfig) -> (Connection, Connection) {
        self.pair_with(config, config)
    }

    pub fn pair_with(&self, client: &ConnectionConfig, server: &ConnectionConfig) -> (Connection, Connection) {
        let mut listener = self.listen_as(server);
        self.pair_on(&mut listener, client)
    }

    pub fn pair_on(&self, listener: &mut Listener, client: &ConnectionConfig) -> (Connection, Connection) {
        let connecting = self.connect(listener.local_address(), patient(client));
        let client = connecting.blocking().expect("connect");
        let server = listener.blocking_accept().expect("accept");
        self.backend.check(&client);
        self.backend.check(&server);
        (client, server)
    }

    pub fn set_wait(&self, policy: WaitPolicy) {
        self.server.set_wait_policy(policy);
        self.client.set_wait_policy(policy);
    }
}

impl Backend {
    /// Checks that `connection` runs over this transport.
    pub fn check(&self, connection: &Connection) {
        let transport = connection.transport().expect("an open connection has a transport");
        let (right_kind, text) = match transport {
            Transport::Ucx(lanes) => (self.carrier == Carrier::Ucx, format!("ucx {lanes}")),
            other => (self.carrier != Carrier::Ucx, other.to_string()),
        };
        let right_name = text.contains(self.transport) && text.contains(self.lane);
        assert!(right_kind && right_name, "{} runs over {transport}", self.name);
        assert_eq!(
            connection.fallback_reason().is_some(),
            self.name == "auto-none",
            "{:?}",
            connection.fallback_reason()
        );
    }
}

/// Sets deadlines that a busy machine can keep, also for closing, except where the case has chosen its own.
pub fn patient(config: &ConnectionConfig) -> ConnectionConfig {
    let mut config = with_long_deadlines(config.clone());
    if config.linger == ConnectionConfig::default().linger {
        config.linger = Duration::from_secs(30);
    }
    config
}
