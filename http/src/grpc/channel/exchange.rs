//! One call of a channel, on its stream. Dropping it cancels the call.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::future::maybe_done;
use h2::client::ResponseFuture;
use hyper::{HeaderMap, Response, StatusCode};
use tokio::sync::oneshot;
use ucrpc_rpc::{
    __private::LateMetadata,
    Code, GrpcCode, Metadata, Origin, Status,
    call::{CallOptions, CallStats, MethodName, RawResponse},
    client::RawCall,
    streaming::RawRequests,
};

use super::{
    GrpcChannel,
    backlog::Submission,
    link::Open,
    liveness::{OpenCall, Traffic},
    outflow::{Outflow, Sending, while_wanted},
    request,
    upload::Upload,
};
use crate::{
    call::headers::read_metadata,
    grpc::{
        is_grpc,
        messages::{self, Messages},
        status,
    },
    http2::{Inflow, Inflows, broken},
};

/// How often a call is sent that servers refuse before they begin it.
const ATTEMPTS: u32 = 3;

/// What each attempt of a call needs.
struct Call {
    channel: GrpcChannel,
    method: MethodName,
    options: CallOptions,
    /// The channel's credentials at the start of the call.
    token: Option<Bytes>,
}

/// An attempt on a connection. `R` is what it waits for: first a stream, and then the server's headers.
struct Attempt<R> {
    awaited: R,
    inflows: Arc<Inflows>,
    traffic: Arc<Traffic>,
    open: OpenCall,
}

type Submitted<T> = Attempt<Submission<(ResponseFuture, T)>>;
type Sent = Attempt<ResponseFuture>;
type Head = (Response<Inflow>, OpenCall);

/// What an attempt does with its stream as soon as it has one, possibly on the connection's task.
trait OnStream<T>: FnOnce(Outflow) -> T + Clone + Send + Sync + 'static {}

impl<T, F: FnOnce(Outflow) -> T + Clone + Send + Sync + 'static> OnStream<T> for F {}

impl Call {
    /// Begins another attempt. This waits for a connection, but not for a stream.
    async fn submit<T: Send + 'static>(
        &self,
        stats: &mut CallStats,
        on_stream: &impl OnStream<T>,
    ) -> Result<Submitted<T>, Status> {
        let Self { channel, method, options, token } = self;
        loop {
            let open = channel.within(channel.or_timeout(options.deadline), channel.0.link.open()).await?;
            let Open { mut requests, backlog, inflows, traffic, exposure, protocol } = open;
            (stats.retries, stats.attempts) = (stats.attempts, stats.attempts + 1);
            let mut head = request::head(&channel.0, method, options, token.as_deref(), exposure)?;
            let deadline = options.deadline;
            let on_stream = on_stream.clone();
            let submission = backlog.submit(move |permit| {
                request::set_timeout(&mut head, deadline);
                let (response, stream) = Outflow::open(&mut requests, protocol, head, permit)?;
                Ok((response, on_stream(stream)))
            });
            match submission {
                Err(_) if stats.attempts < ATTEMPTS => {}
                awaited => return Ok(Attempt { awaited: awaited?, open: traffic.begin_call(), inflows, traffic }),
            }
        }
    }

    /// Waits until `attempt` has a stream. If its connection ends first, the call waits on the next one, and that attempt does not count.
    async fn sent<T: Send + 'static>(
        &self,
        mut attempt: Submitted<T>,
        stats: &mut CallStats,
        on_stream: &impl OnStream<T>,
    ) -> Result<(Sent, T), Status> {
        loop {
            let Attempt { awaited, inflows, traffic, open } = attempt;
            match awaited.done().await {
                Ok((awaited, stream)) => return Ok((Attempt { awaited, inflows, traffic, open }, stream)),
                // The calls ahead of this one have each used an attempt, so a server that refuses all of them ends the loop.
                Err(status) if matches!(status.code(), Code::ELOGOFF | Code::EFAILEDSOCKET) => stats.attempts -= 1,
                Err(status) => return Err(status),
            }
            attempt = self.submit(stats, on_stream).await?;
        }
    }

    /// Sends a stream of requests, and again if the server refuses the call. This goes on whether or not the caller reads.
    async fn upload(
        self,
        mut attempt: Submitted<Outflow>,
        mut upload: Upload,
        mut stats: CallStats,
        give: oneshot::Sender<(Result<Head, Status>, u32)>,
    ) -> Option<Outflow> {
        let has_response = AtomicBool::new(false);
        let failure = loop {
            let (sent, stream) = match self.sent(attempt, &mut stats, &Outflow::for_upload).await {
                Ok(sent) => sent,
                Err(status) => break status,
            };
            let status = {
                let (mut sending, mut head) = (pin!(maybe_done(upload.send(stream, &has_response))), pin!(sent.head()));
                let both = poll_fn(|cx| {
                    let _ = sending.as_mut().poll(cx);
                    head.as_mut().poll(cx)
                });
                match both.await {
                    Err(status) => status,
                    head => {
                        has_response.store(true, Relaxed);
                        drop(give.send((head, stats.attempts)));
                        sending.as_mut().await;
                        return sending.take_output().flatten();
                    }
                }
            };
            if !(may_repeat(&status, &stats) && upload.can_repeat()) {
                break status;
            }
            match self.submit(&mut stats, &Outflow::for_upload).await {
                Ok(next) => attempt = next,
                Err(status) => break status,
            }
        };
        drop(give.send((Err(failure), stats.attempts)));
        None
    }
}

