//! A concurrent server, a proxy in front of it, and a client whose calls check their bytes.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock, Mutex};

use bytes::Bytes;
use futures_util::TryStreamExt;
use testkit::wait::until;
use tokio::sync::watch;
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::{ByteStream, StreamConfig};
use ucrpc::{CallContext, Channel, ChannelBuilder, Server, ServerBuilder, Status, Streaming};

use super::proxy::Proxy;
use crate::case::echo_client::EchoClient;
use crate::case::echo_server::{Echo, EchoServer};
use crate::case::{EchoRequest, EchoResponse, Over, UCX, VERBS};
use crate::serving::LONG;

pub const MIB: usize = 1 << 20;

/// So long a message takes a side connection whenever there is one.
pub const LARGE: usize = 2 * MIB;

/// Up to 8 MiB of bytes that differ for each `seed`.
pub fn content(seed: usize, len: usize) -> Bytes {
    static ALL: LazyLock<Bytes> = LazyLock::new(|| {
        let mut all = vec![0; 9 * MIB];
        fastrand::Rng::with_seed(1).fill(&mut all);
        all.into()
    });
    ALL.slice(seed % MIB..).slice(..len)
}

#[derive(Default)]
pub struct State {
    pub gate: watch::Sender<bool>,
    /// How many handlers have reached the gate.
    pub waited: AtomicUsize,
    /// The number of messages of the last stream that a client has sent completely and in order.
    pub joined: AtomicUsize,
    /// The server's end of the last byte stream.
    pub accepted: Mutex<Option<ByteStream>>,
}

struct Service(Arc<State>);

/// A request that makes its handler wait for the gate.
pub fn gated() -> EchoRequest {
    EchoRequest { fail_with: 1, ..EchoRequest::default() }
}

/// A request for an attachment of `len` bytes.
pub fn asking_for(len: usize) -> EchoRequest {
    EchoRequest { sleep_ms: len as u32, ..EchoRequest::default() }
}

/// The message with this number in a stream. Its first is small, and then large and small ones alternate.
pub fn nth(number: usize) -> Bytes {
    content(number, [10, 300_000, 0, LARGE, 40_000][number % 5])
}

impl Echo for Service {
    /// Returns the attachment, or else one of `sleep_ms` bytes. The payload names the peer.
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.fail_with == 1 {
            self.0.waited.fetch_add(1, SeqCst);
            _ = self.0.gate.subscribe().wait_for(|is_open| *is_open).await;
        }
        if request.payload == "byte stream" {
            let stream = StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?;
            *self.0.accepted.lock().unwrap() = Some(stream);
        }
        let attachment = match (cx.attachment_len(), request.sleep_ms as usize) {
            (0, len) => content(len, len),
            (len, _) if request.payload == "on demand" => cx.receive_attachment(vec![0; len]).await?.freeze(),
            _ if request.payload == "no echo" => Bytes::new(),
            _ => cx.take_attachment(),
        };
        cx.set_attachment(attachment);
        let peer = cx.peer();
        Ok(EchoResponse { payload: format!("{:?} {:?}", peer.address(), peer.identity::<usize>()).into() })
    }

    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::iter((0..request.sleep_ms as usize).map(|number| Ok(EchoResponse { payload: nth(number) }))))
    }

    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(all.map_ok(|request| EchoResponse { payload: request.payload })))
    }

    async fn join(&self, cx: &mut CallContext, all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let reading = read_all(all, self.0.clone());
        // A handler is dropped when its client goes, even if it has messages left to read. A task of its own is not.
        if cx.metadata().get("in-task").is_some() { tokio::spawn(reading).await.unwrap() } else { reading.await }
    }
}

async fn read_all(mut all: Streaming<EchoRequest>, state: Arc<State>) -> Result<EchoResponse, Status> {
    let mut count = 0;
    while let Some(request) = all.next().await {
        if request?.payload != nth(count) {
            return Err(Status::invalid_argument(format!("message {count} is wrong")));
        }
        count += 1;
        state.joined.store(count, SeqCst);
    }
    Ok(EchoResponse { payload: count.to_string().into() })
}

