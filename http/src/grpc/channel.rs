//! A channel to a gRPC server, for generated clients.

mod backlog;
mod builder;
mod driver;
mod exchange;
mod link;
mod liveness;
mod outflow;
mod request;
mod target;
mod upload;

use std::{
    fmt,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use prost::Message;
use ucrpc_rpc::{
    __private::{CallEnd, IdleTimer, Interceptors, Seen, decode_response, decode_response_message},
    Deadline, IntoAddress, Place, Status, Streaming,
    call::{CallStats, RawResponse, Response},
    client::{RawCall, RawCaller, StreamingCall},
    streaming::{RawRequests, StreamCaller},
};
use ucrpc_transport::__private::Mutex;

pub use self::builder::GrpcChannelBuilder;
use self::{exchange::Exchange, link::Link, target::Target};
use super::messages;

/// Carries calls of all four kinds to a gRPC server. Clones share one connection, which opens again when it has ended or
/// gone silent.
///
/// Give it to a generated client: `EchoClient::new(GrpcChannel::connect("node7:50051").await?)`. Calls may be awaited on
/// any executor. A call is sent up to three times if the server has certainly not started it, as after a GOAWAY, and no other
/// call is repeated. For that, the channel keeps the first 2 MiB of a stream of requests until the server responds.
///
/// If a stream of requests breaks off, because its producer fails or the call ends, the server gets a reset with `INTERNAL_ERROR`.
/// So no handler takes a part of an upload for all of it.
///
/// Calls beyond the server's limit of streams wait in order, until their deadlines. A call's memory returns when it ends, even if the
/// server hangs. Until such a server reads again, the connection keeps about 5 MiB, and the one message that it was writing.
///
/// Deadlines and interceptors work as in [`Channel`](ucrpc_rpc::Channel), except for [the timeout](GrpcChannelBuilder::timeout) of streams.
/// A single response has both headers and trailers in `metadata()`, and an error has the trailers. A stream has `headers()` from its
/// first message on, and `trailers()` after its end.
///
/// gRPC has no attachments and no checksums, and of the compressions only gzip. A call that asks for more fails with
/// [`EINVAL`](ucrpc_rpc::Code::EINVAL).
#[derive(Clone)]
pub struct GrpcChannel(Arc<Inner>);

struct Inner {
    link: Arc<Link>,
    timeout: Option<Duration>,
    max_message: usize,
    credentials: Mutex<Option<Bytes>>,
    trusts_network: bool,
    interceptors: Interceptors,
}

impl GrpcChannel {
    /// Configures a channel to `host:port` or `unix:///path`. The host may follow `tcp://`, `http://`, `dns:///`, or
    /// `https://`, which needs [`GrpcChannelBuilder::tls`]. gRPC uses neither RDMA nor shared memory.
    pub fn builder(address: impl IntoAddress) -> GrpcChannelBuilder {
        GrpcChannelBuilder::new(Target::new(address))
    }

    /// Connects to `address`, with the default settings.
    ///
    /// # Errors
    ///
    /// As [`GrpcChannelBuilder::connect`].
    pub async fn connect(address: impl IntoAddress) -> Result<Self, Status> {
        Self::builder(address).connect().await
    }

    /// Replaces the credentials of this channel and its clones, from the next call on. Calls that have started keep theirs.
    pub fn set_credentials(&self, token: impl Into<Bytes>) {
        *self.0.credentials.lock() = Some(token.into());
    }

    /// The caller's deadline, or else the channel's.
    fn or_timeout(&self, deadline: Deadline) -> Deadline {
        deadline.or_timeout(Instant::now(), self.0.timeout)
    }

    async fn within<T>(&self, deadline: Deadline, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let Some(at) = deadline.instant() else { return work.await };
        let late = || Err(Status::deadline_exceeded("the call did not end before its deadline"));
        if at <= Instant::now() {
            return late();
        }
        match select(pin!(work), pin!(async { self.0.link.dispatcher.sleep_until(at).await })).await {
            // Some servers cancel a call at its deadline, and may be quicker than this side's timer.
            Either::Left((result, _)) if result.is_ok() || Instant::now() < at => result,
            _ => late(),
        }
    }

    fn for_one(&self, mut call: RawCall, requests: Option<RawRequests>) -> GrpcCall {
        let (channel, (mut watch, passed)) = (self.clone(), Watch::begin(self, &mut call));
        if requests.is_none() {
            call.options.deadline = self.or_timeout(call.options.deadline);
        }
        let token = self.0.credentials.lock().clone();
        GrpcCall(Box::pin(async move {
            let (deadline, stats) = (call.options.deadline, &mut watch.stats);
            let work = async {
                passed?;
                Exchange::open(&channel, call, token, requests, stats).await?.only(stats).await
            };
            let result = channel.within(deadline, channel.0.link.wait(pin!(work))).await;
            (watch.respond(result), watch)
        }))
    }

    /// Waits for a stream's opening or its next message, but not beyond its idle timeout.
    async fn unless_idle<T>(
        &self,
        idle: &mut Option<IdleTimer>,
        next: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut next = pin!(next);
        let in_time = poll_fn(|cx| match (next.as_mut().poll(cx), &mut *idle) {
            (Poll::Pending, Some(idle)) => idle.poll(&self.0.link.dispatcher, cx).map(Err),
            (polled, _) => polled,
        });
        let result = in_time.await;
        idle.iter_mut().for_each(IdleTimer::stop);
        result
    }

    /// Starts a call that gets a stream. `decode` turns each reply into what the caller gets.
    fn for_many<T: Send + 'static>(
        &self,
        mut call: RawCall,
        requests: Option<RawRequests>,
        decode: fn(Bytes) -> Result<T, Status>,
    ) -> StreamingCall<(RawResponse, Streaming<T>)> {
        let (channel, (mut watch, passed)) = (self.clone(), Watch::begin(self, &mut call));
        let token = self.0.credentials.lock().clone();
        Box::pin(async move {
            let (deadline, mut opened) = (call.options.deadline, None);
            let mut idle = call.options.idle_timeout.map(IdleTimer::new);
            let work = async {
                passed?;
                let exchange = Exchange::open(&channel, call, token, requests, &mut watch.stats).await?;
                Ok(opened.insert(exchange).response())
            };
            let result =
                channel.unless_idle(&mut idle, channel.within(deadline, channel.0.link.wait(pin!(work)))).await;
            let result = watch.respond(result);
            let response = result.inspect_err(|status| watch.end.report(Err(status)))?;

            let metadata = opened.as_ref().map(|exchange| exchange.metadata.clone());
            let replies = Replies { exchange: opened, watch, deadline, idle, decode };
            Ok((response, messages::streaming(replies, Replies::arrived, Replies::wait).with_late_metadata(metadata)))
        })
    }
}

