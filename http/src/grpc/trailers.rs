//! The trailers that a handler sends with its status.

use std::{fmt, sync::Arc};

use hyper::HeaderMap;
use ucrpc_rpc::{CallContext, Status};
use ucrpc_transport::__private::Mutex;

use crate::call::headers::write_entry;

/// The metadata that follows the response of a gRPC call, whether the call succeeds or fails. Other protocols do not send it.
///
/// Clones belong to the same call, so the producer of a stream can take one along and add entries until its stream ends.
///
/// ```
/// # use ucrpc_http::GrpcTrailers;
/// # fn handler(cx: &mut ucrpc_rpc::CallContext) -> Result<(), ucrpc_rpc::Status> {
/// GrpcTrailers::of(cx).append("rows-scanned", "1200")?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct GrpcTrailers(Arc<Mutex<HeaderMap>>);

impl GrpcTrailers {
    /// The trailers of a call.
    pub fn of(cx: &mut CallContext) -> Self {
        cx.extensions().get::<Self>().cloned().unwrap_or_else(|| {
            let new = Self(Arc::default());
            cx.extensions_mut().insert(new.clone());
            new
        })
    }

    /// Adds an entry, and keeps others with the same key. A binary value needs a key that ends in `-bin`. Keys of the
    /// protocol itself, such as `grpc-status`, are left out.
    ///
    /// # Errors
    ///
    /// [`EINTERNAL`](ucrpc_rpc::Code::EINTERNAL) if the entry cannot be a header.
    pub fn append(&self, key: &str, value: impl AsRef<[u8]>) -> Result<(), Status> {
        let added = write_entry(key.as_bytes(), value.as_ref(), &mut self.0.lock());
        added.map_err(|why| Status::internal(format!("the trailer {key:?} cannot be a header: {why}")))
    }

    pub(super) fn take(&self) -> HeaderMap {
        std::mem::take(&mut self.0.lock())
    }
}

impl fmt::Debug for GrpcTrailers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcTrailers").field("len", &self.0.lock().len()).finish()
    }
}
