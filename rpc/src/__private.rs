//! What ucrpc's other crates need from this one. It is not an API: any release may change or remove it.

pub mod frames;

/// What `ucrpc-tonic` needs.
pub mod tunnel {
    pub use crate::tunnel::*;
}

/// What the Python package needs for files. These functions open files on the calling thread, as Python's own do.
pub mod files {
    pub use crate::call::context::FILE_KEY;
    pub use crate::file::blocking::*;
    pub use crate::streaming::files::call_of;
}

pub use crate::alarm::Alarm;
pub use crate::call::decode::{decode_request_message, decode_response_message};
pub use crate::call::encode::AttemptMeta;
pub use crate::call::interrupt::Interrupted;
use crate::call::interrupt::Interrupts;
use crate::call::{CallContext, CallOptions};
use crate::client::ChannelBuilder;
pub use crate::client::balance::shared_watch;
pub use crate::client::call::decode_response;
pub use crate::client::ending::CallEnd;
pub use crate::client::idle_timer::IdleTimer;
pub use crate::client::interceptor::{Interceptors, Seen};
pub use crate::codec::arrow::check_stream as check_arrow_stream;
pub use crate::codec::checksum::crc32c_value;
pub use crate::codec::compress::{CompressError, DecompressError};
pub use crate::file::{FileJob, file_bytes_held, run_file_jobs_with};
pub use crate::mux::{BatchControl, PrpcFramer};
use crate::server::{Calls, Monitor, Stopping};
pub use crate::service::Registry;
pub use crate::side::{force_flows, skip_side_pauses};
pub use crate::status::details::{KEY as DETAILS_KEY, with_text as details_with_text};
pub use crate::streaming::attachments::{Extra, expand, poll_attached, send_queued};
pub use crate::streaming::message_batch::MessageBatch;
pub use crate::streaming::messages::LateMetadata;
pub use crate::streaming::piped::Outgoing;
use crate::streaming::{Outflow, RawRequests, ServedStream, Streaming};
pub use crate::wire::pack::unpack;
pub use crate::wire::plain::check_plain;
pub use crate::wire::sequence::check_sequence;

/// Runs `f` so that its calls continue W3C's trace in a request's `metadata`, for a handler that runs outside its server's polls.
pub fn in_trace_of<R>(metadata: &crate::Metadata, f: impl FnOnce() -> R) -> R {
    use crate::call::TraceContext;
    let mut context = TraceContext::of(metadata);
    TraceContext::swap(&mut context);
    let _restore = std::mem::DropGuard::new(context, |mut former| TraceContext::swap(&mut former));
    f()
}

/// The frames of brpc's protocol, and the state machine of a stream.
pub mod wire {
    pub use crate::wire::error::{BadFrame, EncodeError, MetaError, WireError};
    pub use crate::wire::frame::{Layout, PrpcHead, Step, StrmHead, parse};
    pub use crate::wire::head::Head;
    pub use crate::wire::header::{FRAME_HEADER_LEN, PRPC_MAGIC, STRM_MAGIC};
    pub use crate::wire::meta::{RequestMeta, ResponseMeta, RpcMeta, Signal};
    pub use crate::wire::record::{Record, put_key, records};
    pub use crate::wire::strm::{StreamFrameKind, StreamFrameMeta};
    pub use crate::wire::user_fields::UserFields;

    /// The rules of a stream.
    pub mod stream {
        pub use crate::wire::stream::*;
    }
}

/// The default of `max_message`, in bytes.
pub const MAX_MESSAGE_SIZE: usize = crate::codec::MAX_MESSAGE_SIZE;

/// Returns true if the server has a pool of workers.
pub fn has_workers(calls: &Calls) -> bool {
    calls.has_workers()
}

/// Runs slow work on a worker of the server, or in place if it has none.
pub async fn run_on_workers<T: Send + 'static>(calls: &Calls, work: impl FnOnce() -> T + Send + 'static) -> T {
    calls.run_on_workers(work).await
}

/// Waits for as long as all workers of the server are stuck in handlers.
pub async fn workers_respond(server: &Monitor) {
    server.workers_respond().await;
}

/// As [`Monitor::stopping`], whatever the age of the monitor's connection.
pub fn server_stopping(server: &Monitor) -> Stopping {
    Stopping::new(Some(&server.server.life))
}

/// Returns true if the monitor's connection has used up the grace period of its age. Its protocol is then polled for the last time.
pub fn has_expired(server: &Monitor) -> bool {
    server.has_expired()
}

/// Says that the channel's resolver lists only the leader of an election, so that calls wait during a failover.
pub fn follow_leader(builder: ChannelBuilder) -> ChannelBuilder {
    builder.follow_leader()
}

/// For an interceptor: while the call's handler is on a pool, the call fails as soon as a future of `trigger` is ready. So do the requests
/// of a streaming method, wherever they are read. The argument of `trigger` says whether the method is declared with `stream`.
pub fn interrupt_on(context: &mut CallContext, trigger: impl Fn(bool) -> Interrupted + Send + Sync + 'static) {
    Interrupts::add(context, trigger);
}

/// Returns true for the call of a streaming method that has come through tower's layers. Only a `Channel` can make it.
pub fn streams_through_layers(options: &CallOptions) -> bool {
    options.opener.is_some()
}

/// The stream that has these replies, if it can carry batches.
pub fn batches_of_call<T>(replies: &Streaming<T>) -> Option<BatchControl> {
    replies.batches.clone()
}

/// The same on a server.
pub fn batches_of_served(stream: &ServedStream) -> Option<BatchControl> {
    stream.batches()
}

/// As [`Outflow::next`], but leaves the messages in their batch.
pub async fn next_outgoing(outflow: &mut Outflow) -> Option<Outgoing> {
    outflow.next_outgoing().await
}

/// The requests of a streaming call in the batches into which they are encoded.
pub fn request_batches(requests: RawRequests) -> Streaming<MessageBatch> {
    requests.into_batches()
}

/// For the fuzzer: decodes a control frame of side connections, and encodes it again. `None` if the bytes are no such frame.
pub fn reencode_control(frame: &[u8]) -> Option<bytes::Bytes> {
    crate::side::reencode(frame)
}
