//! Everything that generated code uses, for `ucrpc-build` alone. The facade exports it as `ucrpc::__generated`.

pub mod checked;

use std::future::{Ready, ready};

pub use bytes::Bytes;
pub use ucrpc_transport::__private::free_list::boxed;
pub use {prost, prost_types};

pub use crate::call::decode::decode_request_message;
pub use crate::call::decode::layout::{Holds, Kept, Part, RequestLayout};
pub use crate::call::{MethodName, Reply};
pub use crate::client::{Call, RawCaller};
pub use crate::place::IntoAddress;
pub use crate::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor, no_such_method};
pub use crate::shard::Implementation;
pub use crate::streaming::ServedStream;
pub use crate::wire::MessageBuf;
use crate::{CallContext, Code, Status};

/// The body of each method that an implementation leaves out.
pub fn not_implemented<T>(context: &CallContext) -> Ready<Result<T, Status>> {
    let name = context.method();
    let text = format!("this server does not implement {}/{}", name.service, name.method);
    ready(Err(Status::new(Code::ENOMETHOD, text)))
}
