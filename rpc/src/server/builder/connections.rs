//! Where a server listens, and the settings of its connections.

use std::sync::Arc;

use ucrpc_transport::{ListenConfig, Tls};

use super::ServerBuilder;
use crate::place::IntoAddress;
use crate::server::protocol::Protocol;

impl ServerBuilder {
    /// Listens on `address`, given as text or as an [`Address`](ucrpc_transport::Address): `auto://`, `ucx://`, `tcp://`, `unix://`, `mem://`.
    /// May be called several times.
    ///
    /// One port serves clients of brpc and of ucrpc. Each client chooses between TCP and UCX, except on `tcp://`, which
    /// never uses UCX.
    pub fn listen(mut self, address: impl IntoAddress) -> Self {
        let result = address.into_address().map(|address| self.addresses.push(address));
        self.note(result)
    }

    /// Serves another protocol on the same ports, such as HTTP with `ucrpc-http`. The first bytes that a client sends
    /// decide.
    pub fn protocol(mut self, protocol: impl Protocol) -> Self {
        let protocol: Arc<dyn Protocol> = Arc::new(protocol);
        for framer in protocol.framers() {
            self.protocols.push((framer.name(), protocol.clone()));
            self.framers.push(framer);
        }
        self
    }

    /// Serves all addresses and protocols over TLS, and refuses clients without it. [`Peer::certificate`](crate::call::Peer::certificate) tells handlers who
    /// calls. Clients on this host still move to shared memory. RDMA needs [`Tls::trust_rdma`].
    pub fn tls(mut self, tls: Tls) -> Self {
        self.inner.tls = Some(tls);
        self
    }

    /// Configures the transport: windows, keepalive, backlog. [`Self::limits`] overrides its sizes and its framers.
    ///
    /// The server waits for clients that are paused or busy, unless this sets a keepalive: see
    /// [`ConnectionConfig::pause_timeout`](ucrpc_transport::ConnectionConfig::pause_timeout).
    pub fn transport(mut self, config: ListenConfig) -> Self {
        self.listen = config;
        self
    }
}
