//! Serialized messages and attachments, and the limits for what a peer may send.
//!
//! `docs/wire-format.md` describes the bytes on the wire.

// The hidden items of this module encode and decode baidu_std (`PRPC`) frames and brpc's streaming (`STRM`) frames, and keep
// a stream's state. They do no I/O.
//
// A frame is a 12-byte header (magic, body size, meta size, big-endian), a protobuf meta, a message, an attachment:
//
// ```text
// 0        4            8            12                                        12+body_size
// | "PRPC" | body_size  | meta_size  | RpcMeta (meta_size) | message | attachment |
// ```
//
// Header, meta and message are the *head*: small, contiguous, read first. The attachment of a `PRPC` frame and the
// data of a `STRM` frame are the *body*: they may be large and travel apart from the head, without a copy.
//
// - `parse()` looks at the first bytes of a frame and says where its parts are, as soon as its meta has arrived.
// - `RpcMeta` and `StreamFrameMeta` are the metas. `RpcMeta` borrows: decoding it allocates nothing for a call
//   without extra stream ids. The decoder is written by hand, not by prost. So duplicate fields, sizes out of range
//   and long lists are errors *before* they take memory, and names and metadata are not copied. The tests compare it
//   with prost's.
// - `MessageBuf` is a message with room in front, where the meta and the header are written last: the head becomes
//   contiguous without moving the message.
// - `stream` has the rules of a stream: windows, feedback, segmentation, closing.
//
// The schemas are in `rpc/proto/`.

mod error;
mod frame;
mod grants;
mod head;
mod meta;
mod pb;
mod plain;
mod segments;
#[doc(hidden)]
pub mod stream;
mod strm;

#[doc(hidden)]
pub use error::{BadFrame, EncodeError, MetaError, WireError};
#[doc(hidden)]
pub use frame::{FRAME_HEADER_LEN, Layout, PRPC_MAGIC, PrpcHead, STRM_MAGIC, Step, StrmHead, parse};
pub(crate) use frame::{Found, Refused, parse_here};
pub(crate) use grants::{GRANT, Grants};
#[doc(hidden)]
pub use head::Head;
pub use head::MessageBuf;
#[doc(hidden)]
pub use meta::{RequestMeta, ResponseMeta, RpcMeta, Signal, UserFields};
pub(crate) use plain::{Names, Number, PlainMeta, PlainRequest, lone_message, plain_request, plain_response};
pub use segments::Segments;
pub use strm::StreamSettings;
#[doc(hidden)]
pub use strm::{StreamFrameKind, StreamFrameMeta};

/// Limits for what a peer sends. The decoder checks each one before it allocates memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Bytes of a frame after its 12-byte header. Default 64 MiB, as brpc's `max_body_size`. A channel or server whose
    /// `max_message` is larger raises the default.
    pub max_body_size: u32,
    /// Bytes of a frame's meta: names, metadata, authentication data, error text. Default 64 KiB.
    pub max_meta_size: u32,
    /// Entries of custom metadata in a frame. Default 128.
    pub max_user_fields: usize,
    /// Extra stream ids in a call that opens streams. Default 64.
    pub max_extra_streams: usize,
}

impl Limits {
    /// The default limits.
    pub const DEFAULT: Self =
        Self { max_body_size: 64 << 20, max_meta_size: 64 << 10, max_user_fields: 128, max_extra_streams: 64 };
}

impl Limits {
    /// These limits, with frames that have room for messages of `max_message` bytes. If [`Self::max_body_size`] is not the
    /// default, the user has set it, and it stays.
    pub(crate) fn with_room_for(mut self, max_message: usize) -> Self {
        let usual = Self::DEFAULT.max_body_size;
        if self.max_body_size == usual && max_message > usual as usize {
            let frame = max_message.saturating_add(self.max_meta_size as usize);
            self.max_body_size = u32::try_from(frame).unwrap_or(u32::MAX);
        }
        self
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
