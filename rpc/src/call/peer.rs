//! The client that made a call.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;

use ucrpc_transport::{Certificate, ConnectionInfo, Observer, Sender, Transport};

use super::shutdown::{Life, Stopping};

/// What [`ServerBuilder::authenticate`](crate::server::ServerBuilder::authenticate) found out about a client.
pub(crate) type Identity = Arc<dyn Any + Send + Sync>;

/// The client that made a call, and the connection that the call came on. All calls of a connection share it.
#[derive(Clone)]
pub struct Peer {
    identity: Option<Identity>,
    connection: Option<Observer>,
    server: Option<Arc<Life>>,
    /// What a session of brpc's protocol shares with its handlers. Its type belongs to a layer above.
    session: Option<Arc<dyn Any + Send + Sync>>,
    /// The server's limit for a response's frame.
    max_body_size: u32,
}

impl Peer {
    /// Nobody: no server carries the call.
    pub(super) const NONE: &'static Self =
        &Self { identity: None, connection: None, server: None, session: None, max_body_size: u32::MAX };

    /// The client at the other end of a server's connection.
    pub(crate) fn new(server: &Arc<Life>, connection: &Sender, max_body_size: u32) -> Self {
        Self {
            identity: None,
            connection: Some(connection.observer()),
            server: Some(server.clone()),
            session: None,
            max_body_size,
        }
    }

    pub(crate) fn with_session(self, session: impl Any + Send + Sync) -> Self {
        Self { session: Some(Arc::new(session)), ..self }
    }

    pub(crate) fn session<T: Any>(&self) -> Option<&T> {
        self.session.as_ref()?.downcast_ref()
    }

    /// A client with an identity and no connection, for tests.
    pub(super) fn known(identity: Identity) -> Self {
        Self { identity: Some(identity), ..Self::NONE.clone() }
    }

    pub(crate) fn any_identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    pub(crate) fn set_identity(&mut self, identity: Identity) {
        self.identity = Some(identity);
    }

    /// The identity that the server's authenticator returned for this client. `None` if the server has no authenticator,
    /// or if the authenticator returns another type.
    pub fn identity<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.identity.as_ref()?.downcast_ref()
    }

    /// The client's socket address. `None` on `unix://`, `shm://` and `mem://`, and for clients of `auto://` that run on
    /// this host and share memory.
    pub fn address(&self) -> Option<SocketAddr> {
        self.connection()?.peer
    }

    /// The certificate that the client has shown, and that the server has verified. `None` without TLS, or if the server
    /// trusts no authority and therefore asks for none.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.connection()?.tls.as_ref()?.certificate.as_ref()
    }

    /// What the connection runs over.
    pub fn transport(&self) -> Option<&Transport> {
        self.connection().map(|connection| &connection.transport)
    }

    /// Everything that is known about the connection, such as why it uses TCP.
    pub fn connection(&self) -> Option<&ConnectionInfo> {
        self.connection.as_ref()?.info()
    }

    /// See [`Observer::id`].
    pub(crate) fn connection_id(&self) -> Option<usize> {
        self.connection.as_ref().map(Observer::id)
    }

    /// The longest response that the server sends, and that the client has said that it takes.
    pub(crate) fn max_response(&self) -> u64 {
        self.connection().map_or(u64::MAX, |connection| connection.max_message).min(self.max_body_size.into())
    }

    pub(crate) fn observer(&self) -> Option<&Observer> {
        self.connection.as_ref()
    }

    /// Names the client for a log.
    pub(crate) fn remote(&self) -> Option<String> {
        self.connection().map(ConnectionInfo::remote)
    }

    pub(super) fn stopping(&self) -> Stopping {
        Stopping::new(self.server.as_ref())
    }
}

debug!(Peer, |this| connection: this.connection());
