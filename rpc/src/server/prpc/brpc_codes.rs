//! Error codes for callers that are not ucrpc.
//!
//! brpc's client takes some codes for news of its own connection: it repeats the call, or stops using the server. A
//! handler that finds nothing, or passes on the error of another server, means nothing of that kind. Its caller gets a
//! code that says as much, and on which brpc's client does not act. The text begins with the name of the original code.

use std::borrow::Cow;

use crate::{Code, Origin, Status};

/// The codes on which brpc's client acts when they come in a response, and what it gets instead.
const ACTED_ON: &[(Code, Code)] = &[
    // It repeats the call, by default three times.
    (Code::ENOENT, Code::ENXIO),
    (Code::EPIPE, Code::EAGAIN),
    (Code::ECONNRESET, Code::EAGAIN),
    (Code::ETIMEDOUT, Code::ERPCTIMEDOUT),
    (Code::EFAILEDSOCKET, Code::EAGAIN),
    (Code::EOVERCROWDED, Code::EAGAIN),
    (Code::EEOF, Code::EAGAIN),
    (Code::EH2RUNOUTSTREAMS, Code::EAGAIN),
    // It repeats the call, and its circuit breaker does not count the failure.
    (Code::ELIMIT, Code::EDQUOT),
    // It repeats the call, and sends no others to this server until the connection ends.
    (Code::ELOGOFF, Code::EAGAIN),
    // It repeats the call. A `SelectiveChannel` takes the server for dead.
    (Code::ENODATA, Code::ENXIO),
    (Code::EHOSTDOWN, Code::EAGAIN),
    // It repeats the call. With pooled or short connections, it takes the server for dead.
    (Code::ECONNREFUSED, Code::EAGAIN),
    // With pooled or short connections, it takes the server for dead.
    (Code::EINVAL, Code::EREQUEST),
    (Code::ENETUNREACH, Code::EAGAIN),
    (Code::EHOSTUNREACH, Code::EAGAIN),
    // It takes this for its own timer, and sends a backup request.
    (Code::EBACKUPREQUEST, Code::EINTERNAL),
    // A `ParallelChannel` does not count the failure, and may report success.
    (Code::EPCHANFINISH, Code::EINTERNAL),
];

/// The status for a caller that is not ucrpc.
pub(super) fn for_brpc(status: &Status) -> Cow<'_, Status> {
    // If this server itself refuses a call, the client is right to act. A refusal by another server, which an interceptor
    // passes on, has another origin.
    let is_meant = status.is_refusal() && status.origin() == Origin::Local;
    match ACTED_ON.iter().find(|(code, _)| *code == status.code()) {
        Some((_, instead)) if !is_meant => Cow::Owned(status.recoded(*instead)),
        _ => Cow::Borrowed(status),
    }
}
