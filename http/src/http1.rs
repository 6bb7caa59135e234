//! An HTTP/1 connection. It lives on the background dispatcher.

use std::{
    cell::Cell,
    convert::Infallible,
    pin::{Pin, pin},
    task::Poll,
    time::{Duration, Instant},
};

use hyper::{Request, body::Incoming, header, server::conn::http1, service::service_fn};
use ucrpc_transport::{
    Connection,
    framing::{Cut, Detect, Framer},
};

use crate::{
    HEADERS, LAST_ANSWER,
    io::{Io, Timers},
    visit::Visit,
};

/// How long a client may take to send the headers of a request. This also ends idle connections.
const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) async fn serve(connection: Connection, visit: &Visit) {
    let dispatcher = connection.dispatcher();
    let mut builder = http1::Builder::new();
    builder.timer(Timers(dispatcher.clone())).header_read_timeout(PATIENCE).max_buf_size(HEADERS);
    let is_calling = &Cell::new(false);
    let answer = |request: Request<Incoming>| async move {
        #[cfg(feature = "json")]
        if let Some(json) = visit.json_for(&request) {
            is_calling.set(true);
            let response = Box::pin(json.answer(request.map(pieces), &visit.calls)).await;
            is_calling.set(false);
            return Ok(response.map(http_body_util::Full::new));
        }
        let closes = is_from_brpc(&request);
        let mut response = visit.page(request.map(drop)).await;
        if closes {
            response.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
        }
        Ok::<_, Infallible>(response)
    };
    let mut serving = pin!(builder.serve_connection(Io::new(connection), service_fn(answer)));
    let (mut stopping, mut late) = (Some(visit.server.stopping()), None);
    std::future::poll_fn(|cx| {
        if stopping.take_if(|stopping| Pin::new(stopping).poll(cx).is_ready()).is_some() {
            serving.as_mut().graceful_shutdown();
        }
        // An error concerns only this client, which has gone or is too slow.
        if serving.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        // A call has the server's whole grace period.
        if stopping.is_some() || is_calling.get() {
            return Poll::Pending;
        }
        Pin::new(late.get_or_insert_with(|| dispatcher.sleep_until(Instant::now() + LAST_ANSWER))).poll(cx)
    })
    .await;
}

#[cfg(feature = "json")]
fn pieces(body: Incoming) -> impl futures_util::Stream<Item = Result<bytes::Bytes, ucrpc_rpc::Status>> {
    use {futures_util::TryStreamExt, http_body_util::BodyExt};
    body.into_data_stream().map_err(|error| ucrpc_rpc::Status::new(ucrpc_rpc::Code::EREQUEST, error.to_string()))
}

/// brpc takes the connection for calls next if it stays open. But the protocol of a connection does not change here.
fn is_from_brpc(request: &Request<Incoming>) -> bool {
    let agent = request.headers().get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"brpc/"))
}

/// Recognises HTTP/1 by the method of its first request. Its bytes pass unchanged.
pub(crate) struct Http1;

const METHODS: [&[u8]; 7] = [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH "];

impl Framer for Http1 {
    fn name(&self) -> &'static str {
        "http"
    }

    fn alpn(&self) -> Option<&'static str> {
        Some("http/1.1")
    }

    fn detect(&self, first: &[u8]) -> Detect {
        if METHODS.iter().any(|method| first.starts_with(method)) {
            return Detect::Yes;
        }
        if METHODS.iter().any(|method| method.starts_with(first)) { Detect::NeedMore } else { Detect::No }
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        // The server's limits for calls apply to these pieces, too.
        Cut::Frame { head: bytes.len().min(1024), body: 0 }
    }

    fn window(&self) -> u64 {
        HEADERS as u64
    }

    fn is_background(&self) -> bool {
        true
    }
}
