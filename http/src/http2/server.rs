//! A server's HTTP/2 connection. It lives on a dispatcher that serves calls, and one task runs all its requests, so that
//! their responses leave together.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, future::Either, future::select, stream::FuturesUnordered};
use h2::{Reason, server::SendResponse};
use http_body_util::BodyExt;
use hyper::{Method, Request, Response, StatusCode, header};
use ucrpc_rpc::{
    __private::{has_expired, server_stopping},
    Code, Deadline, Status,
    server::{Monitor, Stopping},
};
use ucrpc_transport::{Connection, Dispatcher, Sender, Sleep, log};

use super::{
    Inflow, Inflows, Io, Limits, Responder, Side, broken,
    limits::{DECODED_HEADERS, RATION, RESETS},
};
use crate::{
    call,
    config::{HEADERS, LAST_ANSWER},
    grpc,
    visit::Visit,
};

/// A connection without requests gets a GOAWAY after this time, and ends after the same time again.
const IDLE: Duration = Duration::from_secs(300);

/// How long a stopping server still accepts calls after its GOAWAY. They may have crossed it, and proxies do not repeat a
/// refused call. The limit is for a client that ignores the GOAWAY.
const LATE_CALLS: Duration = Duration::from_secs(5);

/// How long an answer waits for the rest of a request that nobody has read.
const REST: Duration = Duration::from_secs(5);

type Http2Connection = h2::server::Connection<Io, Bytes>;

fn builder(limits: &Limits, visit: &Visit, io: &Io) -> h2::server::Builder {
    let (mut builder, (stream, connection)) =
        (h2::server::Builder::new(), limits.windows(visit.calls.max_running_bytes()));
    builder
        .max_concurrent_streams(limits.streams())
        .max_header_list_size(DECODED_HEADERS)
        .max_frame_size(io.max_frame());
    builder.initial_window_size(stream).initial_connection_window_size(connection);
    builder.max_concurrent_reset_streams(RESETS).max_local_error_reset_streams(None).data_frame_budget(usize::MAX);
    // All calls of a ration are accepted before the next one is read, so no client reaches this.
    builder.max_pending_accept_reset_streams(RATION);
    builder
}

fn report(error: &h2::Error, connection: &Sender) {
    let peer = connection.info().and_then(|info| info.peer).map(tracing::field::display);
    if error.is_library() {
        log!(info, peer, %error, "an http/2 connection was ended, because its client broke a rule or a limit");
    } else {
        log!(debug, peer, %error, "an http/2 connection has failed");
    }
}

pub(crate) async fn serve(connection: Connection, visit: Arc<Visit>, limits: Limits) {
    let (sender, dispatcher) = (connection.sender(), connection.dispatcher());
    let (io, intake) = Io::new(sender.clone(), Side::Server(connection.split().1));
    // This does not wait for the client: the framer has seen its preface.
    let Ok(mut http2) = builder(&limits, &visit, &io).handshake(io).await else { return };
    let mut end = End::new(dispatcher.clone(), &visit.server);
    let (inflows, mut requests) = (Inflows::new(Some(visit.calls.clone())), FuturesUnordered::new());
    poll_fn(|cx| {
        if has_expired(&visit.server) && !http2.has_streams() {
            // This poll is the last one.
            send_last_goaway(&mut http2);
        }
        while let Poll::Ready(next) = http2.poll_accept(cx) {
            match next {
                Some(Ok((request, respond))) => {
                    requests.push(answer(request.map(|body| inflows.add(body)), respond, &visit, end.accepts_calls()));
                }
                Some(Err(error)) => {
                    report(&error, &sender);
                    return Poll::Ready(());
                }
                None => return Poll::Ready(()),
            }
        }
        end.was_used |= !requests.is_empty();
        // What they send wakes this task again.
        while requests.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
        inflows.sweep(intake.renew());
        end.poll(&mut http2, cx)
    })
    .await;
    drop(requests);
    // The last responses must leave before the server counts as stopped. Idle clients may never answer the close.
    let (closing, late) = (pin!(sender.close()), dispatcher.sleep_until(Instant::now() + LAST_ANSWER));
    if let Either::Right(((), closing)) = select(closing, late).await
        && sender.queued().0 > 0
    {
        let _ = closing.await;
    }
}

/// This GOAWAY names the last call. A client that reads it only after it has sent another one can repeat that.
fn send_last_goaway(http2: &mut Http2Connection) {
    http2.abrupt_shutdown(Reason::NO_ERROR);
}

/// Each stage has the future that ends it.
enum Stage {
    Young(Stopping),
    /// The client was asked to leave. One that reads only during its calls makes another one first, so the connection serves
    /// until its grace period ends.
    Old(Stopping),
    ServerStops,
}

/// Ends a connection that is idle or too old, or whose server stops.
struct End<'a> {
    dispatcher: Dispatcher,
    server: &'a Monitor,
    stage: Stage,
    tick: Sleep,
    /// Whether a request has run since the last tick. This way a call does not read the clock.
    was_used: bool,
    idle: Duration,
    /// How long the server has been stopping. It counts ticks, so a pause of the process adds only one.
    stopping_for: Duration,
    /// True after the last GOAWAY.
    is_over: bool,
}

impl<'a> End<'a> {
    const TICK: Duration = Duration::from_secs(30);

    fn new(dispatcher: Dispatcher, server: &'a Monitor) -> Self {
        Self {
            tick: dispatcher.sleep_until(Instant::now() + Self::TICK),
            dispatcher,
            server,
            stage: Stage::Young(server.stopping()),
            was_used: false,
            idle: Duration::ZERO,
            stopping_for: Duration::ZERO,
            is_over: false,
        }
    }

