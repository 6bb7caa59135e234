//! What a handler sends with its message, and what a caller gets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Metadata;
use crate::codec::{ChecksumType, CompressType};
use crate::wire::{Segments, StreamSettings};

/// Everything that a response carries except the message.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ResponseParts {
    /// Bytes that travel next to the message, without copies.
    pub attachment: Segments,
    /// Custom metadata.
    pub metadata: Metadata,
    /// How the message is compressed.
    pub compress: CompressType,
    /// How message and attachment are protected against corruption.
    pub checksum: ChecksumType,
    /// If true, the checksum also covers the attachment.
    pub checksum_attachment: bool,
    /// This side's settings of the stream that the call opens, if the handler has accepted it.
    pub stream: Option<StreamSettings>,
}

impl ResponseParts {
    /// Returns true if the meta of the response needs none of these.
    #[inline]
    pub(crate) fn is_bare(&self) -> bool {
        let Self { attachment, metadata, compress, checksum, checksum_attachment: _, stream } = self;
        let is_plain = *compress == CompressType::None && *checksum == ChecksumType::None;
        is_plain && attachment.is_empty() && metadata.is_empty() && stream.is_none()
    }
}

/// The response to a raw call. Its message is not decoded.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RawResponse {
    /// The serialized message, decompressed.
    pub message: Bytes,
    /// The attachment.
    pub attachment: Bytes,
    /// The server's metadata.
    pub metadata: Metadata,
    /// The server's half of the stream that the call opened, if it accepted one.
    pub stream: Option<StreamSettings>,
    /// What the call took.
    pub stats: CallStats,
    /// The length of an attachment that has arrived in the caller's list instead.
    pub(crate) listed: u32,
    /// Set for a merged call whose parts nobody has compared yet.
    pub(crate) unmerged: Option<Box<Unmerged>>,
}

/// The messages of a merged call's parts. They stay with its raw response until the caller, who knows their type, can compare them.
#[derive(Debug, Clone)]
pub(crate) struct Unmerged(pub(super) Vec<Bytes>);

/// A response between its frame and its caller: a [`RawResponse`] without statistics. It is small because it is moved
/// often.
#[derive(Debug)]
pub(crate) struct Decoded {
    pub(crate) message: Bytes,
    pub(crate) attachment: Bytes,
    pub(crate) metadata: Metadata,
    pub(crate) stream: Option<Box<StreamSettings>>,
    pub(crate) listed: u32,
}

impl Decoded {
    /// A response with nothing but a message and an attachment.
    #[inline]
    pub(crate) fn new(message: Bytes, attachment: Bytes) -> Self {
        Self { message, attachment, metadata: Metadata::new(), stream: None, listed: 0 }
    }

    #[inline]
    pub(crate) fn with_stats(self, stats: CallStats) -> RawResponse {
        let Self { message, attachment, metadata, stream, listed } = self;
        RawResponse {
            message,
            attachment,
            metadata,
            stream: stream.map(|stream| *stream),
            stats,
            listed,
            unmerged: None,
        }
    }
}

/// The time, the attempts and the bytes that a call took, and what it ran over.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CallStats {
    /// From the start of the call to its end, retries included.
    pub latency: Duration,
    /// Attempts that were sent, hedged ones included.
    pub attempts: u32,
    /// Attempts after a failed one.
    pub retries: u32,
    /// Bytes of all frames sent for the call.
    pub bytes_sent: u64,
    /// Bytes of the response's frame.
    pub bytes_received: u64,
    /// The transport that carried the response: `tcp`, `shared memory`, `ucx`, `unix` or `mem`.
    pub transport: &'static str,
    /// In a cluster, the address of the server that answered the last attempt. `None` on a channel to one address, whose calls so
    /// write to no shared counter. [`Status::server`](crate::Status::server) knows the server of an error on every channel.
    pub server: Option<Arc<str>>,
}

impl CallStats {
    /// Counts an attempt whose request has so many bytes.
    #[inline]
    pub(crate) fn count_attempt(&mut self, bytes: usize) {
        self.attempts += 1;
        self.bytes_sent += bytes as u64;
    }
}

/// A decoded response. Dereferences to its message.
#[derive(Debug, Clone)]
pub struct Response<T> {
    /// The message.
    pub message: T,
    /// Everything that came with the message. Its own `message` is empty.
    pub raw: RawResponse,
}

impl<T> Response<T> {
    /// The message alone.
    pub fn into_message(self) -> T {
        self.message
    }

    /// The attachment.
    pub fn attachment(&self) -> &Bytes {
        &self.raw.attachment
    }

    /// The server's metadata.
    pub fn metadata(&self) -> &Metadata {
        &self.raw.metadata
    }

    /// What the call took.
    pub fn stats(&self) -> &CallStats {
        &self.raw.stats
    }
}

impl<T> std::ops::Deref for Response<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.message
    }
}
