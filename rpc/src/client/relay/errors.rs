//! What the caller of a relay learns of a failure, and what only the log does.

use crate::mux::NEEDS_STREAM;
use crate::{Code, GrpcCode, Origin, Status};

/// The source of a relayed error, which the server logs.
#[derive(Debug, thiserror::Error)]
#[error("relaying to {}", .0.server().unwrap_or("a cluster"))]
struct AtWorker(#[source] Status);

/// Converts the error of the call to a worker.
///
/// A worker's own answer passes unchanged. An error that the channel has made gets a new text, because its own may have addresses.
pub(super) fn for_caller(status: Status) -> Status {
    let is_answer = matches!(status.origin(), Origin::Server | Origin::Handler);
    let is_unavailable = status.origin() == Origin::Connection || status.kind() == GrpcCode::Unavailable;
    let is_relay_refused = status.origin() == Origin::Server && status.code() == Code::ERPCAUTH;
    if status.code() == Code::EMSGSIZE {
        // The limits that these texts name are those of the second hop.
        let text = format!("between a relay, as the client, and its server: {}", status.message());
        return status.reworded(Code::EMSGSIZE, text);
    }
    if is_answer && !is_unavailable && !is_relay_refused && status.kind() != GrpcCode::Internal {
        // Neither the worker nor the relay has failed, so the log needs no line.
        return status;
    }

    let shown = status.clone();
    let shown = match status.code() {
        _ if is_answer => shown,
        _ if is_unavailable && status.did_not_run() => shown.reworded(Code::EAGAIN, "a relay cannot reach its server"),
        _ if is_unavailable => shown.reworded(Code::EAGAIN, "a relay has lost its server, and the call may have run"),
        Code::ERPCTIMEDOUT => shown.reworded(Code::ERPCTIMEDOUT, "the server behind a relay did not answer in time"),
        Code::EREQUEST => shown.reworded(Code::EREQUEST, format!("at a relay: {}", status.message())),
        code => shown.reworded(code, "a relay could not pass the call on, and its log says why"),
    };
    shown.with_source(AtWorker(status))
}

/// Converts the error of a unary call, whose caller speaks `protocol`.
pub(super) fn of_unary(status: Status, protocol: &str) -> Status {
    if protocol == "brpc" || status.code() != Code::EREQUEST || status.message() != NEEDS_STREAM {
        return for_caller(status);
    }
    let text = format!(
        "this method has a stream, and the relay cannot learn its kind: for callers of {protocol}, make it with `Relay::of`"
    );
    status.reworded(Code::ENOMETHOD, text)
}

/// Converts the error that ends an open stream. One that names no server comes from the caller's side.
pub(super) fn of_stream(status: Status) -> Status {
    if status.server().is_some() { for_caller(status) } else { status }
}
