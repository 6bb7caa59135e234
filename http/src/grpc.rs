//! gRPC over HTTP/2: the server's side with health and reflection, and a channel.
//!
//! A call passes from `http2/server.rs` to `server`, which hands it to the core's `Calls`.

mod answer;
mod channel;
mod health;
mod keys;
pub(crate) mod messages;
mod reflection;
mod server;
pub(crate) mod status;
mod trailers;

use std::{future::poll_fn, task::Poll};

use hyper::{
    HeaderMap,
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
};

pub use self::{
    channel::{GrpcCall, GrpcChannel, GrpcChannelBuilder},
    trailers::GrpcTrailers,
};
pub(crate) use self::{reflection::Reflection, server::serve};

static GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
static GZIP: HeaderValue = HeaderValue::from_static("gzip");
static ENCODINGS: HeaderValue = HeaderValue::from_static("identity,gzip");
static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
static ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");

/// Messages of a stream that pass in one go. Then other tasks get their turn.
const BURST: usize = 32;

/// Whether these are the headers of gRPC with protobuf.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(GRPC.as_bytes()));
    rest.is_some_and(|rest| matches!(rest.trim_prefix(b"+proto"), [] | [b';', ..]))
}

/// Lets other tasks run after each [`BURST`] of messages.
#[derive(Default)]
struct Turns(usize);

impl Turns {
    async fn next(&mut self) {
        poll_fn(|cx| {
            self.0 = (self.0 + 1) % BURST;
            if self.0 > 0 {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}
