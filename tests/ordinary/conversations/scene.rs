//! A server whose handlers hand their end of each stream to the test, and a client behind a proxy.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, TryStreamExt, future::ready};
use tokio::sync::oneshot;
use ucrpc::raw::{service::StreamOffer, streaming::StreamConfig};
use ucrpc::{CallContext, Channel, Code, Server, Status, Streaming, Tls};

use super::party::{Party, Writer};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient, echo_server::Echo};
use crate::serving::{LONG, serve};
use crate::sides::proxy::Proxy;
use crate::sides::scene::{LARGE, content, echo, port};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Bytes,
    Chat,
    Download,
    Upload,
}

/// The party that ends the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leader {
    Client,
    Server,
}

pub const SHAPES: &[(Kind, Leader)] = &[
    (Kind::Bytes, Leader::Client),
    (Kind::Bytes, Leader::Server),
    (Kind::Chat, Leader::Client),
    (Kind::Chat, Leader::Server),
    (Kind::Download, Leader::Server),
    (Kind::Upload, Leader::Client),
];

/// What a handler does before it opens its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handler {
    Quick,
    Awaits,
    Blocks,
}

/// A call that the test has announced. Its metadata has its index.
type Expected = Option<(Handler, oneshot::Sender<Party>)>;

#[derive(Clone, Default)]
struct Service(Arc<Mutex<Vec<Expected>>>);

impl Service {
    async fn begin(&self, cx: &mut CallContext) -> oneshot::Sender<Party> {
        let index: usize = cx.metadata().get("index").unwrap().parse().unwrap();
        let (handler, test) = self.0.lock().unwrap()[index].take().expect("a call runs once");
        match handler {
            Handler::Quick => {}
            Handler::Awaits => tokio::time::sleep(Duration::from_millis(1)).await,
            Handler::Blocks => std::thread::sleep(Duration::from_millis(3)),
        }
        test
    }
}

impl Echo for Service {
    async fn echo(&self, cx: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        if let Ok(offer) = StreamOffer::from_context(cx) {
            let test = self.begin(cx).await;
            _ = test.send(offer.accept(cx, StreamConfig::default())?.into());
        }

        let attachment = cx.take_attachment();
        cx.set_attachment(attachment);
        Ok(EchoResponse::default())
    }

    async fn chat(&self, cx: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        let (sender, responses) = Streaming::channel(2);
        let reader = Streaming::new(all.map_ok(|request| request.payload));
        _ = self.begin(cx).await.send(Party { reader, writer: Writer::Responses(sender) });
        Ok(responses)
    }

    async fn list(&self, cx: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        self.chat(cx, Streaming::iter([])).await
    }

    async fn join(&self, cx: &mut CallContext, all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let (sender, returns) = oneshot::channel();
        let reader = Streaming::new(all.map_ok(|request| request.payload));
        _ = self.begin(cx).await.send(Party { reader, writer: Writer::Response(sender) });
        returns.await.map_err(|_| Status::new(Code::EIO, "as planned"))?;
        Ok(EchoResponse::default())
    }
}

pub struct Scene {
    pub server: Server,
    pub proxy: Arc<Proxy>,
    pub client: EchoClient,
    service: Service,
}

impl Scene {
    /// With a concurrent server, the side connection is open.
    pub async fn new(over: &Over, tls: Option<&Tls>) -> Self {
        let service = Service::default();
        let mut server = Server::builder();
        if let Some(tls) = tls {
            server = server.tls(tls.clone());
        }
        let server = serve(over, server, service.clone());
        let proxy = Proxy::start(port(&server)).await;

        let mut channel = Channel::builder(format!("{}://localhost:{}", server.address().scheme(), proxy.port));
        if let Some(tls) = tls {
            channel = channel.tls(tls.clone());
        }
        let channel = channel.timeout(LONG).connect().await.unwrap();
        channel.connected().await.unwrap();
        assert_eq!(channel.transports(), [over.transport]);

        let client = EchoClient::new(channel);
        while over.name.ends_with("+concurrent") && server.stats().side_connections == 0 {
            echo(client.clone(), 0, LARGE / 8).await.unwrap();
        }

        let scene = Self { server, proxy, client, service };
        scene.round_trips().await;
        scene
    }

    /// Lets both ends handle all that is on the main connection. The small frames also make the next large ones leave it.
    pub async fn round_trips(&self) {
        for _ in 0..5 {
            echo(self.client.clone(), 0, 10).await.unwrap();
        }
    }

    /// Announces a call. Returns its index, and what receives the server's party.
    pub fn expect(&self, handler: Handler) -> (usize, oneshot::Receiver<Party>) {
        let (sender, receiver) = oneshot::channel();
        let mut expected = self.service.0.lock().unwrap();
        expected.push(Some((handler, sender)));
        (expected.len() - 1, receiver)
    }

    /// Makes that call, with an attachment of `len` bytes, and returns the client's party.
    pub async fn call(&self, index: usize, kind: Kind, len: usize, timeout: Duration) -> Result<Party, Status> {
        macro_rules! call {
            ($method:ident, $request:expr) => {{
                let call = self.client.$method($request).metadata("index", index.to_string());
                call.attachment(content(index, len)).timeout(timeout).max_attempts(1)
            }};
        }

        let (sender, requests) = Streaming::channel(2);
        let (responses, writer) = match kind {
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
