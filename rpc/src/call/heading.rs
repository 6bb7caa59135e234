//! What another protocol than brpc's says about a call.

use std::sync::Arc;

use bytes::Bytes;

use super::{Deadline, Metadata, Trace};

/// What a protocol knows of a call before its message: see [`Calls::accept`](crate::server::Calls::accept).
#[derive(Default)]
#[non_exhaustive]
pub struct Heading {
    /// The protocol's name, for [`CallContext::protocol`](super::CallContext::protocol).
    pub protocol: &'static str,
    /// For the server's authenticator.
    pub credentials: Option<Bytes>,
    /// When the caller stops waiting.
    pub deadline: Deadline,
    /// The caller's metadata.
    pub metadata: Metadata,
    /// The number by which the caller finds this call in logs.
    pub log_id: Option<i64>,
    /// brpc's trace ids. Without them, a `traceparent` in the metadata counts.
    pub trace: Option<Trace>,
    /// The caller's name for the request.
    pub request_id: Option<Arc<str>>,
    /// Set this if the client may have sent the call before it could learn that the server is stopping. The server then
    /// accepts it during its grace period, too.
    pub is_under_way: bool,
}

// It shows no credentials.
debug!(Heading, |this| protocol: this.protocol);
