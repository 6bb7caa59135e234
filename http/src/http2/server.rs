//! A server's HTTP/2 connection. It lives on a dispatcher that serves calls, and one task runs all its requests, so that
//! their responses leave together.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, future::Either, future::select, stream::FuturesUnordered};
use h2::{RecvStream, server::SendResponse};
use http_body_util::BodyExt;
use hyper::{Method, Request, Response, header};
use ucrpc_rpc::{Deadline, Status, server::Stopping};
use ucrpc_transport::{Connection, Dispatcher, Sleep};

use super::{CONNECTION_WINDOW, Io, RESETS, Responder, STREAM_WINDOW, STREAMS, broken, next_piece};
use crate::{HEADERS, LAST_ANSWER, call, grpc, visit::Visit};

/// A connection without requests gets a GOAWAY after this time, and ends after the same time again.
const IDLE: Duration = Duration::from_secs(300);

/// How long an answer waits for the rest of a request that nobody has read.
const REST: Duration = Duration::from_secs(5);

type Http2Connection = h2::server::Connection<Io, Bytes>;

pub(crate) async fn serve(connection: Connection, visit: Arc<Visit>) {
    let (sender, dispatcher) = (connection.sender(), connection.dispatcher());
    let io = Io::new(connection).without_pongs();
    let mut builder = h2::server::Builder::new();
    builder.max_concurrent_streams(STREAMS).max_header_list_size(HEADERS as u32).max_frame_size(io.max_frame());
    builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    builder.max_pending_accept_reset_streams(RESETS).max_concurrent_reset_streams(RESETS);
    // This does not wait for the client: the framer has seen its preface.
    let Ok(mut http2) = builder.handshake(io).await else { return };
    let mut end = End::new(dispatcher.clone(), visit.server.stopping());
    let mut requests = FuturesUnordered::new();
    poll_fn(|cx| {
        while let Poll::Ready(next) = http2.poll_accept(cx) {
            match next {
                Some(Ok((request, respond))) => requests.push(answer(request, respond, &visit)),
                Some(Err(error)) => {
                    ucrpc_transport::log!(debug, %error, "an http/2 connection has failed");
                    return Poll::Ready(());
                }
                None => return Poll::Ready(()),
            }
        }
        end.was_used |= !requests.is_empty();
        // What they send wakes this task again.
        while requests.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
        end.poll(&mut http2, cx)
    })
    .await;
    drop(requests);
    // The last responses must leave before the server counts as stopped. Idle clients may never answer the close.
    let (closing, late) = (pin!(sender.close()), dispatcher.sleep_until(Instant::now() + LAST_ANSWER));
    if let Either::Right(((), closing)) = select(closing, late).await {
        if sender.queued().0 > 0 {
            let _ = closing.await;
        }
    }
}

/// Ends a connection that is idle, or whose server stops.
struct End {
    dispatcher: Dispatcher,
    /// `None` once the server is stopping.
    stopping: Option<Stopping>,
    tick: Sleep,
    /// Whether a request has run since the last tick. This way a call does not read the clock.
    was_used: bool,
    idle: Duration,
}

impl End {
    const TICK: Duration = Duration::from_secs(30);

    fn new(dispatcher: Dispatcher, stopping: Stopping) -> Self {
        let tick = dispatcher.sleep_until(Instant::now() + Self::TICK);
        Self { dispatcher, stopping: Some(stopping), tick, was_used: false, idle: Duration::ZERO }
    }

    fn poll(&mut self, http2: &mut Http2Connection, cx: &mut Context<'_>) -> Poll<()> {
        if self.stopping.take_if(|stopping| Pin::new(stopping).poll(cx).is_ready()).is_none() {
            std::task::ready!(Pin::new(&mut self.tick).poll(cx));
            self.idle = if std::mem::take(&mut self.was_used) { Duration::ZERO } else { self.idle + Self::TICK };
            // Clients close after a GOAWAY and their last call. But one that makes no calls may not read.
            let is_over = if self.stopping.is_none() { !http2.has_streams() } else { self.idle >= 2 * IDLE };
            if is_over {
                return Poll::Ready(());
            }
        }
        if self.stopping.is_none() || self.idle >= IDLE {
            http2.graceful_shutdown();
        }
        let pause = if self.stopping.is_none() { LAST_ANSWER } else { Self::TICK };
        self.tick = self.dispatcher.sleep_until(Instant::now() + pause);
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

async fn answer(request: Request<RecvStream>, respond: SendResponse<Bytes>, visit: &Arc<Visit>) {
    let responder = Responder::new(respond);
    if request.method() == Method::POST && grpc::is_grpc(request.headers()) {
        grpc::serve(request, responder, visit).await;
    } else {
        // After an error, the client gets a reset.
        let _ = Box::pin(answer_plainly(request, responder, visit)).await;
    }
}

/// Answers as HTTP/1 would: with a page, or a call with JSON.
async fn answer_plainly(
    mut request: Request<RecvStream>,
    mut out: Responder,
    visit: &Arc<Visit>,
) -> Result<(), Status> {
    if let Some(host) = request.uri().authority().and_then(|host| host.as_str().parse().ok()) {
        request.headers_mut().insert(header::HOST, host);
    }
    let is_head = request.method() == Method::HEAD;
    let pieces = |mut body| async move { Some((next_piece(&mut body).await.transpose()?, body)) };
    let (background, visit) = (visit.server.background()?, visit.clone());
    let answering = call::on(&background, async move {
        let (head, body) = request.into_parts();
        let mut body = pin!(futures_util::stream::unfold(body, pieces).fuse());
        let response = page_or_json(Request::from_parts(head, &mut body), &visit).await;
        // An earlier answer would end with a reset, and curl 7 would show that instead of the answer.
        let rest = body.try_for_each(|_| std::future::ready(Ok(())));
        let _ = visit.calls.within(Deadline::after(Instant::now(), REST), rest).await;
        response
    });
    let (head, body) = out.unless_reset(pin!(answering)).await?.into_parts();
    let is_empty = is_head || body.is_empty();
    let stream = out.begin(Response::from_parts(head, ()), is_empty)?;
    if is_empty { Ok(()) } else { stream.send_data(body, true).map_err(broken) }
}

async fn page_or_json<B>(request: Request<B>, visit: &Visit) -> Result<Response<Bytes>, Status>
where
    B: Stream<Item = Result<Bytes, Status>>,
{
    #[cfg(feature = "json")]
    if let Some(json) = visit.json_for(&request) {
        return Ok(json.answer(request, &visit.calls).await);
    }
    let (head, body) = visit.page(request.map(drop)).await.into_parts();
    let Ok(body) = body.collect().await.map(|body| body.to_bytes());
    Ok(Response::from_parts(head, call::counted(&visit.calls, body.clone(), body.len())?))
}
