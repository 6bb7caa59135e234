//! An HTTP/1 connection. One that begins with a call lives on a dispatcher that serves calls. All others live on the background
//! dispatcher, so that health checks do not wait for handlers, and calls do not wait for pages.

#[cfg(feature = "json")]
mod call;

use std::{
    cell::Cell,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming, header, server::conn::http1, service::service_fn};
use ucrpc_rpc::Status;
use ucrpc_transport::{
    Connection,
    framing::{Cut, Detect, Framer},
};

use crate::{
    config::{HEADERS, LAST_ANSWER},
    connections::{Connections, Phase, Place},
    io::Io,
    visit::Visit,
};

/// How long a client may take to send the headers of a request, from their first byte.
const PATIENCE: Duration = Duration::from_secs(10);

/// The most headers of a request. HTTP/2 counts 32 bytes for each, and so allows no more either.
const HEADER_COUNT: usize = HEADERS / 32;

/// What the requests of a connection tell the loop that ends it.
struct Session<'a> {
    visit: &'a Arc<Visit>,
    place: Place,
    has_asked: Cell<bool>,
    has_called: Cell<bool>,
    /// The next response is the last one.
    is_leaving: Cell<bool>,
}

impl Session<'_> {
    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Status> {
        self.has_asked.set(true);
        let (mut response, closes) = self.route(request).await?;
        if closes || self.is_leaving.get() {
            response.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
        }
        Ok(response)
    }

    /// Also returns true if the client needs the connection to end.
    async fn route(&self, request: Request<Incoming>) -> Result<(Response<Full<Bytes>>, bool), Status> {
        #[cfg(feature = "json")]
        if let Some(json) = self.visit.json_for(&request) {
            self.has_called.set(true);
            let response = Box::pin(call::answer(request, json, &self.visit.calls, &self.place)).await;
            return Ok((response.map(Full::new), false));
        }
        self.place.begin(Phase::Idle);
        let closes = is_from_brpc(&request);
        Ok((self.visit.page(request.map(drop)).await?, closes))
    }
}

pub(crate) async fn serve(connection: Connection, visit: &Arc<Visit>, all: &Arc<Connections>, most: usize) {
    let (dispatcher, (place, evicted)) = (connection.dispatcher(), all.enter(connection.sender(), most));
    let session = Session { visit, place, has_asked: false.into(), has_called: false.into(), is_leaving: false.into() };
    let (io, mut builder) = (Io::new(connection), http1::Builder::new());
    builder.timer(io.timers()).header_read_timeout(PATIENCE).max_buf_size(HEADERS).max_headers(HEADER_COUNT);
    let input = io.input();
    let mut serving = pin!(builder.serve_connection(io, service_fn(|request| session.answer(request))));
    let (mut stopping, mut evicted) = (Some(visit.server.stopping()), Some(evicted));
    let (mut late, mut is_closing) = (None, false);
    std::future::poll_fn(|cx| {
        stopping.take_if(|stopping| Pin::new(stopping).poll(cx).is_ready());
        evicted.take_if(|evicted| Pin::new(evicted).poll(cx).is_ready());
        session.is_leaving.set(stopping.is_none() || evicted.is_none());
        // An error concerns only this client, which has gone or is too slow.
        if serving.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        if !session.is_leaving.get() && !input.has_ended() {
            return Poll::Pending;
        }
        // A request may be under way if it is the first one, or if a caller cannot know yet that the server stops.
        let expects_more = !session.has_asked.get() || (session.has_called.get() && evicted.is_some());
        if (!expects_more || input.has_ended()) && !std::mem::replace(&mut is_closing, true) {
            serving.as_mut().graceful_shutdown();
            cx.waker().wake_by_ref();
        }
        let phase = session.place.phase();
        let Some(until) = last_moment(phase, input.has_ended()) else {
            late = None;
            return Poll::Pending;
        };
        late.take_if(|(planned_in, _)| *planned_in != phase);
        Pin::new(&mut late.get_or_insert_with(|| (phase, dispatcher.sleep_until(until))).1).poll(cx)
    })
    .await;
}

/// Until when a connection that must end may stay in a phase. `None` leaves that to the server's grace period.
fn last_moment(phase: Option<(Phase, Instant)>, has_input_ended: bool) -> Option<Instant> {
    match phase {
        // The client has gone, or has only closed its sending half, as `nc` does. TCP does not tell which.
        Some((Phase::Running, since)) if has_input_ended => Some(since + LAST_ANSWER),
        Some((Phase::Receiving, since)) if has_input_ended => Some(since + PATIENCE / 2),
        Some((Phase::Receiving | Phase::Running | Phase::Answering, _)) => None,
        Some((Phase::Idle, _)) | None => Some(Instant::now() + LAST_ANSWER),
    }
}

/// brpc takes the connection for calls next if it stays open. But the protocol of a connection does not change here.
fn is_from_brpc(request: &Request<Incoming>) -> bool {
    let agent = request.headers().get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"brpc/"))
}

/// Recognises HTTP/1 by the method of its first request. Its bytes pass unchanged.
#[derive(PartialEq, Eq)]
pub(crate) enum Http1 {
    #[cfg_attr(not(feature = "json"), expect(dead_code))]
    Calls,
    Pages,
}

impl Http1 {
    fn methods(&self) -> &'static [&'static [u8]] {
        match self {
            Self::Calls => &[b"POST "],
            Self::Pages => &[b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH "],
        }
    }
}

impl Framer for Http1 {
    fn name(&self) -> &'static str {
        "http"
    }

    fn alpn(&self) -> Option<&'static str> {
        Some("http/1.1")
    }

    fn detect(&self, first: &[u8]) -> Detect {
        if self.methods().iter().any(|method| first.starts_with(method)) {
            return Detect::Yes;
        }
        if self.methods().iter().any(|method| method.starts_with(first)) { Detect::NeedMore } else { Detect::No }
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        // The server's limits for calls apply to these pieces, too.
        Cut::Frame { head: bytes.len().min(1024), body: 0 }
    }

    fn allows_half_close(&self) -> bool {
        true
    }

    fn window(&self) -> u64 {
        HEADERS as u64
    }

    fn is_background(&self) -> bool {
        *self == Self::Pages
    }
}
