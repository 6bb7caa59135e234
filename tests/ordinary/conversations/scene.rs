//! A server with the planned settings, and a client behind a proxy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt, future::ready};
use tokio::sync::oneshot;
use ucrpc::raw::streaming::StreamConfig;
use ucrpc::{Channel, Server, Status, Streaming, Tls};

use super::party::{Party, Writer};
use super::plan::{Handler, Kind, Limit, Settings};
use super::service::Service;
use crate::case::{EchoRequest, HANDLERS_ON, ON_RUNTIME, Over, TCP, echo_client::EchoClient, echo_server::EchoServer};
use crate::serving::LONG;
use crate::sides::proxy::Proxy;
use crate::sides::scene::{LARGE, content, echo, port};

/// The attachment of a request, which counts for as long as anybody holds it.
struct Counted {
    bytes: Bytes,
    _count: Arc<()>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn serve(over: &Over, tls: Option<&Tls>, settings: Settings, service: Service) -> Server {
    let mut server = (over.server)(Server::builder()).service(EchoServer::new(service));
    if let Some(tls) = tls {
        server = server.tls(tls.clone());
    }
    if settings.is_combined {
        server = server.concurrent(true);
    }
    if let Some(max) = settings.blocking {
        server = server.all_methods_blocking(true).max_workers(max);
    }

    let server = match settings.limit {
        None => server,
        Some(Limit::Calls(max)) => server.max_concurrency(max),
        Some(Limit::CallsOf(method, max)) => server.max_method_concurrency("Echo", method, max),
        Some(Limit::Bytes(max)) => server.max_running_bytes(max),
        Some(Limit::Streams(max)) => server.max_streams(max),
    };
    server.listen(over.listen).start().unwrap()
}

pub struct Scene {
    pub server: Server,
    pub proxy: Arc<Proxy>,
    pub client: EchoClient,
    pub service: Service,
    /// Those that apply to this kind of server.
    pub settings: Settings,
    attachments: Arc<()>,
}

impl Scene {
    /// With a concurrent server, the side connection is open.
    pub async fn new(over: &Over) -> Self {
        Self::with(over, None, Settings::default()).await
    }

    pub async fn with(over: &Over, tls: Option<&Tls>, mut settings: Settings) -> Self {
        let has_sides = over.name.ends_with("+concurrent");
        settings.is_native &= over.listen == TCP.listen;
        settings.is_combined &= [HANDLERS_ON.name, ON_RUNTIME.name].contains(&over.name);
        let has_workers = has_sides || (settings.is_combined && over.name == ON_RUNTIME.name);
        settings.blocking.take_if(|_| !has_workers);

        let service = Service::default();
        let server = serve(over, tls, settings, service.clone());
        let proxy = Proxy::start(port(&server)).await;

        let scheme = if settings.is_native { "auto" } else { server.address().scheme() };
        let mut channel = Channel::builder(format!("{scheme}://localhost:{}", proxy.port));
        if let Some(tls) = tls {
            channel = channel.tls(tls.clone());
        }
        let channel = channel.timeout(LONG).connect().await.unwrap();
        channel.connected().await.unwrap();
        assert_eq!(channel.transports(), [over.transport]);

        let client = EchoClient::new(channel);
        while has_sides && !settings.is_cold && server.stats().side_connections == 0 {
            echo(client.clone(), 0, LARGE / 16).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }

        let scene = Self { server, proxy, client, service, settings, attachments: Arc::default() };
        scene.round_trips().await;
        scene
    }

    /// Lets both ends handle all that is on the main connection. The small frames also make the next large ones leave it.
    pub async fn round_trips(&self) {
        for _ in 0..5 {
            echo(self.client.clone(), 0, 10).await.unwrap();
        }
    }

    /// Returns true if the attachment of any request has not been dropped.
    pub fn holds_attachments(&self) -> bool {
        Arc::strong_count(&self.attachments) > 1
    }

    /// Announces a call with a quick handler. Returns its index, and what receives the server's party.
    pub fn expect(&self) -> (usize, oneshot::Receiver<Party>) {
        let (call, party) = self.service.expect(Handler::default(), Arc::default());
        (call.index, party)
    }

    /// Makes that call, with an attachment of `len` bytes, and returns the client's party.
    pub async fn call(&self, index: usize, kind: Kind, len: usize, timeout: Duration) -> Result<Party, Status> {
        let attachment = Bytes::from_owner(Counted { bytes: content(index, len), _count: self.attachments.clone() });
        macro_rules! call {
            ($method:ident, $request:expr) => {{
                let call = self.client.$method($request).metadata("index", index.to_string());
                call.attachment(attachment).timeout(timeout).max_attempts(1)
            }};
        }

        let (sender, requests) = Streaming::channel(2);
        let (responses, writer) = match kind {
            Kind::Call => {
                let response = call!(echo, EchoRequest::default()).await?;
                assert!(*response.attachment() == content(index, len));
                (Streaming::iter([Ok(response.into_message())]), Writer::None)
            }
            Kind::Bytes => {
                let (response, stream) =
                    call!(echo, EchoRequest::default()).open_stream(StreamConfig::default()).await?;
                assert!(*response.attachment() == content(index, len));
                return Ok(stream.into());
            }
            Kind::Chat => (call!(chat, requests).await?, Writer::Requests(sender)),
            Kind::Download => (call!(list, EchoRequest::default()).await?, Writer::None),
            Kind::Upload => {
                // The response is the end of a stream without messages. Reading that stream drives the upload.
                let response = call!(join, requests).into_future().into_stream();
                (Streaming::new(response.try_filter_map(|_| ready(Ok(None)))), Writer::Requests(sender))
            }
        };
        Ok(Party { reader: Streaming::new(responses.map_ok(|response| response.payload)), writer })
    }
}
