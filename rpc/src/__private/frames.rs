//! The steps that turn calls into frames and back, for tests and fuzz targets. Channels and servers take the same steps.

use std::time::Instant;

use bytes::Bytes;

use crate::Status;
pub use crate::call::decode::check_request;
pub use crate::call::encode::{compress, encode_attempt, encode_error, encode_success};
use crate::call::{Attachment, CallContext, CallStats, Deadline, MethodName, RawResponse, decode_parts};
use crate::wire::{Head, MessageBuf, RpcMeta};

/// The head that [`encode_attempt`] or [`encode_success`] has placed in `message`.
pub fn placed_head(mut message: MessageBuf) -> Head {
    message.head()
}

/// The context that a server makes for a request that arrives now.
pub fn received(method: MethodName, meta: &RpcMeta<'_>, attachment: Bytes) -> CallContext {
    let deadline = Deadline::from_wire(meta.request.and_then(|request| request.timeout_ms), Instant::now());
    let mut context = CallContext::received(CallContext::new(method).binding().clone(), meta, deadline);
    context.set_request_attachment(Attachment::Here(attachment));
    context
}

/// The response that a channel takes out of a frame.
///
/// # Errors
/// The server's status, or `ERESPONSE` if the response cannot be read.
pub fn response(meta: &RpcMeta<'_>, message: Bytes, attachment: Bytes, limit: usize) -> Result<RawResponse, Status> {
    decode_parts(meta, message, attachment, limit).map(|decoded| decoded.with_stats(CallStats::default()))
}
