//! The server of each side.

use tonic::transport::{Server, server::TcpIncoming};
use tonic::tunnel::upstream;

use crate::proto::{rewritten, source_server::SourceServer};
use crate::service::Service;
use crate::side::{Side, tuned};

/// Prints the server's address, and serves.
pub(crate) async fn serve(side: Side) {
    if side == Side::Rewritten {
        let server =
            ucrpc::Server::builder().concurrent(true).service(rewritten::source_server::SourceServer::new(Service));
        let server = server.listen("auto://127.0.0.1:0").start().expect("the server starts");
        println!("{}", server.address());
        return server.stopped().await;
    }

    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a free port").with_nodelay(Some(true));
    println!("http://{}", incoming.local_addr().expect("it is bound"));

    let service = SourceServer::new(Service);
    let served = if Side::BASELINES.contains(&side) {
        tuned!(upstream::transport::Server::builder(), side).add_service(service).serve_with_incoming(incoming).await
    } else {
        tuned!(Server::builder(), side).add_service(service).serve_with_incoming(incoming).await
    };
    served.expect("the server runs");
}
