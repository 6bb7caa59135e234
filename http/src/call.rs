//! What calls over gRPC and with JSON have in common.

pub(crate) mod arriving;
pub(crate) mod headers;

use bytes::Bytes;
use ucrpc_rpc::{Status, call::ResponseParts, server::Calls};

/// Messages and headers up to this length do not count towards the server's limits while they travel. The number of streams limits them.
pub(crate) const SHORT: usize = 4 << 10;

/// The service and the method in `/package.Service/Method`.
pub(crate) fn names(path: &str) -> Option<(&str, &str)> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    (!service.is_empty() && !method.is_empty() && !method.contains('/')).then_some((service, method))
}

/// Makes a response of `len` bytes count as unread until its `last` piece is dropped.
pub(crate) fn counted(calls: &Calls, last: Bytes, len: usize) -> Result<Bytes, Status> {
    Ok(if len <= SHORT { last } else { keeping(last, calls.hold_response(len)?) })
}

/// Keeps a value until the bytes are dropped.
pub(crate) fn keeping(bytes: Bytes, kept: impl Send + 'static) -> Bytes {
    struct Keeper<T> {
        bytes: Bytes,
        _kept: T,
    }
    impl<T> AsRef<[u8]> for Keeper<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Keeper { bytes, _kept: kept })
}

/// Fails a call whose response would lose its attachment.
pub(crate) fn refuse_attachment(parts: &ResponseParts) -> Result<(), Status> {
    if parts.attachment.is_empty() {
        return Ok(());
    }
    Err(Status::internal("the response has an attachment, which only brpc's protocol carries: use a `bytes` field"))
}
