//! The program that users write: an echo server and its callers, on tokio and with the default settings.
//!
//! This package counts its instructions, and `benches/peers` includes this file to time it next to other libraries.

use std::{
    str::FromStr,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use futures_util::stream::{self, StreamExt};
use tokio::sync::{Mutex, mpsc, oneshot};
use ucrpc::{
    Bytes, CallContext, Channel, ClientInterceptor, Dispatcher, Server, ServerBuilder, ServerInterceptor, SharedBuf,
    Status, Streaming,
    raw::{Place, client::RawCall, streaming::StreamSender},
};

pub(crate) mod proto {
    #![allow(missing_docs, unreachable_pub, reason = "generated")]
    ucrpc::include_proto!("ucrpc.program");
}
use proto::{
    Payload,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

/// Long enough for a busy machine and valgrind.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// How often a new channel is asked whether it has changed its transport.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

const BLOCK: usize = 1 << 20;

const BURST: usize = 1024;

const WORK: Duration = Duration::from_micros(20);

/// Which features the program uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// None, as in the README.
    Bare,
    /// A `fmt` subscriber at `info`, a timeout, two metadata entries, an interceptor on each side, the status pages, and a
    /// tokio `Mutex` in the handler.
    Usual,
    /// The handler waits for the answer of a tokio task.
    Waiting,
    /// The payload travels as an attachment.
    Attachment,
    /// Each caller has a stream in both directions. It sends a message, and awaits the echo.
    Stream,
    /// A call is one message of a stream, whose server has [`BURST`] of them ready at a time.
    Burst,
    /// The server measures the latency of each call.
    Measured,
    /// The response has an attachment of [`BLOCK`] bytes from a `SharedBuf`, as a cache of blocks would have it.
    Block,
    /// The server declares that its calls are independent.
    Concurrent,
    /// The caller computes for [`WORK`] before each call.
    Working,
    /// The channel also has a stream, whose reader waits for a message that never comes.
    Watching,
}

impl FromStr for Shape {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "bare" => Ok(Self::Bare),
            "usual" => Ok(Self::Usual),
            "waiting" => Ok(Self::Waiting),
            "attachment" => Ok(Self::Attachment),
            "stream" => Ok(Self::Stream),
            "burst" => Ok(Self::Burst),
            "measured" => Ok(Self::Measured),
            "block" => Ok(Self::Block),
            "concurrent" => Ok(Self::Concurrent),
            "working" => Ok(Self::Working),
            "watching" => Ok(Self::Watching),
            _ => Err(format!(
                "{name} is none of bare, usual, waiting, attachment, stream, burst, measured, block, concurrent, working and watching"
            )),
        }
    }
}

/// The least that an interceptor does.
#[derive(Default)]
struct CountCalls(AtomicU64);

impl ServerInterceptor for CountCalls {
    fn request(&self, _: &mut CallContext) -> Result<(), Status> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

impl ClientInterceptor for CountCalls {
    fn request(&self, _: &mut RawCall) -> Result<(), Status> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

struct Service {
    shape: Shape,
    calls: Mutex<u64>,
    task: mpsc::UnboundedSender<oneshot::Sender<()>>,
    block: Bytes,
}

impl Echo for Service {
    async fn echo(&self, cx: &mut CallContext, request: Payload) -> Result<Payload, Status> {
        match self.shape {
            Shape::Bare
            | Shape::Stream
            | Shape::Burst
            | Shape::Measured
            | Shape::Concurrent
            | Shape::Working
            | Shape::Watching => {}
            Shape::Block => cx.set_attachment(self.block.clone()),
            Shape::Usual => {
                cx.metadata().get("tenant").ok_or_else(|| Status::not_found("the call names no tenant"))?;
                *self.calls.lock().await += 1;
            }
            Shape::Waiting => {
                let (answer, answered) = oneshot::channel();
                self.task.send(answer).expect("the task runs");
                answered.await.expect("the task answers");
            }
            Shape::Attachment => {
                let attachment = cx.take_attachment();
                cx.set_attachment(attachment);
            }
        }
        Ok(request)
    }

