//! A server with the planned settings, and a client behind a proxy.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt, future::ready};
use tokio::sync::oneshot;
use ucrpc::raw::__private::force_flows;
use ucrpc::raw::call::{CallOptions, Deadline, MethodName};
use ucrpc::raw::streaming::StreamConfig;
use ucrpc::raw::{__private::tunnel, client::RawCall, wire::MessageBuf};
use ucrpc::transport::{ConnectionConfig, ListenConfig};
use ucrpc::{Channel, Server, Status, Streaming, Tls};

use super::party::{Party, Writer};
use super::plan::{FirstSide, Handler, Kind, Limit, Settings, Windows};
use super::service::Service;
use crate::case::{EchoRequest, HANDLERS_ON, ON_RUNTIME, Over, TCP, echo_client::EchoClient, echo_server::EchoServer};
use crate::serving::LONG;
use crate::sides::proxy::{Delays, Proxy};
use crate::sides::scene::{LARGE, content, echo, port};

/// Enough for anything on a busy machine, and less than the timeout of calls.
pub const PATIENCE: Duration = Duration::from_secs(30);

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

impl Windows {
    pub fn of_streams(self) -> StreamConfig {
        // The model needs a window that does not grow.
        let config = StreamConfig::default();
        config.window(self.stream.unwrap_or(config.window))
    }

    fn of_connections(self) -> ConnectionConfig {
        let mut config = ConnectionConfig::default();
        if let Some(frames) = self.frames {
            config = config.recv_window_frames(frames).send_queue_frames(frames);
        }
        if let Some(bytes) = self.bytes {
            config = config.recv_window_bytes(bytes).send_queue_bytes(bytes);
        }
        config
    }
}

pub fn has_sides(over: &Over) -> bool {
    over.name.ends_with("+concurrent")
}

