//! The service on ucrpc's server.

use futures_util::StreamExt;
use ucrpc::{CallContext, Channel, Status, Streaming, Tls};
use ucrpc_http::Http;

use super::common::{Headers, Setting, TOKEN, stream};
use crate::{
    child::{
        caller,
        errand::Errand,
        feed::Feed,
        proto::wide::{
            Count, Msg,
            wide_client::WideClient,
            wide_server::{Wide, WideServer},
        },
    },
    job::{CERTIFICATE_FILE, Job, KEY_FILE, Server},
    workload::{Work, Workload},
};

/// Starts a server that runs until the process ends, and returns its address.
pub(crate) async fn start(job: &'static Job<Server>) -> caller::Result<String> {
    let workload = &job.workload;
    let upstream = match (workload.work, job.targets.first()) {
        (Work::Proxy, Some(address)) => Some(WideClient::connect(format!("tcp://{address}")).await?),
        _ => None,
    };
    let service = Service { workload, feed: Feed::new(workload)?, errand: Errand::of(job), upstream };

    let mut builder = ucrpc::Server::builder().service(WideServer::new(service));
    match job.library {
        Server::Concurrent => builder = builder.concurrent(true),
        Server::Http => builder = builder.protocol(Http::new().grpc(true).json(true)),
        _ => {}
    }
    if workload.tls {
        builder = builder.tls(Tls::from_files(CERTIFICATE_FILE, KEY_FILE)?);
    }
    if workload.metadata {
        builder = builder.interceptor(Headers).authenticate(|token| {
            if token == TOKEN.as_bytes() { Ok(()) } else { Err(Status::unauthenticated("the token is wrong")) }
        });
    }
    let server = Box::leak(Box::new(builder.listen("auto://127.0.0.1:0").start()?));
    Ok(server.address().host_port().ok_or("the server has no port")?.to_string())
}

struct Service {
    workload: &'static Workload,
    feed: &'static Feed,
    errand: Option<Errand>,
    /// The server that a proxy forwards to.
    upstream: Option<WideClient<Channel>>,
}

impl Wide for Service {
    async fn echo(&self, cx: &mut CallContext, message: Msg) -> Result<Msg, Status> {
        match self.workload.codec.map(Setting::from) {
            Some(Setting::Compress(compress)) => cx.response.compress = compress,
            Some(Setting::Checksum(checksum)) => cx.response.checksum = checksum,
            None => {}
        }
        match (&self.upstream, &self.errand) {
            (Some(upstream), _) => Ok(upstream.echo(message).await?.into_message()),
            (_, Some(errand)) => errand.run(message).await.map_err(|error| Status::internal(error.to_string())),
            _ if self.workload.work == Work::Fail => Err(Status::not_found("no such key")),
            _ => Ok(message),
        }
    }

    async fn down(&self, _cx: &mut CallContext, count: Count) -> Result<Streaming<Msg>, Status> {
        match &self.upstream {
            Some(upstream) => upstream.down(count).await,
            None => Ok(stream(self.feed, count.messages)),
        }
    }

    async fn up(&self, _cx: &mut CallContext, mut messages: Streaming<Msg>) -> Result<Count, Status> {
        let mut intact = 0;
        while let Some(message) = messages.next().await {
            intact += u32::from(self.feed.has_sent(intact, &message?));
        }
        Ok(Count { messages: intact })
    }

    async fn both(&self, _cx: &mut CallContext, messages: Streaming<Msg>) -> Result<Streaming<Msg>, Status> {
        // A handler that looks at the messages has to decode and encode them, as tonic always does.
        Ok(Streaming::new(messages.map(|message| message)))
    }
}