/// The messages that a server streams.
struct Replies<T> {
    exchange: Option<Exchange>,
    watch: Watch,
    deadline: Deadline,
    idle: Option<IdleTimer>,
    decode: fn(Bytes) -> Result<T, Status>,
}

impl<T> Replies<T> {
    /// The next message, if it has arrived and the deadline has not passed.
    #[inline]
    fn arrived(&mut self) -> Option<Result<T, Status>> {
        let is_in_time = self.deadline.instant().is_none_or(|at| Instant::now() < at);
        let message = self.exchange.as_mut().filter(|_| is_in_time)?.next_arrived()?;
        self.pass(Some(Ok(message)))
    }

    async fn wait(mut self: Box<Self>) -> Option<(Result<T, Status>, Box<Self>)> {
        let message = match &mut self.exchange {
            Some(exchange) => {
                let channel = &self.watch.channel;
                let next = pin!(exchange.next());
                let next = channel.within(self.deadline, channel.0.link.wait(next));
                channel.unless_idle(&mut self.idle, next).await.transpose()
            }
            None => None,
        };
        Some((self.pass(message)?, self))
    }

    #[inline]
    fn pass(&mut self, message: Option<Result<Bytes, Status>>) -> Option<Result<T, Status>> {
        let message = message.map(|message| message.and_then(self.decode));
        self.watch.end.watch(&message);
        message
    }
}

