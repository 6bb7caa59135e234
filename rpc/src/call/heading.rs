//! The context of a call that another protocol than brpc's has carried.

use std::sync::Arc;

use bytes::Bytes;

use super::{CallContext, ContextParts, Deadline, LazyBox, Metadata, MethodName, Trace, trace_parent};

/// What a protocol knows of a call before its message: see [`Calls::accept`](crate::server::Calls::accept).
#[derive(Default)]
#[non_exhaustive]
pub struct Heading {
    /// The protocol's name, for [`CallContext::protocol`].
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
}

/// Shows no credentials.
impl std::fmt::Debug for Heading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Heading").field("protocol", &self.protocol).finish_non_exhaustive()
    }
}

impl CallContext {
    pub(crate) fn headed(method: MethodName, heading: Heading) -> Self {
        let Heading { protocol, credentials, deadline, metadata, log_id, trace, request_id } = heading;
        let parts = ContextParts {
            protocol: Some(protocol),
            trace: trace.or_else(|| trace_parent::brpc_ids(&metadata)),
            metadata,
            log_id,
            request_id,
            authentication_data: credentials,
            ..ContextParts::default()
        };
        Self { method, deadline, peer: None, extras: LazyBox::new(parts) }
    }

    /// The protocol that has carried the call: `brpc`, which ucrpc's channels speak, or `grpc` or `http`. Only `brpc`
    /// has attachments.
    pub fn protocol(&self) -> &'static str {
        self.protocol.unwrap_or("brpc")
    }
}
