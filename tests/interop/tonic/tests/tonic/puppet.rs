//! A service whose streaming calls a test plays at both ends, so that each step waits for the one before.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::{StreamExt, stream::BoxStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codegen::{BoxFuture, http};
use tonic::{Code, Request, Response, Status, Streaming, codec::CompressionEncoding::Gzip, transport::Channel};
use tonic::{body::Body, service::Routes, tunnel::Caller};

tonic::include_proto!("puppet");

pub type Client = puppet_client::PuppetClient<Channel>;
pub type Replies = BoxStream<'static, Result<Note, Status>>;

/// How many calls of `Echo` have begun in this process.
pub static ECHOES: AtomicU64 = AtomicU64::new(0);

/// Who plays the call with each `id`.
static PLAYERS: Mutex<BTreeMap<u64, oneshot::Sender<Handler>>> = Mutex::new(BTreeMap::new());

pub fn service() -> puppet_server::PuppetServer<Puppet> {
    let service = puppet_server::PuppetServer::new(Puppet);
    service.max_decoding_message_size(usize::MAX).accept_compressed(Gzip).send_compressed(Gzip)
}

pub fn note(text: &str) -> Note {
    Note { text: text.to_owned(), ..Note::default() }
}

pub fn sized(len: usize) -> Note {
    Note { data: b"seven b".repeat(len / 7).into(), ..Note::default() }
}

pub fn code<T>(result: Result<T, Status>) -> Code {
    result.inspect_err(|status| println!("{status}")).map_or_else(|status| status.code(), |_| Code::Ok)
}

pub async fn ask(client: &Client, text: &str) -> Result<String, Status> {
    Ok(client.clone().echo(note(text)).await?.into_inner().text)
}

/// What has carried a request, as its handler sees it.
pub fn carrier<T>(request: &Request<T>) -> String {
    request.extensions().get().and_then(Caller::transport).map_or("grpc".to_owned(), ToString::to_string)
}

/// Panics without a message.
pub fn panic() -> ! {
    std::panic::resume_unwind(Box::new(()))
}

pub struct Puppet;

#[tonic::async_trait]
impl puppet_server::Puppet for Puppet {
    type ChatStream = Replies;

    async fn echo(&self, request: Request<Note>) -> Result<Response<Note>, Status> {
        let before = ECHOES.fetch_add(1, Ordering::SeqCst);
        let text = match request.get_ref().text.as_str() {
            "carrier" => carrier(&request),
            "remote" => request.remote_addr().unwrap().to_string(),
            "local" => request.local_addr().unwrap().to_string(),
            "count" => before.to_string(),
            "who" => request.extensions().get().and_then(Caller::certificate).unwrap().spiffe_id().unwrap().to_owned(),
            "hang" => std::future::pending().await,
            "block until the next call" => tokio::task::block_in_place(|| {
                testkit::wait::eventually("another call", || ECHOES.load(Ordering::SeqCst) > before + 1);
                String::new()
            }),
            "has a budget" => {
                let spending = futures::stream::iter(0..1000).for_each(|_| tokio::task::consume_budget());
                futures::poll!(Box::pin(spending)).is_pending().to_string()
            }
            other => other.to_owned(),
        };
        Ok(Response::new(Note { text, ..request.into_inner() }))
    }

    async fn chat(&self, mut request: Request<Streaming<Note>>) -> Result<Response<Replies>, Status> {
        let Some(id) = request.metadata_mut().remove("id") else {
            return Ok(Response::new(request.into_inner().boxed()));
        };

        let (respond, response) = oneshot::channel();
        let player = PLAYERS.lock().unwrap().remove(&id.to_str().unwrap().parse().unwrap());
        _ = player.expect("no call runs twice").send(Handler { request, respond });
        response.await.unwrap_or_else(|_| panic())
    }
}

/// A layer whose function says whether it is ready.
#[derive(Clone)]
pub struct Gate(pub Routes, pub fn() -> Poll<Result<(), Status>>);

impl tower::Service<http::Request<Body>> for Gate {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Self::Response, Status>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.1()
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let call = self.0.call(request);
        Box::pin(async { Ok(call.await.unwrap()) })
    }
}

/// A running handler.
pub struct Handler {
    pub request: Request<Streaming<Note>>,
    /// Dropping it makes the handler panic. It closes when the server drops the handler.
    pub respond: oneshot::Sender<Result<Response<Replies>, Status>>,
}

pub type Calling = JoinHandle<Result<Response<Streaming<Note>>, Status>>;

pub fn pipe<T: Send + 'static>() -> (mpsc::UnboundedSender<T>, BoxStream<'static, T>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (sender, UnboundedReceiverStream::new(receiver).boxed())
}

/// A request that needs no stream.
pub fn single() -> Request<BoxStream<'static, Note>> {
    Request::new(futures::stream::iter([note("")]).boxed())
}

/// Starts a call of `Chat`.
pub fn start(client: &Client, mut request: Request<BoxStream<'static, Note>>) -> (Calling, oneshot::Receiver<Handler>) {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let id = NEXT.fetch_add(1, Ordering::Relaxed);
    let (player, handler) = oneshot::channel();
    PLAYERS.lock().unwrap().insert(id, player);
    request.metadata_mut().insert("id", id.into());

    let mut client = client.clone();
    let request = request.map(Notes);
    (tokio::spawn(async move { client.chat(request).await }), handler)
}

/// Hides the lifetime of the box, with which the compiler cannot prove that a call is `Send`.
struct Notes(BoxStream<'static, Note>);

impl futures::Stream for Notes {
    type Item = Note;

    fn poll_next(mut self: std::pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Note>> {
        self.0.poll_next_unpin(cx)
    }
}

/// Makes a call whose handler returns `replies`. Returns what the client reads, and what the server reads.
pub async fn open(
    client: &Client,
    request: Request<BoxStream<'static, Note>>,
    replies: Replies,
) -> (Streaming<Note>, Streaming<Note>) {
    let (calling, handler) = start(client, request);
    let handler = handler.await.unwrap();
    _ = handler.respond.send(Ok(Response::new(replies)));
    (calling.await.unwrap().unwrap().into_inner(), handler.request.into_inner())
}
