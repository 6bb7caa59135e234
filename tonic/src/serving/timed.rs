//! Reports the gRPC status of a response to the server's statistics.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::Frame;
use tonic::{Code, Status, body::Body};
use ucrpc_rpc::__private::tunnel::CallTimer;

const STATUS: &str = "grpc-status";

/// Ends `timer` with the response's status, which is in its head or in its trailers.
pub(super) fn timed(response: Response<Body>, timer: Option<CallTimer>) -> Response<Body> {
    let Some(timer) = timer else { return response };
    if response.headers().contains_key(STATUS) {
        end(timer, response.headers());
        return response;
    }
    // tonic's timeouts end with the response's head.
    response.map(|body| Body::new(Timed { body, timer: Some(timer.with_timeout(None)) }))
}

fn end(timer: CallTimer, headers: &HeaderMap) {
    let failure = match headers.get(STATUS).map_or(Code::Unknown, |code| Code::from_bytes(code.as_bytes())) {
        Code::Ok => return timer.end(Ok(())),
        Code::Unimplemented => ucrpc_rpc::Status::new(ucrpc_rpc::Code::ENOMETHOD, ""),
        code => ucrpc_rpc::Status::internal("").with_metadata(STATUS, i32::from(code).to_string()),
    };
    timer.end(Err(&failure));
}

struct Timed {
    body: Body,
    timer: Option<CallTimer>,
}

impl http_body::Body for Timed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)?);
        if let Some(trailers) = frame.as_ref().and_then(Frame::trailers_ref)
            && let Some(timer) = self.timer.take()
        {
            end(timer, trailers);
        }
        Poll::Ready(frame.map(Ok))
    }
}
