//! What a handler can learn about its client, beyond tonic's addresses.

use std::sync::Arc;

use crate::platform::{Certificate, ConnectionInfo, Transport};

/// An extension of each request that has come through the tunnel, or with [ucrpc's TLS](crate::transport::Server::tls).
///
/// ```
/// # use ucrpc_tonic as tonic;
/// fn is_backup(request: &tonic::Request<()>) -> bool {
///     let caller = request.extensions().get::<tonic::tunnel::Caller>();
///     caller.and_then(|caller| caller.certificate()?.spiffe_id()) == Some("spiffe://prod/backup")
/// }
/// ```
#[derive(Debug, Clone)]
pub struct Caller {
    pub(super) connection: Option<Arc<ConnectionInfo>>,
    pub(super) is_tunnelled: bool,
}

impl Caller {
    /// The transport of the tunnel, or `None` for a gRPC call.
    pub fn transport(&self) -> Option<&Transport> {
        self.is_tunnelled.then_some(&self.connection.as_ref()?.transport)
    }

    /// The client's verified certificate. It replaces `Request::peer_certs`, which only tonic's own TLS can fill.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.connection.as_ref()?.tls.as_ref()?.certificate.as_ref()
    }
}
