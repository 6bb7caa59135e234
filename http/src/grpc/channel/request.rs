//! The headers of a call.

use std::time::{Duration, Instant};

use hyper::{
    Method, Request, Uri,
    header::{self, HeaderValue},
};
use ucrpc_rpc::{
    Deadline, Status,
    call::{CallOptions, MethodName, TraceParent},
    codec::{ChecksumType, CompressType},
};

use super::Inner;
use crate::{
    call::headers::{self, UNITS},
    grpc::{ACCEPT_ENCODING, ENCODING, ENCODINGS, GRPC, GZIP, keys},
};

/// Refuses what gRPC cannot carry. Returns whether the messages are compressed.
pub(super) fn check(options: &CallOptions) -> Result<bool, Status> {
    let text = match options.compress {
        _ if !options.attachment.is_empty() => "gRPC has no attachments: use a `bytes` field",
        _ if ucrpc_rpc::__private::streams_through_layers(options) => {
            "only a `Channel` can open this stream: call the `GrpcChannel` without layers"
        }
        _ if options.checksum != ChecksumType::None => "gRPC has no checksums",
        how @ (CompressType::None | CompressType::Gzip) => return Ok(how == CompressType::Gzip),
        _ => "gRPC compresses only with gzip",
    };
    Err(Status::invalid_argument(text))
}

/// The headers of a call, without those that are set when h2 gets them: `te`, and [the timeout](set_timeout). `exposure` is the
/// error for a call with credentials.
pub(super) fn head(
    channel: &Inner,
    name: &MethodName,
    options: &CallOptions,
    token: Option<&[u8]>,
    exposure: Option<Status>,
) -> Result<Request<()>, Status> {
    let invalid = |what| Status::invalid_argument(format!("the {what} has characters that no header may have"));
    let text = |what, bytes: &[u8]| HeaderValue::from_bytes(bytes).map_err(|_| invalid(what));
    let uri = Uri::builder().scheme(channel.link.scheme()).authority(channel.link.authority.clone());
    let uri = uri.path_and_query(format!("/{}/{}", name.service, name.method)).build();
    let mut request = Request::new(());
    (*request.method_mut(), *request.uri_mut()) = (Method::POST, uri.map_err(|_| invalid("method's name"))?);
    let all = request.headers_mut();
    all.insert(header::CONTENT_TYPE, GRPC.clone());
    all.insert(header::USER_AGENT, HeaderValue::from_static(concat!("grpc-rust-ucrpc/", env!("CARGO_PKG_VERSION"))));
    all.insert(&ACCEPT_ENCODING, ENCODINGS.clone());
    if options.compress == CompressType::Gzip {
        all.insert(&ENCODING, GZIP.clone());
    }
    if !options.metadata.is_empty() {
        headers::write_metadata(&options.metadata, all).map_err(Status::invalid_argument)?;
        keys::warn_of_odd(all);
    }
    if let Some(token) = token {
        exposure.filter(|_| !channel.trusts_network).map_or(Ok(()), Err)?;
        let mut value = text("token", &[b"Bearer ", token].concat())?;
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

/// Tells the server how much time is left now.
pub(super) fn set_timeout(head: &mut Request<()>, deadline: Deadline) {
    if let Some(left) = deadline.remaining(Instant::now()).and_then(timeout) {
        // If the map is full, `te` does not fit either, which fails the call.
        let _ = head.headers_mut().try_insert(headers::TIMEOUT, left);
    }
}

/// In the finest unit that needs at most 8 digits, rounded up. `None` beyond 11,000 years.
fn timeout(left: Duration) -> Option<HeaderValue> {
    let mut counts = UNITS.iter().map(|(letter, unit)| (left.as_nanos().div_ceil((*unit).into()).max(1), letter));
    let (count, letter) = counts.find(|(count, _)| *count < 100_000_000)?;
    format!("{count}{letter}").try_into().ok()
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
