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
//! be read, and [`ByteStream::finish`] tells the writer whether all have arrived. If a side drops both
//! halves without closing the stream, its peer gets an error instead of the end.
//!
//! # Methods with `stream`, and brpc
//!
//! To brpc, such a method is an ordinary call with a stream attached, on which each message is a serialized protobuf message. The
//! message in the request or response that opens the stream is not part of the stream, and ucrpc ignores it.
//!
//! brpc's streams end without a status, and cannot be half-closed. A reader therefore cannot always tell a complete stream from a
//! truncated one:
//!
//! | case | behaviour |
//! |---|---|
//! | ucrpc's server streams to a C++ client | A complete stream ends with a close. A failed one ends with a reset, without the status. Since version 1.9, brpc then calls `on_failed`. Older versions call only `on_closed`, as for a close. |
//! | A C++ server streams to ucrpc's client | A reset or a lost connection is an error. If the server calls `StreamClose` early, the stream looks complete. |
//! | A C++ client streams to ucrpc's server | The client closes the stream to say that its requests are complete, so it cannot receive a response after that. If the handler responds earlier, the response arrives as a message on the stream. |
//! | ucrpc's client streams to a C++ server | The client closes the stream after the last request, or resets it after a failure. The server responds before it receives the requests, so its response does not confirm that they were handled. |
//! | Both sides stream, with a C++ server | The server is not told when the requests end. Drop the `Streaming` of responses to close the stream. |
//!
//! # Pitfalls in brpc's streams
//!
//! - If a server closes a stream right after its response, brpc's client may report "closed before responded" instead of the
//!   response. This also happens with brpc's own server. A method that returns a `Streaming` therefore delays the close until the
//!   client has read something, or for 100 ms. With a `StreamOffer`, let the client close first.
//! - brpc's server does not acknowledge the data that it consumes before its stream is connected, which happens after the
//!   response. If it consumes a writer's whole window in that time, the writer waits forever. So when you open a stream to brpc,
//!   choose a window that is larger than the first messages.
//! - A brpc writer without a window (`max_buf_size` 0) is reset when it is `StreamConfig::max_unconsumed` bytes ahead of its
//!   reader.
//! - In brpc 1.17.0, a writer in `StreamWait` notices that the peer has closed the stream only when its own timeout expires.
//! - In both tested versions, brpc cannot write an empty message. Its client can also crash if it opens several streams with one
//!   call and writes to the second one before the server does.
//! - If the authentication of a call that opens a stream fails, brpc sends an ordinary response, whereas ucrpc sends it inside
//!   the stream. Both libraries understand both forms.

// `messages` has typed streams and `byte_stream` raw ones, and `serve` accepts the former on a server. `bursts` lets short messages share a
// frame, and `message_batch` one buffer of gRPC. `source` passes an attachment along with its message, and `files` reads a file ahead or writes
// one. `crate::mux` carries all of them on a connection.

pub(crate) mod attachments;
mod bursts;
mod byte_stream;
mod end_watcher;
pub(crate) mod files;
pub(crate) mod first_message;
pub(crate) mod message_batch;
pub(crate) mod messages;
pub(crate) mod piped;
pub(crate) mod relayed;
mod sender;
mod serve;
mod source;
mod time_slice;

pub(crate) use self::bursts::Unsent;
pub use self::byte_stream::{ByteStream, StreamReader, StreamWriter};
pub use self::messages::Streaming;
pub(crate) use self::piped::{Failure, Piped, batches};
pub use self::piped::{Outflow, Streamed};
pub use self::sender::StreamSender;
pub use self::serve::ServedStream;
pub use crate::client::stream_caller::{RawRequests, StreamCaller};
#[doc(inline)]
pub use crate::wire::stream::StreamConfig;
