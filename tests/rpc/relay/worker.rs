//! A worker, a gateway in front of it, and a channel to that.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use futures_util::TryStreamExt;
use testkit::calls::bytes_of;
use ucrpc::raw::call::{MethodName, RawMessage, Reply};
use ucrpc::raw::service::{MethodId, ReplyFuture, ServiceDescriptor, StreamOffer};
use ucrpc::raw::streaming::{ByteStream, ServedStream, StreamConfig};
use ucrpc::raw::wire::MessageBuf;
use ucrpc::{
    Call, CallContext, Channel, ChannelBuilder, EndedCall, Relay, Server, ServerInterceptor, Service, Status, Streaming,
};

use crate::bed::Bed;

pub fn raw(text: &'static str) -> RawMessage {
    RawMessage(text.into())
}

pub fn call<Req, Resp>(channel: &Channel, method: &'static str, request: Req) -> Call<Channel, Req, Resp> {
    Call::new(channel.clone(), MethodName::from_static("test.Worker", method), request)
}

#[derive(Default)]
pub struct Seen {
    pub started: AtomicUsize,
    pub running: AtomicUsize,
    /// Uploads whose requests have ended without an error.
    pub uploads: AtomicUsize,
    /// What the next call of `Driven` returns.
    pub replies: Mutex<Option<Streaming<RawMessage>>>,
    /// The messages that `Flood` has produced. Each is as long as its request.
    pub blocks: AtomicUsize,
    /// The stream that `Open` has accepted.
    pub stream: Mutex<Option<ByteStream>>,
    /// Where `Ask` calls `Echo`.
    pub next: Mutex<Option<Channel>>,
}

#[derive(Default)]
pub struct Worker(pub Arc<Seen>);

struct Running(Arc<Seen>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

impl Service for Worker {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &ServiceDescriptor { name: "test.Worker", methods: &[] }
    }

    fn method(&self, _: &str) -> Option<MethodId> {
        Some(MethodId::DYNAMIC)
    }

    fn call(&self, _: MethodId, mut context: CallContext, message: Bytes) -> ReplyFuture {
        self.0.started.fetch_add(1, SeqCst);
        self.0.running.fetch_add(1, SeqCst);
        let running = Running(self.0.clone());
        Box::pin(async move {
            let running = running;
            Reply { result: serve(&mut context, message, &running.0).await, context }
        })
    }
}

async fn serve(cx: &mut CallContext, message: Bytes, seen: &Arc<Seen>) -> Result<MessageBuf, Status> {
    cx.response.metadata = cx.metadata().clone();
    match &*cx.method().method.clone() {
        "Echo" => {
            let ids = format!("{:?} {:?}", cx.request_id(), cx.log_id());
            let seconds = cx.deadline().remaining(Instant::now()).unwrap_or_default().as_secs();
            cx.response.metadata.insert("ids", ids)?;
            cx.response.metadata.insert("seconds", seconds.to_string())?;
            let attachment = cx.take_attachment();
            cx.set_attachment(attachment);
        }
        "Ask" => {
            let next = seen.next.lock().unwrap().clone().unwrap();
            let echo = || call::<_, RawMessage>(&next, "Echo", raw(""));
            let mut ids = Vec::new();
            for call in [echo(), echo().request_id("own"), echo()] {
                ids.push(call.await?.metadata().get("ids").unwrap().to_owned());
            }
            cx.response.metadata.insert("ids", ids.join(", "))?;
        }
        "Forward" => {
            let next = seen.next.lock().unwrap().clone().unwrap();
            let echo = || call::<_, RawMessage>(&next, "Echo", raw(""));
            let first = echo().metadata("tenant", "own").forward(cx).await?;
            let second = echo().attachment_of(&first).await?;
            cx.response.metadata = first.metadata().clone();
            cx.response
                .metadata
                .insert("second", format!("{:?}", ["ucrpc-arrays", "tenant"].map(|key| second.metadata().get(key))))?;
            cx.set_attachment(second.attachment().clone());
        }
        "Open" => {
            *seen.stream.lock().unwrap() = Some(StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?)
        }
        "Refuse" => return Err(Status::aborted("as asked").with_encoded_detail("test.Detail", b"detail".into())),
        "Busy" => return Err(Status::unavailable("as asked")),
        "Wait" => std::future::pending().await,
        method => return serve_stream(cx, method, message, seen.clone()).await,
    }
    Ok(MessageBuf::copy_from_slice(&message, 0))
}

async fn serve_stream(
    cx: &mut CallContext,
    method: &str,
    message: Bytes,
    seen: Arc<Seen>,
) -> Result<MessageBuf, Status> {
    let mut stream = ServedStream::accept::<RawMessage>(cx)?;
    let replies = match method {
        "Chat" => stream.requests(),
        "Once" => Streaming::iter([Ok(RawMessage(message))]),
        "Token" => super::endless("token"),
        "Flood" => Streaming::iter(
            (0..).map(move |_| Ok(RawMessage(bytes_of(seen.blocks.fetch_add(1, SeqCst), message.len())))),
        ),
        "Driven" => seen.replies.lock().unwrap().take().unwrap(),
        _ => {
            let requests = stream.requests::<RawMessage>();
            let count = stream.run(requests.try_collect::<Vec<_>>()).await??.len();
            seen.uploads.fetch_add(1, SeqCst);
            cx.set_attachment(Bytes::from("counted"));
            return stream.reply(&RawMessage(count.to_string().into()));
        }
    };
    stream.send(cx, replies).await
}

/// Collects the servers that the errors of a gateway's calls name.
struct Blame(Arc<Mutex<Vec<String>>>);

impl ServerInterceptor for Blame {
    fn end(&self, call: &EndedCall<'_>) {
        self.0.lock().unwrap().extend(call.result.err().and_then(Status::server).map(str::to_owned));
    }
}

pub struct Scene {
    pub channel: Channel,
    pub gateway: Server,
    pub worker: Server,
    pub seen: Arc<Seen>,
    pub blamed: Arc<Mutex<Vec<String>>>,
}

impl Scene {
    pub fn new(bed: &Bed) -> Self {
        Self::with(bed, |channel| channel)
    }

    /// `configure` sets up the gateway's channel to the worker.
    pub fn with(bed: &Bed, configure: impl FnOnce(ChannelBuilder) -> ChannelBuilder) -> Self {
        let (seen, blamed) = (Arc::<Seen>::default(), Arc::<Mutex<_>>::default());
        let worker = bed.serve(Server::builder().fallback(Worker(seen.clone())));
        let relay = Relay::new(configure(bed.channel(&worker)).connect_lazy().unwrap());
        let gateway = bed.serve(Server::builder().fallback(relay).interceptor(Blame(blamed.clone())));
        Self { channel: bed.channel(&gateway).connect_lazy().unwrap(), gateway, worker, seen, blamed }
    }
}