    fn accepts_calls(&self) -> bool {
        self.stopping_for < LATE_CALLS
    }

    /// Ready if the stage has changed. A server that stops passes through `Old` at once.
    fn poll_stage(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stage = match &mut self.stage {
            Stage::Young(ends) => {
                ready!(Pin::new(ends).poll(cx));
                Stage::Old(server_stopping(self.server))
            }
            Stage::Old(ends) => {
                ready!(Pin::new(ends).poll(cx));
                Stage::ServerStops
            }
            Stage::ServerStops => return Poll::Pending,
        };
        Poll::Ready(())
    }

    fn poll(&mut self, http2: &mut Http2Connection, cx: &mut Context<'_>) -> Poll<()> {
        if self.poll_stage(cx).is_pending() {
            ready!(Pin::new(&mut self.tick).poll(cx));
            if self.is_over {
                return Poll::Ready(());
            }
            self.on_tick(http2);
        }

        if self.is_over {
            send_last_goaway(http2);
        } else if !matches!(self.stage, Stage::Young(_)) || self.idle >= IDLE {
            http2.graceful_shutdown();
        }

        let pause = if matches!(self.stage, Stage::ServerStops) { LAST_ANSWER } else { Self::TICK };
        self.tick = self.dispatcher.sleep_until(Instant::now() + pause);
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Clients close after a GOAWAY and their last call. But one that makes no calls may not read.
    fn on_tick(&mut self, http2: &Http2Connection) {
        if matches!(self.stage, Stage::ServerStops) {
            self.stopping_for += LAST_ANSWER;
            self.is_over = !http2.has_streams();
        } else {
            self.idle = if std::mem::take(&mut self.was_used) { Duration::ZERO } else { self.idle + Self::TICK };
            self.is_over = self.idle >= 2 * IDLE;
        }
    }
}

async fn answer(request: Request<Inflow>, respond: SendResponse<Bytes>, visit: &Arc<Visit>, is_under_way: bool) {
    let mut responder = Responder::new(respond);
    if request.method() == Method::POST && grpc::is_grpc(request.headers()) {
        grpc::serve(request, responder, visit, is_under_way).await;
    } else if request.method() == Method::POST && !is_under_way {
        visit.calls.refuse(Code::ELOGOFF.into());
        responder.refuse();
    } else {
        // After an error, the client gets a reset.
        let _ = Box::pin(answer_plainly(request, responder, visit)).await;
    }
}

/// Answers as HTTP/1 would: with a page, or a call with JSON.
async fn answer_plainly(request: Request<Inflow>, mut out: Responder, visit: &Arc<Visit>) -> Result<(), Status> {
    let size = call::headers::request_size(request.uri(), request.headers());
    if size > HEADERS {
        return refuse(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, out);
    }
    // A call has its headers, and their copy as metadata.
    let Ok(held) = call::headers::hold(&visit.calls, request.headers(), size, 2) else {
        visit.calls.refuse(Code::ELIMIT.into());
        return refuse(StatusCode::SERVICE_UNAVAILABLE, out);
    };
    let mut request = detached(request)?;
    if let Some(host) = request.uri().authority().and_then(|host| host.as_str().parse().ok()) {
        request.headers_mut().insert(header::HOST, host);
    }
    let is_head = request.method() == Method::HEAD;
    let pieces = |mut body: Inflow| async move { Some((body.next_piece().await.transpose()?, body)) };
    let answering = async move {
        let (head, body) = request.into_parts();
        let mut body = pin!(futures_util::stream::unfold(body, pieces).fuse());
        let response = page_or_json(Request::from_parts(head, &mut body), visit).await;
        drop(held);
        // An earlier answer would end with a reset, and curl 7 would show that instead of the answer.
        let rest = body.try_for_each(|_| std::future::ready(Ok(())));
        let _ = visit.calls.within(Deadline::after(Instant::now(), REST), rest).await;
        response
    };
    let (head, body) = out.unless_reset(pin!(answering)).await?.into_parts();
    let is_empty = is_head || body.is_empty();
    let stream = out.begin(Response::from_parts(head, ()), is_empty)?;
    if is_empty { Ok(()) } else { stream.send_data(body, true).map_err(broken) }
}

fn refuse(status: StatusCode, mut out: Responder) -> Result<(), Status> {
    let mut head = Response::new(());
    *head.status_mut() = status;
    out.begin(head, true).map(drop)
}

/// Copies a request's head, because h2's own values keep the whole buffer that they were read into.
fn detached(request: Request<Inflow>) -> Result<Request<Inflow>, Status> {
    let (head, body) = request.into_parts();
    let copy = Request::builder().method(&head.method).uri(head.uri.to_string());
    let copy = head.headers.iter().fold(copy, |copy, (name, value)| copy.header(name.as_str(), value.as_bytes()));
    copy.body(body).map_err(|error| Status::new(Code::EREQUEST, error.to_string()))
}

async fn page_or_json<B>(request: Request<B>, visit: &Arc<Visit>) -> Result<Response<Bytes>, Status>
where
    B: Stream<Item = Result<Bytes, Status>>,
{
    #[cfg(feature = "json")]
    if let Some(json) = visit.json_for(&request) {
        return Ok(json.answer(request, &visit.calls).await);
    }
    let (head, body) = visit.page(request.map(drop)).await?.into_parts();
    let Ok(body) = body.collect().await.map(|body| body.to_bytes());
    Ok(Response::from_parts(head, call::counted(&visit.calls, body.clone(), body.len())?))
}
