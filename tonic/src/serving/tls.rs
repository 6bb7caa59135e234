//! Hands the gRPC clients of a port with ucrpc's TLS to tonic, after their handshake.

use std::pin::Pin;
use std::sync::Arc;

use http::Request;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::transport::server::{Connected, TcpConnectInfo};
use ucrpc_rpc::{Protocol, server::Monitor};
use ucrpc_transport::{Connection, framing::Framer};

use super::addresses::{Addresses, Leased};
use super::caller::Caller;
use crate::secured::{Http, Secured};

pub(super) struct HandOver(pub(super) mpsc::UnboundedSender<Leased<Secured>>, pub(super) Addresses);

impl Protocol for HandOver {
    fn framer(&self) -> Arc<dyn Framer> {
        Arc::new(Http)
    }

    fn serve(&self, connection: Connection, _: Monitor) -> Pin<Box<dyn Future<Output = ()>>> {
        let (socket, dropped) = Secured::new(connection);
        let (local_addr, remote_addr) = socket.info().map_or((None, None), |info| (info.local, info.peer));
        _ = self.0.send(Leased { socket, lease: self.1.lease(TcpConnectInfo { local_addr, remote_addr }) });
        Box::pin(async { _ = dropped.await })
    }
}

impl Connected for Leased<Secured> {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        let mut connection = self.socket.info().cloned();
        if let Some(connection) = &mut connection {
            connection.peer = self.lease.info.remote_addr;
        }
        Caller { connection: connection.map(Arc::new), is_tunnelled: false }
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
