//! Hands the gRPC clients of a port with ucrpc's TLS to tonic, after their handshake.

use std::pin::Pin;
use std::sync::Arc;

use http::Request;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::transport::server::{Connected, TcpConnectInfo};
use ucrpc_rpc::{Protocol, server::Monitor};
use ucrpc_transport::{Connection, framing::Framer};

use super::caller::Caller;
use crate::secured::{Http, Secured};

pub(super) struct HandOver(pub(super) mpsc::UnboundedSender<Secured>);

impl Protocol for HandOver {
    fn framer(&self) -> Arc<dyn Framer> {
        Arc::new(Http)
    }

    fn serve(&self, connection: Connection, _: Monitor) -> Pin<Box<dyn Future<Output = ()>>> {
        let (socket, dropped) = Secured::new(connection);
        _ = self.0.send(socket);
        Box::pin(async { _ = dropped.await })
    }
}

impl Connected for Secured {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        Caller { connection: self.info().cloned().map(Arc::new), is_tunnelled: false }
    }
}

/// A socket gives its requests only one extension, and `Request::remote_addr` needs another.
pub(super) fn add_addresses(mut request: Request<Body>) -> Request<Body> {
    if let Some(Caller { connection: Some(info), .. }) = request.extensions().get() {
        let addresses = TcpConnectInfo { local_addr: info.local, remote_addr: info.peer };
        request.extensions_mut().insert(addresses);
    }
    request
}