fn serve(over: &Over, tls: Option<&Tls>, settings: Settings, service: Service) -> Server {
    let windows = settings.server_windows;
    let mut server = (over.server)(Server::builder())
        .service(EchoServer::new(service))
        .transport(ListenConfig::default().connection(windows.of_connections()))
        .stream_window(windows.of_streams().window);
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

pub struct PlannedPair {
    pub server: Server,
    pub proxy: Arc<Proxy>,
    pub client: EchoClient,
    pub service: Service,
    /// Those that apply to this kind of server.
    pub settings: Settings,
    over: &'static Over,
    tls: Option<Tls>,
    /// It refuses the side connections of the first round.
    stranger: Option<Server>,
    attachments: Arc<()>,
}

impl Drop for PlannedPair {
    fn drop(&mut self) {
        self.proxy.close();
    }
}

impl PlannedPair {
    /// With a concurrent server, the side connection is open.
    pub async fn new(over: &'static Over) -> Self {
        Self::with(over, None, Settings::default()).await
    }

    pub async fn with(over: &'static Over, tls: Option<&Tls>, mut settings: Settings) -> Self {
        settings.is_native &= over.listen == TCP.listen;
        settings.is_combined &= [HANDLERS_ON.name, ON_RUNTIME.name].contains(&over.name);
        let has_workers = has_sides(over) || (settings.is_combined && over.name == ON_RUNTIME.name);
        settings.blocking.take_if(|_| !has_workers);

        force_flows(settings.flows);
        let service = Service::new(settings);
        let server = serve(over, tls, settings, service.clone());
        let proxy = Proxy::start(port(&server)).await;
        let is_misled = (has_sides(over) || settings.flows > 0) && settings.first_side == FirstSide::IsRefused;
        let stranger = is_misled.then(|| serve(over, tls, settings, Service::default()));
        proxy.sides_to.store(port(stranger.as_ref().unwrap_or(&server)), SeqCst);

        let scheme = if settings.is_native { "auto" } else { server.address().scheme() };
        let mut channel = Channel::builder(format!("{scheme}://localhost:{}", proxy.port))
            .transport(settings.client_windows.of_connections())
            .stream_window(settings.client_windows.of_streams().window);
        if let Some(tls) = tls {
            channel = channel.tls(tls.clone());
        }
        let channel = channel.timeout(LONG).connect().await.unwrap();
        channel.connected().await.unwrap();
        assert_eq!(channel.transports(), [over.transport]);

        let client = EchoClient::new(channel);
        let tls = tls.cloned();
        let mut scene =
            Self { server, proxy, client, service, settings, over, tls, stranger, attachments: Arc::default() };
        if settings.first_side == FirstSide::IsOpen {
            scene.recover().await;
        }
        scene.round_trips().await;
        scene
    }

    /// Starts another server, which gets the new connections.
    pub fn successor(&self) -> Server {
        let server = serve(self.over, self.tls.as_ref(), self.settings, self.service.clone());
        for to in [&self.proxy.mains_to, &self.proxy.sides_to] {
            to.store(port(&server), SeqCst);
        }
        server
    }

    /// Waits until calls take the fastest transport, and the side connections are open.
    pub async fn recover(&mut self) {
        self.stranger = None;
        self.proxy.sides_to.store(port(&self.server), SeqCst);
        *self.proxy.delays.lock().unwrap() = Delays::default();

        let began = Instant::now();
        force_flows(self.settings.flows);
        let sides = self.settings.flows.max(has_sides(self.over).into());
        let lacks_side = || self.server.stats().side_connections < sides as u64;
        loop {
            if lacks_side() && !has_sides(self.over) {
                self.stream_large_message().await;
            }
            // A large request follows those that are still on their way over the side connection.
            let echoed = echo(self.client.clone(), 0, if has_sides(self.over) { LARGE / 16 } else { 10 }).await;
            if echoed.is_ok() && !lacks_side() && self.client.caller().transports() == [self.over.transport] {
                return;
            }
            assert!(began.elapsed() < PATIENCE, "the channel does not recover: {echoed:?}, {:?}", self.server.stats());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Only that makes an ordered server offer flows. A connection that has just broken may lose it.
    async fn stream_large_message(&self) {
        let (index, server) = self.expect();
        let Ok(mut client) = self.call(index, Kind::Bytes, 0, LONG, false).await else { return };
        client.writer.send(content(0, LARGE / 16)).await;
        server.await.unwrap().reader.next().await;
        client.reader.next().await;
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
    pub async fn call(
        &self,
        index: usize,
        kind: Kind,
        len: usize,
        timeout: Duration,
        retries: bool,
    ) -> Result<Party, Status> {
        let attachment = Bytes::from_owner(Counted { bytes: content(index, len), _count: self.attachments.clone() });
        let attempts = if retries { 4 } else { 1 };
        macro_rules! call {
            ($method:ident, $request:expr) => {{
                let call = self.client.$method($request).metadata("index", index.to_string());
                call.attachment(attachment).timeout(timeout).max_attempts(attempts)
            }};
        }

        let (sender, requests) = Streaming::channel(self.settings.queue());
        let (responses, writer) = match kind {
            Kind::Call => {
                let response = call!(echo, EchoRequest::default()).await?;
                assert!(*response.attachment() == content(index, len));
                (Streaming::iter([Ok(response.into_message())]), Writer::None)
            }
            Kind::Bytes if self.settings.pushes_streams => {
                let mut options = CallOptions::default();
                options.metadata.insert("index", index.to_string()).unwrap();
                options.metadata.insert("push", "yes").unwrap();
                options.attachment = attachment.into();
                options.deadline = Deadline::at(Instant::now() + timeout);
                options.max_attempts = Some(attempts);

                let method = MethodName::from_static("ucrpc.example.Echo", "Echo");
                let call = RawCall { method, message: MessageBuf::with_capacity(0, 0), options };
                let (response, stream) = tunnel::offer(self.client.caller(), call).await?;
                assert!(response.attachment == content(index, len));
                return Ok(stream.unwrap().into());
            }
            Kind::Bytes => {
                let config = self.settings.client_windows.of_streams();
                let (response, stream) = call!(echo, EchoRequest::default()).open_stream(config).await?;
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