/// A call of a [`GrpcChannel`] in progress. Dropping it cancels the call.
#[must_use = "dropping it cancels the call"]
pub struct GrpcCall(BoxFuture<'static, (Result<RawResponse, Status>, Watch)>);

impl GrpcCall {
    /// Ready with what `decode` makes of the response. The interceptors see that result as the call's end.
    fn poll_with<T>(
        &mut self,
        cx: &mut Context<'_>,
        decode: fn(RawResponse) -> Result<T, Status>,
    ) -> Poll<Result<T, Status>> {
        let (result, mut watch) = ready!(self.0.as_mut().poll(cx));
        let result = result.and_then(decode);
        watch.end.report(result.as_ref().map(drop));
        Poll::Ready(result)
    }
}

impl Future for GrpcCall {
    type Output = Result<RawResponse, Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_with(cx, Ok)
    }
}

impl fmt::Debug for GrpcCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcCall").finish_non_exhaustive()
    }
}

impl RawCaller for GrpcChannel {
    type Future = GrpcCall;

    fn call(&self, call: RawCall) -> Self::Future {
        self.for_one(call, None)
    }

    fn poll_decoded<M: Message + Default>(
        call: &mut GrpcCall,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Response<M>, Status>> {
        call.poll_with(cx, decode_response)
    }

    /// # Panics
    ///
    /// On the thread of the channel's dispatcher, because it would wait for itself.
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        Place::from(&self.0.link.dispatcher).block_on(future)
    }
}

/// A call in which both sides stream is ready as soon as it is sent, and its [`Streaming::response`] has no metadata:
/// many servers send no headers before they have a request. [`Streaming::headers`] has them later.
impl StreamCaller for GrpcChannel {
    fn call_for_one(&self, call: RawCall, requests: RawRequests) -> StreamingCall<RawResponse> {
        Box::pin(self.for_one(call, Some(requests)))
    }

    fn call_for_many(
        &self,
        call: RawCall,
        requests: Option<RawRequests>,
    ) -> StreamingCall<(RawResponse, Streaming<Bytes>)> {
        self.for_many(call, requests, Ok)
    }

    fn decode_one<T: Message + Default + 'static>(
        &self,
        call: RawCall,
        requests: RawRequests,
    ) -> StreamingCall<Response<T>> {
        let mut call = self.for_one(call, Some(requests));
        Box::pin(poll_fn(move |cx| call.poll_with(cx, decode_response)))
    }

    fn decode_many<T: Message + Default + 'static>(
        &self,
        call: RawCall,
        requests: Option<RawRequests>,
    ) -> StreamingCall<(RawResponse, Streaming<T>)> {
        self.for_many(call, requests, decode_response_message)
    }
}

impl fmt::Debug for GrpcChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcChannel").field("address", &self.0.link.address).finish_non_exhaustive()
    }
}

/// Measures a call, and shows its response and its end to the interceptors that have seen it begin.
struct Watch {
    channel: GrpcChannel,
    seen: Seen,
    begun: Instant,
    stats: CallStats,
    end: CallEnd,
}

impl Watch {
    fn begin(channel: &GrpcChannel, call: &mut RawCall) -> (Self, Result<(), Status>) {
        let (begun, mut stats) = (Instant::now(), CallStats::default());
        stats.transport = channel.0.link.address.scheme();
        let (seen, passed) = channel.0.interceptors.begin(call);
        let end = CallEnd::new(&channel.0.interceptors, &seen, &call.method, begun);
        (Self { channel: channel.clone(), seen, begun, stats, end }, passed)
    }

    fn respond(&mut self, result: Result<RawResponse, Status>) -> Result<RawResponse, Status> {
        self.stats.latency = self.begun.elapsed();
        let mut result = result.map_err(|status| status.with_stats(self.stats.clone()));
        result.iter_mut().for_each(|response| response.stats = self.stats.clone());
        self.channel.0.interceptors.end(&mut self.seen, &mut result);
        result
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.channel.0.interceptors.dropped(&mut self.seen, || {
            self.stats.latency = self.begun.elapsed();
            self.stats.clone()
        });
    }
}