fn may_repeat(status: &Status, stats: &CallStats) -> bool {
    (status.code(), status.origin()) == (Code::ELOGOFF, Origin::Server) && stats.attempts < ATTEMPTS
}

impl Sent {
    async fn head(self) -> Result<Head, Status> {
        let response = self.awaited.await.map_err(broken)?;
        self.traffic.note_response();
        Ok((response.map(|body| self.inflows.add(body)), self.open))
    }
}

pub(super) struct Exchange {
    state: State,
    pub(super) metadata: Arc<LateMetadata>,
    /// The error of the requests' producer, if the client streams.
    failure: Option<Arc<OnceLock<Status>>>,
    sending: Option<Sending>,
    attempts: u32,
    max_message: usize,
}

enum State {
    /// The task that sends the requests passes on the server's headers, and how many attempts they took.
    Sent(oneshot::Receiver<(Result<Head, Status>, u32)>),
    Reading {
        messages: Box<Messages>,
        _open: OpenCall,
    },
    /// After so many bytes.
    Ended(u64),
}

fn bad(text: impl Into<String>) -> Status {
    Status::new(Code::ERESPONSE, text.into())
}

/// Keeps the metadata among `headers`.
fn keep(place: &OnceLock<Metadata>, headers: &HeaderMap) -> Result<(), Status> {
    let mut metadata = Metadata::new();
    let read = read_metadata(headers, &mut metadata);
    let _ = place.set(metadata);
    read.map_err(bad)
}

impl Exchange {
    /// Sends a call. Unless it has `requests`, this also waits for the server's headers.
    pub(super) async fn open(
        channel: &GrpcChannel,
        RawCall { method, message, options }: RawCall,
        token: Option<Bytes>,
        requests: Option<RawRequests>,
        stats: &mut CallStats,
    ) -> Result<Self, Status> {
        let (is_gzip, max_message) = (request::check(&options)?, channel.0.max_message);
        let call = Call { channel: channel.clone(), method, options, token };
        let mut exchange = Self {
            state: State::Ended(0),
            metadata: Arc::default(),
            failure: None,
            sending: None,
            attempts: 0,
            max_message,
        };
        if let Some(requests) = requests {
            let first = call.submit(stats, &Outflow::for_upload).await?;
            let upload = Upload::new(requests, is_gzip);
            let ((give, head), (keep, kept)) = (oneshot::channel(), oneshot::channel());
            (exchange.state, exchange.attempts) = (State::Sent(head), stats.attempts);
            (exchange.failure, exchange.sending) = (Some(upload.failure.clone()), Some(Sending::InTask(kept)));
            let task = while_wanted(keep, call.upload(first, upload, stats.clone(), give));
            // The producer may use tokio if the caller does.
            match tokio::runtime::Handle::try_current() {
                Ok(runtime) => drop(runtime.spawn(task)),
                Err(_) => channel.0.link.dispatcher.spawn_task(move || task),
            }
            return Ok(exchange);
        }
        let message = messages::frame(message, is_gzip)?;
        let len = message.len();
        let pieces = message.into_vec();
        let link = channel.0.link.clone();
        let send = move |stream: Outflow| stream.send_only(pieces, &link.dispatcher);
        loop {
            let attempt = call.submit(stats, &send).await?;
            let (sent, sending) = call.sent(attempt, stats, &send).await?;
            (exchange.attempts, exchange.sending) = (stats.attempts, Some(sending));
            stats.bytes_sent += len as u64;
            match sent.head().await {
                Err(status) if may_repeat(&status, stats) => {}
                head => return exchange.begin(head?).map(|()| exchange),
            }
        }
    }

