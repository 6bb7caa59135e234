//! Where a server listens, and the settings of its connections.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use ucrpc_transport::{ListenConfig, Tls};

use super::ServerBuilder;
use crate::place::IntoAddress;
use crate::server::bind::Bind;
use crate::server::protocol::Protocol;

impl ServerBuilder {
    /// Listens on `address`, given as text or as an [`Address`](ucrpc_transport::Address): `auto://`, `ucx://`, `tcp://`, `unix://`, `mem://`.
    /// May be called several times.
    ///
    /// One port serves clients of brpc and of ucrpc. Each client chooses between TCP and UCX, except on `tcp://`, which
    /// never uses UCX.
    pub fn listen(mut self, address: impl IntoAddress) -> Self {
        let result = address.into_address().map(|address| self.binds.push(Bind::Address(address)));
        self.note(result)
    }

    /// See [`crate::tunnel::adopting`].
    pub(crate) fn adopting(mut self, address: impl IntoAddress) -> Self {
        let result = address.into_address().map(|address| self.binds.push(Bind::Adopted(address)));
        self.note(result)
    }

    /// Serves `auto://` on a TCP socket that listens already, such as one from systemd or from a parent process. May be called
    /// several times, and together with [`Self::listen`]. [`Self::start`] fails if the descriptor is anything else.
    ///
    /// A server that stops closes only its own descriptor. If another one keeps the socket open, new clients wait in its queue for
    /// the next server, so a restart refuses nobody. Otherwise the kernel resets the connections in that queue.
    ///
    /// The socket keeps its backlog, and becomes non-blocking for all processes that have it. A forked child cannot use the server's
    /// descriptor, so keep a [clone](TcpListener::try_clone) if this process starts its own successor.
    ///
    /// If several processes accept from one socket, a client's faster connection may lead to another process than its
    /// first calls did. The same holds with [`Self::reuse_port`].
    pub fn listen_on(mut self, listener: TcpListener) -> Self {
        self.binds.push(Bind::Socket(listener));
        self
    }

    /// Binds the `auto://`, `tcp://` and `ucx://` addresses of [`Self::listen`] with `SO_REUSEPORT`. Servers of the same user that
    /// all set this can then share a port, and the kernel spreads new connections over them. Default: off.
    ///
    /// Each server has its own accept queue. A graceful stop empties that and then closes the socket, but the kernel resets the
    /// connections that arrive at that moment, unless `net.ipv4.tcp_migrate_req` is 1. [`Self::listen_on`] has no such gap.
    ///
    /// A [side connection](Self::concurrent) that reaches another of these servers is refused. Its client tries again after a
    /// backoff, and large frames take the main connection meanwhile.
    pub fn reuse_port(mut self, reuse: bool) -> Self {
        self.reuse_port = reuse;
        self
    }

    /// Asks each client to connect again when its connection has this age, so that a new server behind a TCP balancer gets its
    /// share of the clients. Each connection's limit is up to 10% lower or higher, at random. It must not be 0. Default: no limit.
    ///
    /// Running calls and open streams go on over the old connection, and so do calls that the client has sent before it knew. Calls
    /// on the new connection start after them. [`CallContext::stopping`](crate::CallContext::stopping) does not become ready.
    ///
    /// | client | how it is asked |
    /// |---|---|
    /// | ucrpc, on every transport | with a `GoAway` signal; if the server has an authenticator, not before the connection's first call |
    /// | gRPC and other HTTP/2 | with `GOAWAY`; the connection serves calls until the client leaves or the grace period ends |
    /// | HTTP/1 | with `Connection: close` in the next response; an idle connection is closed within a second |
    /// | another [protocol](Self::protocol) | as when the server stops: see [`Protocol::serve`] |
    /// | brpc | not at all, because its protocol has no such message; only [`Self::max_connection_age_grace`] ends its connection |
    ///
    /// Choose an age of minutes, because each new connection repeats the handshakes and the authentication. tonic's
    /// client fails a call with `Cancelled` if it was just about to send it when it is asked to leave. Such a call has
    /// not run.
    pub fn max_connection_age(mut self, age: Duration) -> Self {
        self.inner.max_age.age = Some(age);
        self
    }

    /// Closes a connection that is still open this long after [`Self::max_connection_age`], and has no effect without that. Its
    /// handlers are dropped, and their calls fail: with [`ELOGOFF`](crate::Code::ELOGOFF) in brpc's protocol, and otherwise as
    /// on a broken connection. Default: no limit, so a stream that never ends stays with its server.
    ///
    /// Some clients read only during their calls, such as tonic's on a runtime that runs only in `block_on`. For those,
    /// leave this unset, or choose a time that is longer than their pauses.
    pub fn max_connection_age_grace(mut self, grace: Duration) -> Self {
        self.inner.max_age.grace = Some(grace);
        self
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
