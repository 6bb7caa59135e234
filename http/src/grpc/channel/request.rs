//! What a client sends: the headers of a call, and its stream of requests.

use std::{
    future::poll_fn,
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{Either, select};
use h2::{Reason, SendStream};
use hyper::{
    Method, Request, Uri,
    header::{self, HeaderValue},
};
use tokio::sync::oneshot;
use ucrpc_rpc::{
    Status,
    call::{CallOptions, MethodName, TraceParent},
    codec::{ChecksumType, CompressType},
    streaming::RawRequests,
};
use ucrpc_transport::Dispatcher;

use super::Inner;
use crate::{
    call::headers::{self, UNITS},
    grpc::{ACCEPT_ENCODING, ENCODING, ENCODINGS, GRPC, GZIP, Turns, messages},
    http2::room,
};

/// Refuses what gRPC cannot carry. Returns whether the messages are compressed.
pub(super) fn check(options: &CallOptions) -> Result<bool, Status> {
    let text = match options.compress {
        _ if !options.attachment.is_empty() => "gRPC has no attachments: use a `bytes` field",
        _ if options.checksum != ChecksumType::None => "gRPC has no checksums",
        how @ (CompressType::None | CompressType::Gzip) => return Ok(how == CompressType::Gzip),
        _ => "gRPC compresses only with gzip",
    };
    Err(Status::invalid_argument(text))
}

pub(super) fn head(channel: &Inner, name: &MethodName, options: &CallOptions) -> Result<Request<()>, Status> {
    let invalid = |what| Status::invalid_argument(format!("the {what} has characters that no header may have"));
    let text = |what, bytes: &[u8]| HeaderValue::from_bytes(bytes).map_err(|_| invalid(what));
    let uri = Uri::builder().scheme(channel.link.scheme()).authority(channel.link.authority.clone());
    let uri = uri.path_and_query(format!("/{}/{}", name.service, name.method)).build();
    let mut request = Request::new(());
    (*request.method_mut(), *request.uri_mut()) = (Method::POST, uri.map_err(|_| invalid("method's name"))?);
    let all = request.headers_mut();
    if let Some(left) = options.deadline.remaining(Instant::now()).and_then(timeout) {
        all.insert(headers::TIMEOUT, left);
    }
    all.insert(header::TE, HeaderValue::from_static("trailers"));
    all.insert(header::CONTENT_TYPE, GRPC.clone());
    all.insert(header::USER_AGENT, HeaderValue::from_static(concat!("grpc-rust-ucrpc/", env!("CARGO_PKG_VERSION"))));
    all.insert(&ACCEPT_ENCODING, ENCODINGS.clone());
    if options.compress == CompressType::Gzip {
        all.insert(&ENCODING, GZIP.clone());
    }
    headers::write_metadata(&options.metadata, all).map_err(Status::invalid_argument)?;
    if let Some(token) = &*channel.credentials.lock() {
        let mut value = text("token", &[b"Bearer ", &token[..]].concat())?;
        value.set_sensitive(true);
        all.insert(header::AUTHORIZATION, value);
    }
    if let Some(id) = &options.request_id {
        all.insert(headers::REQUEST_ID, text("request id", id.trim().as_bytes())?);
    }
    if let Some(id) = options.log_id {
        all.insert(headers::LOG_ID, (id as u64).into());
    }
    if let Some(trace) = options.trace {
        all.insert(headers::TRACE_ID, (trace.trace_id as u64).into());
        all.insert(headers::SPAN_ID, (trace.span_id as u64).into());
        all.insert(headers::PARENT_SPAN_ID, (trace.parent_span_id as u64).into());
        if let Some(parent) = TraceParent::from_brpc(trace).filter(|_| !all.contains_key(TraceParent::KEY)) {
            all.insert(TraceParent::KEY, text("trace", parent.to_string().as_bytes())?);
        }
    }
    Ok(request)
}

/// In the finest unit that needs at most 8 digits, rounded up. `None` beyond 11,000 years.
fn timeout(left: Duration) -> Option<HeaderValue> {
    let mut counts = UNITS.iter().map(|(letter, unit)| (left.as_nanos().div_ceil((*unit).into()).max(1), letter));
    let (count, letter) = counts.find(|(count, _)| *count < 100_000_000)?;
    format!("{count}{letter}").try_into().ok()
}

/// Sends requests in a task of their own, until the receiver is dropped. The receiver gets the producer's error.
pub(super) fn send_all(
    dispatcher: &Dispatcher,
    stream: SendStream<Bytes>,
    requests: RawRequests,
    is_gzip: bool,
) -> oneshot::Receiver<Status> {
    let (mut give, take) = oneshot::channel();
    let mut stream = Unfinished(stream, true);
    let sending = async move {
        let sent = match select(pin!(give.closed()), pin!(send(&mut stream.0, requests, is_gzip))).await {
            Either::Left(_) => return,
            Either::Right((sent, _)) => sent,
        };
        match sent {
            Ok(()) => stream.finish(),
            Err(status) => drop(give.send(status)),
        }
    };
    // The producer may use tokio if the caller does.
    match tokio::runtime::Handle::try_current() {
        Ok(runtime) => drop(runtime.spawn(sending)),
        Err(_) => dispatcher.spawn_task(move || sending),
    }
    take
}

/// An error is the producer's. If the stream fails, the reader of the response finds out why.
async fn send(stream: &mut SendStream<Bytes>, mut requests: RawRequests, is_gzip: bool) -> Result<(), Status> {
    let mut turns = Turns::default();
    loop {
        let next = match select(pin!(requests.next()), poll_fn(|cx| stream.poll_reset(cx))).await {
            Either::Left((next, _)) => next,
            Either::Right(_) => return Ok(()),
        };
        let Some(batch) = next else {
            let _ = stream.send_data(Bytes::new(), true);
            return Ok(());
        };
        let pieces = messages::frame_all(batch?, is_gzip)?.into_vec();
        if room(stream).await.and_then(|()| messages::send(stream, pieces, false)).is_err() {
            return Ok(());
        }
        turns.next().await;
    }
}

/// Cancels a call whose producer fails, panics or is dropped, so that the server does not take its requests for complete.
struct Unfinished(SendStream<Bytes>, bool);

impl Unfinished {
    fn finish(mut self) {
        self.1 = false;
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.1 {
            self.0.send_reset(Reason::CANCEL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_arrives_no_shorter_and_hardly_longer() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let left = Duration::from_nanos((random.u64(..) >> random.u32(..64)).max(1));
            let arrived = headers::timeout(&timeout(left).unwrap()).unwrap();
            assert!(left <= arrived && arrived <= left + left / 50_000, "{left:?} became {arrived:?}");
        }
        for bad in ["", "S", "5", "+5S", "5s", "123456789n", "1.5S"] {
            assert_eq!(headers::timeout(&HeaderValue::from_static(bad)), None, "{bad}");
        }
    }
}