    async fn chat(&self, _: &mut CallContext, requests: Streaming<Payload>) -> Result<Streaming<Payload>, Status> {
        if self.shape != Shape::Burst {
            return Ok(requests);
        }
        Ok(Streaming::new(requests.flat_map(|request| stream::iter(std::iter::repeat_n(request, BURST)))))
    }
}

/// Prepares a server on the loopback interface, which has no service yet.
///
/// The transport is `tcp`, `ucx`, `auto`, or `shm`, which is `auto` once it has changed to shared memory.
pub(crate) fn listen(shape: Shape, transport: &str) -> ServerBuilder {
    let scheme = if transport == "shm" { "auto" } else { transport };
    Server::builder().listen(format!("{scheme}://127.0.0.1:0")).concurrent(shape == Shape::Concurrent)
}

/// Waits until the channel uses the transport to be measured. `on` is its dispatcher, unless it has the default ones.
///
/// It makes no calls meanwhile: under valgrind, they would teach a concurrent server that their method is slow.
pub(crate) async fn wait_for_transport(channel: &Channel, transport: &str, on: Option<&Dispatcher>) {
    let expected = if transport == "shm" { "shared memory" } else { transport };
    let start = Instant::now();
    while transport != "auto" && !channel.transports().iter().any(|name| name.starts_with(expected)) {
        assert!(start.elapsed() < TIMEOUT, "the channel uses {:?}, and not {expected}", channel.transports());
        let default = || Place::channels().expect("the dispatchers run").any().clone();
        on.cloned().unwrap_or_else(default).sleep_until(Instant::now() + LOOK_AGAIN).await;
    }
}

/// Starts the echo server, on the dispatcher `on` or on the default ones.
pub(crate) fn serve(shape: Shape, transport: &str, on: Option<&Dispatcher>) -> Server {
    let (task, mut questions) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
    if shape == Shape::Waiting {
        tokio::spawn(async move {
            while let Some(question) = questions.recv().await {
                _ = question.send(());
            }
        });
    }
    let block = (shape == Shape::Block).then(|| SharedBuf::new(BLOCK).and_then(SharedBuf::freeze).expect("memory"));
    let service = EchoServer::new(Service { shape, calls: Mutex::new(0), task, block: block.unwrap_or_default() });
    let mut server = listen(shape, transport).service(service);
    if let Some(on) = on {
        server = server.on(on);
    }
    if shape == Shape::Usual {
        server = server.interceptor(CountCalls::default()).protocol(ucrpc_http::Http::new());
    }
    server.measure_latency(matches!(shape, Shape::Usual | Shape::Measured)).start().expect("the server starts")
}

/// Makes one call at a time. Its clones share its channel.
pub(crate) struct Caller {
    shape: Shape,
    client: EchoClient,
    stream: Option<(StreamSender<Payload>, Streaming<Payload>)>,
    /// The messages that the server still owes for the last request on the stream.
    owed: usize,
}

impl Clone for Caller {
    fn clone(&self) -> Self {
        Self { shape: self.shape, client: self.client.clone(), stream: None, owed: 0 }
    }
}

impl Caller {
    /// Connects on the dispatcher `on` or on the default ones, and makes sure that calls use the transport to be measured.
    pub(crate) async fn connect(shape: Shape, transport: &str, address: &str, on: Option<&Dispatcher>) -> Self {
        // This also limits connecting. Under valgrind's lackey, a server needs about a minute to start UCX.
        let mut channel = Channel::builder(address).timeout(TIMEOUT * 5);
        if let Some(on) = on {
            channel = channel.on(on);
        }
        if shape == Shape::Usual {
            channel = channel.interceptor(CountCalls::default());
        }
        let channel = channel.connect().await.expect("the channel connects");
        wait_for_transport(&channel, transport, on).await;

        let client = EchoClient::new(channel);
        if shape == Shape::Watching {
            let (sender, requests) = Streaming::channel(1);
            let mut events = client.chat(requests).await.expect("the stream opens");
            tokio::spawn(async move { (events.next().await, sender) });
        }
        Self { shape, client, stream: None, owed: 0 }
    }

    /// Sends the payload, and returns the length of its echo.
    pub(crate) async fn echo(&mut self, payload: Bytes) -> Result<usize, Status> {
        let request = |bytes| Payload { bytes };
        Ok(match self.shape {
            Shape::Bare | Shape::Waiting | Shape::Measured | Shape::Concurrent | Shape::Watching => {
                self.client.echo(request(payload)).await?.bytes.len()
            }
            Shape::Working => {
                let end = Instant::now() + WORK;
                while Instant::now() < end {}
                self.client.echo(request(payload)).await?.bytes.len()
            }
            Shape::Block => {
                let response = self.client.echo(request(payload)).await?;
                assert_eq!(response.attachment().len(), BLOCK);
                response.bytes.len()
            }
            Shape::Usual => {
                let call = self.client.echo(request(payload)).timeout(TIMEOUT / 2);
                call.metadata("tenant", "acme-prod").metadata("request-id", "0123456789abcdef").await?.bytes.len()
            }
            Shape::Attachment => {
                let message = request(payload.slice(..payload.len().min(64)));
                self.client.echo(message).attachment(payload).await?.attachment().len()
            }
            Shape::Stream | Shape::Burst => {
                let (requests, responses) = match &mut self.stream {
                    Some(stream) => stream,
                    unopened => {
                        let (sender, requests) = Streaming::channel(16);
                        unopened.insert((sender, self.client.chat(requests).await?))
                    }
                };
                if self.owed == 0 {
                    requests.send(request(payload)).await?;
                    self.owed = if self.shape == Shape::Burst { BURST } else { 1 };
                }
                self.owed -= 1;
                responses.next().await.expect("the stream is open")?.bytes.len()
            }
        })
    }
}
