use std::{fs, time::Duration};

use tokio_stream::StreamExt;
use tonic::{
    Code, Request, Response, Status, Streaming,
    codec::CompressionEncoding::Gzip,
    codegen::BoxStream,
    service::{InterceptorLayer, Routes},
    transport::{Identity, Server, ServerTlsConfig, server::TcpIncoming},
    tunnel::{Caller, Tunnel},
};
use tower::Layer;

use crate::{
    Outcome, block,
    blocks::{
        Block,
        blocks_server::{Blocks, BlocksServer},
    },
};

struct Store;

#[tonic::async_trait]
impl Blocks for Store {
    type ExportStream = BoxStream<Block>;
    type FollowStream = Streaming<Block>;

    async fn echo(&self, request: Request<Block>) -> Result<Response<Block>, Status> {
        assert!(tokio::task::try_id().is_some(), "a handler runs in a task of tokio");
        let (metadata, extensions, block) = request.into_parts();
        if metadata.contains_key("hang") {
            std::future::pending::<()>().await;
        }
        if metadata.contains_key("fail") {
            return Err(Status::with_details(Code::Aborted, "100 % défunt", block.data));
        }

        let mut response = Response::new(block);
        for value in metadata.get_all_bin("mark-bin") {
            response.metadata_mut().append_bin("mark-bin", value.clone());
        }
        let caller = extensions.get::<Caller>();
        if let Some(transport) = caller.and_then(Caller::transport) {
            response.metadata_mut().insert("transport", transport.to_string().parse().unwrap());
        }
        if caller.and_then(Caller::certificate).is_some() {
            response.metadata_mut().insert("certified", 1.into());
        }
        Ok(response)
    }

    async fn export(&self, request: Request<Block>) -> Result<Response<Self::ExportStream>, Status> {
        let Block { number, data } = request.into_inner();
        let end = (!data.is_empty()).then(|| Err(Status::data_loss("the rest is lost")));
        Ok(Response::new(Box::pin(tokio_stream::iter((0..number).map(block).map(Ok).chain(end)))))
    }

    async fn import(&self, request: Request<Streaming<Block>>) -> Result<Response<Block>, Status> {
        let mut blocks = request.into_inner();
        let mut number = 0;
        while let Some(next) = blocks.next().await {
            assert!(next? == block(number), "block {number} has changed");
            number += 1;
        }
        Ok(Response::new(Block { number, ..Block::default() }))
    }

    async fn follow(&self, request: Request<Streaming<Block>>) -> Result<Response<Self::FollowStream>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}

fn admit(request: Request<()>) -> Result<Request<()>, Status> {
    if request.metadata().contains_key("stranger") {
        return Err(Status::unauthenticated("who are you"));
    }
    Ok(request)
}

async fn end_of_input() {
    tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await.unwrap();
}

pub async fn serve(way: &str) -> Outcome {
    let service = BlocksServer::new(Store).accept_compressed(Gzip).send_compressed(Gzip);
    let layer = InterceptorLayer::new(admit);
    if way == "own-server" {
        let tunnel = Tunnel::new(layer.layer(Routes::new(service)));
        let server = ucrpc_rpc::Server::builder().service(tunnel).listen("auto://127.0.0.1:0").start()?;
        println!("{}", server.address().to_string().rsplit(':').next().unwrap());
        end_of_input().await;
        server.shutdown(Duration::from_secs(5)).await;
        return Ok(());
    }

    let builder = match way {
        "tls" => Server::builder().tls(crate::tls()?),
        "tls-config" => {
            let identity = Identity::from_pem(fs::read("tls.crt")?, fs::read("tls.key")?);
            Server::builder().tls_config(ServerTlsConfig::new().identity(identity))?
        }
        _ => Server::builder(),
    };
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    println!("{}", incoming.local_addr()?.port());
    Ok(builder.layer(layer).add_service(service).serve_with_incoming_shutdown(incoming, end_of_input()).await?)
}