pub fn serve(over: &Over, state: &Arc<State>, settings: impl FnOnce(ServerBuilder) -> ServerBuilder) -> Server {
    let server = Server::builder().service(EchoServer::new(Service(state.clone()))).concurrent(true);
    let address = if over.name == VERBS.name { UCX.listen } else { over.listen };
    settings(server).listen(address).start().unwrap()
}

pub fn port(server: &Server) -> u16 {
    server.address().host_port().unwrap().port
}

pub struct Scene {
    pub server: Server,
    pub state: Arc<State>,
    pub proxy: Arc<Proxy>,
    pub client: EchoClient,
}

impl Scene {
    /// A scene whose side connection is open.
    pub async fn new(over: &Over) -> Self {
        let scene = Self::with(over, |server| server, |channel| channel).await;
        scene.open_side().await;
        scene
    }

    pub async fn with(
        over: &Over,
        server: impl FnOnce(ServerBuilder) -> ServerBuilder,
        channel: impl FnOnce(ChannelBuilder) -> ChannelBuilder,
    ) -> Self {
        let state = Arc::<State>::default();
        let server = serve(over, &state, server);
        let proxy = Proxy::start(port(&server));
        let address = format!("{}://localhost:{}", server.address().scheme(), proxy.relay.port());
        let channel = channel(Channel::builder(address).timeout(LONG)).connect().await.unwrap();
        channel.connected().await.unwrap();
        assert_eq!(channel.transports(), [over.transport]);
        Self { server, state, proxy, client: EchoClient::new(channel) }
    }

    pub fn sides(&self) -> u64 {
        self.server.stats().side_connections
    }

    /// Makes large calls until a side connection is open, and the client knows that.
    pub async fn open_side(&self) {
        while self.sides() == 0 {
            download(self.client.clone(), LARGE).await.unwrap();
        }
        // The second response is behind the server's confirmation.
        for _ in 0..2 {
            download(self.client.clone(), 10).await.unwrap();
        }
    }

    /// Returns the client's and the server's end of a new byte stream.
    pub async fn byte_stream(&self) -> [ByteStream; 2] {
        let request = EchoRequest { payload: "byte stream".into(), ..EchoRequest::default() };
        let (_, own) = self.client.echo(request).open_stream(StreamConfig::default()).await.unwrap();
        [own, self.state.accepted.lock().unwrap().take().unwrap()]
    }

    pub async fn until_held(&self, directions: usize) {
        until("the proxy holds large frames", || self.proxy.held() == directions).await;
    }
}

/// Sends `len` bytes there and back, and returns what the handler says about its peer.
pub async fn echo(client: EchoClient, seed: usize, len: usize) -> Result<Bytes, Status> {
    let response = client.echo(EchoRequest::default()).attachment(content(seed, len)).await?;
    assert!(*response.attachment() == content(seed, len), "an echo of {len} bytes is wrong");
    Ok(response.message.payload)
}

pub async fn download(client: EchoClient, len: usize) -> Result<(), Status> {
    let response = client.echo(EchoRequest { sleep_ms: len as u32, ..EchoRequest::default() }).await?;
    assert!(*response.attachment() == content(len, len), "a download of {len} bytes is wrong");
    Ok(())
}

pub fn message(number: usize) -> EchoRequest {
    EchoRequest { payload: nth(number), ..EchoRequest::default() }
}

pub async fn stream_up(client: EchoClient, count: usize) -> Result<(), Status> {
    let response = client.join(Streaming::iter((0..count).map(|number| Ok(message(number))))).await?;
    assert_eq!(response.payload, count.to_string());
    Ok(())
}

pub async fn stream_down(client: EchoClient, count: usize) -> Result<(), Status> {
    let mut all = client.list(EchoRequest { sleep_ms: count as u32, ..EchoRequest::default() }).await?;
    for number in 0..count {
        assert!(all.next().await.expect("another message")?.payload == nth(number), "message {number} is wrong");
    }
    all.next().await.transpose().map(|more| assert!(more.is_none()))
}
