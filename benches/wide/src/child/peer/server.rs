//! The service on tonic's server.

use std::fs;

use futures_util::{StreamExt, stream::BoxStream};
use tonic::{
    Request, Response, Status, Streaming,
    codec::CompressionEncoding,
    transport::{self, Channel, Identity, ServerTlsConfig, server::TcpIncoming},
};

use super::common::{CONNECTION_WINDOW, MAX_FRAME, MAX_MESSAGE, Outgoing, STREAM_WINDOW, client, endpoint, headers};
use crate::{
    child::{
        caller,
        errand::Errand,
        feed::Feed,
        proto::{
            wide::{Count, Msg},
            wide_tonic::{
                wide_client::WideClient,
                wide_server::{Wide, WideServer},
            },
        },
    },
    job::{CERTIFICATE_FILE, Job, KEY_FILE, Server},
    workload::{Codec, Work, Workload},
};

/// Starts a server that runs until the process ends, and returns its address.
pub(crate) async fn start(job: &'static Job<Server>) -> caller::Result<String> {
    let workload = &job.workload;
    let upstream = match (workload.work, job.targets.first()) {
        (Work::Proxy, Some(address)) => Some(client(endpoint(address, workload)?.connect().await?, workload)),
        _ => None,
    };
    let service = Service { workload, feed: Feed::new(workload)?, errand: Errand::of(job), upstream };
    let mut service = WideServer::new(service).max_decoding_message_size(MAX_MESSAGE);
    if workload.codec == Some(Codec::Gzip) {
        service = service.send_compressed(CompressionEncoding::Gzip).accept_compressed(CompressionEncoding::Gzip);
    }

    let mut server = transport::Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .max_concurrent_streams(None);
    if workload.tls {
        let identity = Identity::from_pem(fs::read(CERTIFICATE_FILE)?, fs::read(KEY_FILE)?);
        server = server.tls_config(ServerTlsConfig::new().identity(identity))?;
    }
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let address = incoming.local_addr()?.to_string();
    tokio::spawn(server.serve_with_incoming(service, incoming));
    Ok(address)
}

struct Service {
    workload: &'static Workload,
    feed: &'static Feed,
    errand: Option<Errand>,
    /// The server that a proxy forwards to.
    upstream: Option<WideClient<Channel>>,
}

#[tonic::async_trait]
impl Wide for Service {
    type DownStream = BoxStream<'static, Result<Msg, Status>>;
    type BothStream = Streaming<Msg>;

    async fn echo(&self, request: Request<Msg>) -> Result<Response<Msg>, Status> {
        let has = |(key, value): (&str, &str)| request.metadata().get(key).is_some_and(|got| got == value);
        if self.workload.metadata && !headers().all(has) {
            return Err(Status::permission_denied("the metadata is wrong"));
        }
        let message = request.into_inner();
        Ok(Response::new(match (&self.upstream, &self.errand) {
            (Some(upstream), _) => upstream.clone().echo(message).await?.into_inner(),
            (_, Some(errand)) => errand.run(message).await.map_err(Status::from_error)?,
            _ if self.workload.work == Work::Fail => return Err(Status::not_found("no such key")),
            _ => message,
        }))
    }

    async fn down(&self, request: Request<Count>) -> Result<Response<Self::DownStream>, Status> {
        let count = request.into_inner();
        Ok(Response::new(match &self.upstream {
            Some(upstream) => upstream.clone().down(count).await?.into_inner().boxed(),
            None => Outgoing::new(self.feed, count.messages).map(Ok).boxed(),
        }))
    }

    async fn up(&self, request: Request<Streaming<Msg>>) -> Result<Response<Count>, Status> {
        let (mut messages, mut intact) = (request.into_inner(), 0);
        while let Some(message) = messages.message().await? {
            intact += u32::from(self.feed.has_sent(intact, &message));
        }
        Ok(Response::new(Count { messages: intact }))
    }

    async fn both(&self, request: Request<Streaming<Msg>>) -> Result<Response<Self::BothStream>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}
