//! Messages in order, opened by a call.
//!
//! [`Streaming`] is what methods take and return that are declared with `stream`. It ends with a status.
//!
//! **Streams of bytes** are the low-level way, for streams next to ordinary calls, as brpc's programs use them. A client
//! opens one with [`Call::open_stream`](crate::client::Call::open_stream), a server accepts it with
//! [`StreamOffer::accept`](crate::service::StreamOffer::accept). [`ByteStream`] is a `futures_core::Stream` of incoming
//! and a `futures_sink::Sink` of outgoing messages, and can be split.
//!
//! brpc's streams have no half-close. [`ByteStream::close`] ends both directions. Messages that arrived before can still
//! be read. A side that only writes knows that everything was read when the peer closes the stream. If a side drops both
//! halves without closing the stream, its peer gets an error instead of the end.

mod byte_stream;
mod messages;
mod piped;
mod serve;
mod time_slice;

pub(crate) use self::byte_stream::Unsent;
pub use self::byte_stream::{ByteStream, StreamReader, StreamWriter};
#[doc(hidden)]
pub use self::messages::LateMetadata;
pub use self::messages::{StreamSender, Streaming};
pub use self::piped::{Outflow, Streamed};
pub(crate) use self::piped::{Piped, batches};
#[doc(hidden)]
pub use self::serve::ServedStream;
pub use crate::client::stream_caller::{RawRequests, StreamCaller};
#[doc(inline)]
pub use crate::wire::stream::StreamConfig;
