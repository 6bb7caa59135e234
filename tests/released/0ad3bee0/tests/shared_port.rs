//! A program that adds tonic's tunnel to a port of axum and to a connector, written against the release 0ad3bee0. Do not edit it.

#![allow(deprecated, clippy::all, reason = "a program of a user")]

use std::time::Duration;

use hyper_util::rt::TokioIo;
use released_0ad3bee0::blocks::{
    Block,
    blocks_client::BlocksClient,
    blocks_server::{Blocks, BlocksServer},
};
use tokio::net::{TcpListener, TcpStream};
use tonic::{
    Request, Response, Status, Streaming,
    service::Routes,
    transport::{Channel, Endpoint, Server},
    tunnel::Caller,
};

struct Store;

#[tonic::async_trait]
impl Blocks for Store {
    type ExportStream = Streaming<Block>;
    type FollowStream = Streaming<Block>;

    /// The number is 1 if the call has taken the tunnel.
    async fn echo(&self, request: Request<Block>) -> Result<Response<Block>, Status> {
        let number = request.extensions().get::<Caller>().is_some().into();
        Ok(Response::new(Block { number, ..request.into_inner() }))
    }

    async fn export(&self, _: Request<Block>) -> Result<Response<Self::ExportStream>, Status> {
        Err(Status::unimplemented("export"))
    }

    async fn import(&self, _: Request<Streaming<Block>>) -> Result<Response<Block>, Status> {
        Err(Status::unimplemented("import"))
    }

    async fn follow(&self, _: Request<Streaming<Block>>) -> Result<Response<Self::FollowStream>, Status> {
        Err(Status::unimplemented("follow"))
    }
}

async fn takes_the_tunnel(channel: &Channel) -> bool {
    let block = Block { number: 7, data: Vec::from_iter(0..251).repeat(4000).into() };
    let echoed = BlocksClient::new(channel.clone()).echo(block.clone()).await.unwrap().into_inner();
    assert!(echoed.data == block.data);
    echoed.number == 1
}

async fn program() {
    let app = Routes::new(BlocksServer::new(Store)).into_axum_router();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (listener, drained) = Server::builder().max_unread_bytes(8 << 20).share(listener, app.clone()).unwrap();
    let address = listener.local_addr().unwrap();
    let app = app.layer(listener.offer_layer());

    let calls = async move {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap().max_unread_bytes(8 << 20);
        let connector = tower::service_fn(move |_| async move { TcpStream::connect(address).await.map(TokioIo::new) });
        assert!(!takes_the_tunnel(&endpoint.connect_with_connector(connector).await.unwrap()).await);

        let direct = endpoint.connect().await.unwrap();
        let connected = endpoint.tunnel_with_connector(true).connect_with_connector(connector).await.unwrap();
        for channel in [direct, connected] {
            // While the tunnel opens, calls may take gRPC.
            while !takes_the_tunnel(&channel).await {}
        }
    };

    let (stop, stopped) = tokio::sync::oneshot::channel();
    let server = axum::serve(listener, app).with_graceful_shutdown(async { _ = stopped.await });
    let server = tokio::spawn(server.into_future());
    calls.await;
    stop.send(()).unwrap();
    server.await.unwrap().unwrap();
    drained.await;
}

#[tokio::test(flavor = "multi_thread")]
async fn axum_serves_grpc_and_the_tunnel_on_one_port() {
    tokio::time::timeout(Duration::from_secs(120), program()).await.expect("it ends");
}
