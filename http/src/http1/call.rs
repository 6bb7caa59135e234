//! A call with JSON on an HTTP/1 connection, which keeps its place until the response has left.

use std::task::{Poll, ready};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http_body_util::BodyExt;
use hyper::{Request, Response, body::Incoming};
use ucrpc_rpc::{Code, Status, server::Calls};

use crate::{
    call::{headers, keeping},
    connections::{Phase, Place},
    json::Json,
};

/// So many more bytes of a body count as progress.
const PROGRESS: usize = 16 << 10;

pub(super) async fn answer(request: Request<Incoming>, json: &Json, calls: &Calls, place: &Place) -> Response<Bytes> {
    if place.begin(Phase::Receiving).is_none() {
        return json.turn_away(request.headers(), no_place(), calls);
    }
    // A call has its headers, and their copy as metadata.
    let response =
        match headers::hold(calls, request.headers(), headers::request_size(request.uri(), request.headers()), 2) {
            Ok(_held) => json.answer(request.map(|body| pieces(body, place)), calls).await,
            Err(status) => json.turn_away(request.headers(), status, calls),
        };
    response.map(|body| keeping(body, place.begin(Phase::Idle)))
}

fn no_place() -> Status {
    Status::new(Code::ELIMIT, "all HTTP/1 connections have a call: try again, or raise Http::max_connections")
}

/// The body. It ends with an error if the connection loses its place first, so that no handler runs without one.
fn pieces(body: Incoming, place: &Place) -> impl Stream<Item = Result<Bytes, Status>> {
    let (mut body, mut progress) = (body.into_data_stream(), 0);
    futures_util::stream::poll_fn(move |cx| {
        // The loss wakes this task.
        if place.phase().is_none() {
            return Poll::Ready(Some(Err(no_place())));
        }
        let Some(piece) = ready!(body.poll_next_unpin(cx)) else {
            return Poll::Ready(place.begin(Phase::Running).is_none().then(|| Err(no_place())));
        };
        progress += piece.as_ref().map_or(0, Bytes::len);
        if progress >= PROGRESS {
            progress = 0;
            place.begin(Phase::Receiving);
        }
        Poll::Ready(Some(piece.map_err(|error| Status::new(Code::EREQUEST, error.to_string()))))
    })
}