    /// Takes the server's headers.
    fn begin(&mut self, (response, _open): Head) -> Result<(), Status> {
        let (head, body) = response.into_parts();
        let kept = keep(&self.metadata.headers, &head.headers);
        match status::read(&head.headers) {
            // A response without messages may have its headers and trailers in one.
            Some(end) => return end.and(keep(&self.metadata.trailers, &head.headers)),
            None if head.status != StatusCode::OK || !is_grpc(&head.headers) => return Err(not_grpc(head.status)),
            None => {}
        }
        let encoding = messages::encoding(&head.headers).map_err(|status| bad(status.message()))?;
        self.state = State::Reading { messages: Box::new(Messages::new(body, encoding, self.max_message)), _open };
        kept
    }

    /// The response as far as it is known: it has the server's headers, if they have come.
    pub(super) fn response(&self) -> RawResponse {
        let mut response = RawResponse::default();
        response.metadata = self.metadata.headers.get().cloned().unwrap_or_default();
        response
    }

    /// The next message. `None` only if the server has said that the call succeeded.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let next = self.read().await;
        next.map_err(|status| self.failure.as_ref().and_then(|failure| failure.get().cloned()).unwrap_or(status))
    }

    /// The next message, if it is short and has arrived already.
    #[inline]
    pub(super) fn next_arrived(&mut self) -> Option<Bytes> {
        let State::Reading { messages, .. } = &mut self.state else { return None };
        messages.next_arrived()
    }

    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        if let State::Sent(head) = &mut self.state {
            let dropped = || Status::cancelled("the producer was dropped before it had finished");
            let (head, attempts) = head.await.unwrap_or_else(|_| (Err(dropped()), self.attempts));
            (self.state, self.attempts) = (State::Ended(0), attempts);
            self.begin(head?)?;
        }
        let State::Reading { messages, .. } = &mut self.state else { return Ok(None) };
        if let Some(message) = messages.next().await? {
            return Ok(Some(message));
        }
        let trailers = messages.stream.trailers().await?.unwrap_or_default();
        self.state = State::Ended(messages.received);
        let end = status::read(&trailers).ok_or_else(|| bad("the response ends without a grpc-status"))?;
        end.and(keep(&self.metadata.trailers, &trailers)).map(|()| None)
    }

    /// The response of a method that returns one message. Its metadata are the headers and then the trailers.
    pub(super) async fn only(mut self, stats: &mut CallStats) -> Result<RawResponse, Status> {
        let first = self.next().await;
        (stats.retries, stats.attempts) = (self.attempts - 1, self.attempts);
        let (Some(message), None, State::Ended(bytes)) = (first?, self.next().await?, &self.state) else {
            return Err(bad("the server did not send exactly one message"));
        };
        let mut response = self.response();
        (response.message, stats.bytes_received) = (message, *bytes);
        for (key, value) in self.metadata.trailers.get().iter().flat_map(|trailers| trailers.iter()) {
            response.metadata.append(key.clone(), value.clone()).map_err(|error| bad(error.to_string()))?;
        }
        Ok(response)
    }
}

/// The answer of a proxy, or of a server that does not know gRPC. All gRPC clients use these codes for it.
fn not_grpc(http: StatusCode) -> Status {
    let code = match http.as_u16() {
        400 => GrpcCode::Internal,
        401 => GrpcCode::Unauthenticated,
        403 => GrpcCode::PermissionDenied,
        404 => GrpcCode::Unimplemented,
        429 | 502..=504 => GrpcCode::Unavailable,
        _ => GrpcCode::Unknown,
    };
    code.status(format!("the answer is HTTP {http}, and not gRPC")).with_origin(Origin::Connection)
}
