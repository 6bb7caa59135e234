//! What travels with a message: deadline, metadata, trace, attachments.

mod attachment;
pub(crate) mod context;
mod deadline;
pub(crate) mod decode;
pub(crate) mod encode;
mod extensions;
mod fragments;
mod heading;
mod inherit;
pub(crate) mod interrupt;
mod lazy_box;
mod list;
mod loan;
pub(crate) mod merge;
mod metadata;
mod method_name;
mod options;
mod peer;
mod raw_message;
mod response;
pub(crate) mod shutdown;
mod trace_parent;

pub(crate) use attachment::Attachment;
pub(crate) use context::Binding;
pub use context::{CallContext, ContextParts, Reply};
pub use deadline::Deadline;
pub(crate) use decode::{bad_request, check_request, decode_parts};
pub(crate) use encode::{
    AttemptMeta, compress, compress_early, encode_attempt, encode_error, encode_signal, encode_success, plain_request,
    plain_response,
};
pub use extensions::Extensions;
pub use heading::Heading;
pub use inherit::{Inherited, Trace};
pub(crate) use inherit::{inherited_request_id, swap_request_id};
pub(crate) use list::{ResponseMemory, SharedList};
pub use loan::RecvLoan;
pub use metadata::{Metadata, MetadataError};
pub use method_name::MethodName;
pub(crate) use options::{Among, RoutingHint};
pub use options::{CallOptions, RareOptions};
pub(crate) use peer::Identity;
pub use peer::Peer;
pub use raw_message::RawMessage;
pub use response::{CallStats, RawResponse, Response, ResponseParts};
pub(crate) use response::{Decoded, Unmerged};
pub(crate) use trace_parent::TraceContext;
pub use trace_parent::TraceParent;
