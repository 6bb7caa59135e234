//! Uses each public item that the documentation hides, of all crates.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucx_sys::{load_for_own_contexts as _};
pub fn ucx_defaults_to_modify(this: &ucx_sys::Ucx) -> impl Iterator<Item = (&'static str, &'static str)> { ucx_sys::Ucx::defaults_to_modify(this) }
pub unsafe fn ucx_print_settings(this: &ucx_sys::Ucx, stream: *mut libc::FILE, prefix: &std::ffi::CStr) -> () { ucx_sys::Ucx::print_settings(this, stream, prefix) }
pub fn load_for_own_contexts() -> Result<&'static ucx_sys::Ucx, &'static ucx_sys::LoadError> { ucx_sys::load_for_own_contexts() }
use ucrpc_transport::{Frames as _, Portable as _, Protocol as _, RecvList as _, ReturnedList as _, SocketWatch as _, Waiting as _, __setters as _, arrived_after as _, counters as _, gather as _, keep as _, lock as _, log as _, log as _, more_tasks as _, park_on as _, proto as _, queue as _, shm as _, small as _, took_long as _, turn_began as _};
use ucrpc_transport::gather::{FEW as _, Gather as _, LARGE as _, Memory as _, scatter as _};
use ucrpc_transport::keep::{Fields as _, is_shared as _, part as _};
use ucrpc_transport::proto::{auth as _, batch as _, control as _, credit as _, curve as _, header as _, hello as _, lifecycle as _, liveness as _, negotiate as _, order as _, part as _};
use ucrpc_transport::proto::batch::{unpack as _};
use ucrpc_transport::proto::part::{Part as _};
use ucrpc_transport::queue::spare::{Spares as _, boxed as _, recycle as _};
pub fn connectionconfig_for_calls(this: ucrpc_transport::ConnectionConfig) -> ucrpc_transport::ConnectionConfig { ucrpc_transport::ConnectionConfig::for_calls(this) }
pub fn dispatcher_host(this: &ucrpc_transport::Dispatcher) -> ucrpc_transport::Result<impl Future<Output = ()> + Send> { ucrpc_transport::Dispatcher::host(this) }
pub fn dispatchers_of_one(dispatcher: ucrpc_transport::Dispatcher) -> ucrpc_transport::Dispatchers { ucrpc_transport::Dispatchers::of_one(dispatcher) }
pub fn listener_drain(this: &ucrpc_transport::Listener) -> () { ucrpc_transport::Listener::drain(this) }
pub fn pendingbody_fetch_list(this: ucrpc_transport::PendingBody, list: ucrpc_transport::RecvList) -> ucrpc_transport::Fetch { ucrpc_transport::PendingBody::fetch_list(this, list) }
pub fn pool_quota(this: &ucrpc_transport::Pool, purpose: ucrpc_transport::Purpose) -> u64 { ucrpc_transport::Pool::quota(this, purpose) }
pub fn portable_read<This: ucrpc_transport::Portable>(this: &mut This, frames: &mut ucrpc_transport::Frames, cx: &mut Context<'_>) -> () { <This as ucrpc_transport::Portable>::read(this, frames, cx) }
pub fn portable_postponed<This: ucrpc_transport::Portable>(this: &mut This, a1: &ucrpc_transport::Frames) -> () { <This as ucrpc_transport::Portable>::postponed(this, a1) }
pub fn portable_poll<This: ucrpc_transport::Portable>(this: &mut This, frames: &mut ucrpc_transport::Frames, cx: &mut Context<'_>) -> Poll<()> { <This as ucrpc_transport::Portable>::poll(this, frames, cx) }
pub fn portable_is_quiet<This: ucrpc_transport::Portable>(this: &This) -> bool { <This as ucrpc_transport::Portable>::is_quiet(this) }
impl ucrpc_transport::Portable for crate::Own {
    fn read(self: &mut Self, _: &mut ucrpc_transport::Frames, _: &mut Context<'_>) { loop {} }
    fn poll(self: &mut Self, _: &mut ucrpc_transport::Frames, _: &mut Context<'_>) -> Poll<()> { loop {} }
    fn is_quiet(self: &Self) -> bool { loop {} }
}
pub type DynPortable = Box<dyn ucrpc_transport::Portable>;
pub fn protocol_postponed<This: ucrpc_transport::Protocol>(this: &mut This) -> () { <This as ucrpc_transport::Protocol>::postponed(this) }
pub fn receiver_serve_portable(this: ucrpc_transport::Receiver, protocol: impl ucrpc_transport::Portable) -> impl Sized { ucrpc_transport::Receiver::serve_portable(this, protocol) }
pub fn recvlist_lend(buffers: Vec<ucrpc_transport::RecvBuf>) -> (ucrpc_transport::RecvList, ucrpc_transport::ReturnedList) { ucrpc_transport::RecvList::lend(buffers) }
pub fn recvlist_room(this: &ucrpc_transport::RecvList) -> usize { ucrpc_transport::RecvList::room(this) }
has!(ucrpc_transport::RecvList: Debug + Send + Sync + Unpin);
has!(ucrpc_transport::ReturnedList: Future<Output = Vec<ucrpc_transport::RecvBuf>> + Send + Sync + Unpin);
pub fn sender_expect_answer(this: &ucrpc_transport::Sender) -> () { ucrpc_transport::Sender::expect_answer(this) }
pub fn sender_poll_loop(this: &ucrpc_transport::Sender, waiting: &mut ucrpc_transport::Waiting, cx: &Context<'_>, is_pending: &dyn Fn() -> bool) -> () { ucrpc_transport::Sender::poll_loop(this, waiting, cx, is_pending) }
pub fn sender_is_peer_paused(this: &ucrpc_transport::Sender) -> bool { ucrpc_transport::Sender::is_peer_paused(this) }
pub fn tls_connect_blocking<S: std::io::Read + std::io::Write + Send>(this: &ucrpc_transport::Tls, host: &str, stream: S) -> std::io::Result<impl std::io::Read + std::io::Write + AsMut<S> + Send> { ucrpc_transport::Tls::connect_blocking::<S>(this, host, stream) }
has!(ucrpc_transport::Waiting: Debug + Default);
pub fn scatter<'a>(attachment: &[u8], list: impl Iterator<Item = &'a mut [u8]>) -> () { ucrpc_transport::gather::scatter(attachment, list) }
has!(ucrpc_transport::keep::Fields: Debug + From<bytes::Bytes> + Send + Sync + Unpin + bytes::Buf);
pub fn is_shared(len: usize, whole: usize) -> bool { ucrpc_transport::keep::is_shared(len, whole) }
pub fn part(part: bytes::Bytes, whole: usize) -> bytes::Bytes { ucrpc_transport::keep::part(part, whole) }
pub fn unpack(payload: &bytes::Bytes, take: impl FnMut(bytes::Bytes, usize) -> ucrpc_transport::Result<()>) -> ucrpc_transport::Result<()> { ucrpc_transport::proto::batch::unpack(payload, take) }
pub fn decode(bytes: &[u8]) -> Result<ucrpc_transport::proto::hello::Decoded, ucrpc_transport::proto::hello::HelloError> { ucrpc_transport::proto::hello::decode(bytes) }
/// Every field is public, so users build it and take it apart.
pub fn build_part(offset: u64, total: u64) -> ucrpc_transport::proto::part::Part {
    let ucrpc_transport::proto::part::Part { offset, total } = ucrpc_transport::proto::part::Part { offset, total };
    ucrpc_transport::proto::part::Part { offset, total }
}
pub fn part_encode(this: ucrpc_transport::proto::part::Part, frame: &ucrpc_transport::proto::header::FrameHeader, head: &[u8]) -> Vec<u8> { ucrpc_transport::proto::part::Part::encode(this, frame, head) }
pub fn part_decode(bytes: &[u8]) -> Option<(ucrpc_transport::proto::part::Part, ucrpc_transport::proto::header::FrameHeader, &[u8])> { ucrpc_transport::proto::part::Part::decode(bytes) }
has!(ucrpc_transport::proto::part::Part: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const fn spares_new<T>() -> ucrpc_transport::queue::spare::Spares<T> { ucrpc_transport::queue::spare::Spares::<T>::new() }
pub fn spares_take<T>(this: &ucrpc_transport::queue::spare::Spares<T>) -> Option<Box<T>> { ucrpc_transport::queue::spare::Spares::<T>::take(this) }
pub fn spares_leave<T>(this: &ucrpc_transport::queue::spare::Spares<T>, value: Box<T>) -> () { ucrpc_transport::queue::spare::Spares::<T>::leave(this, value) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_transport::queue::spare::Spares<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_transport::queue::spare::Spares<T>>() } };
const _: () = { fn has<T: Debug, This: Debug>() {} fn check<T: Debug>() { has::<T, ucrpc_transport::queue::spare::Spares<T>>() } };
const _: () = { fn has<T: Default, This: Default>() {} fn check<T: Default>() { has::<T, ucrpc_transport::queue::spare::Spares<T>>() } };
pub fn took_long() -> () { ucrpc_transport::took_long() }
use ucrpc_rpc::{PrpcFramer as _, Registry as _, generated as _};
use ucrpc_rpc::client::{Interceptors as _, Seen as _};
use ucrpc_rpc::cluster::{shared_watch as _};
use ucrpc_rpc::codec::{AttemptMeta as _, CompressError as _, DecompressError as _, MAX_MESSAGE_SIZE as _, crc32c_value as _, decode_request as _, decode_request_message as _, decode_response as _, decode_response_message as _, encode_request as _, encode_response as _, encode_response_with as _};
use ucrpc_rpc::service::{Registry as _};
use ucrpc_rpc::streaming::{LateMetadata as _, ServedStream as _};
use ucrpc_rpc::wire::{BadFrame as _, EncodeError as _, FRAME_HEADER_LEN as _, Head as _, Layout as _, MetaError as _, PRPC_MAGIC as _, PrpcHead as _, RequestMeta as _, ResponseMeta as _, RpcMeta as _, STRM_MAGIC as _, Signal as _, Step as _, StreamFrameKind as _, StreamFrameMeta as _, StrmHead as _, UserFields as _, WireError as _, parse as _, stream as _};
pub fn deadline_or_timeout(this: ucrpc_rpc::Deadline, started: Instant, timeout: Option<Duration>) -> ucrpc_rpc::Deadline { ucrpc_rpc::Deadline::or_timeout(this, started, timeout) }
pub fn intoaddress_address_text<'me, This: ucrpc_rpc::IntoAddress>(this: &'me This) -> Option<&'me str> { <This as ucrpc_rpc::IntoAddress>::address_text(this) }
pub fn place_channels() -> ucrpc_transport::Result<ucrpc_rpc::Place> { ucrpc_rpc::Place::channels() }
has!(ucrpc_rpc::Registry: Clone + Debug + Default);
pub fn streaming_with_late_metadata<T>(this: ucrpc_rpc::Streaming<T>, late: Option<Arc<ucrpc_rpc::streaming::LateMetadata>>) -> ucrpc_rpc::Streaming<T> { ucrpc_rpc::Streaming::<T>::with_late_metadata(this, late) }
pub fn interceptors_push(this: &mut ucrpc_rpc::client::Interceptors, interceptor: impl ucrpc_rpc::ClientInterceptor) -> () { ucrpc_rpc::client::Interceptors::push(this, interceptor) }
pub fn interceptors_begin(this: &ucrpc_rpc::client::Interceptors, call: &mut ucrpc_rpc::client::RawCall) -> (ucrpc_rpc::client::Seen, Result<(), ucrpc_rpc::Status>) { ucrpc_rpc::client::Interceptors::begin(this, call) }
pub fn interceptors_end(this: &ucrpc_rpc::client::Interceptors, seen: &mut ucrpc_rpc::client::Seen, result: &mut Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>) -> () { ucrpc_rpc::client::Interceptors::end(this, seen, result) }
pub fn interceptors_dropped(this: &ucrpc_rpc::client::Interceptors, seen: &mut ucrpc_rpc::client::Seen, stats: impl FnOnce() -> ucrpc_rpc::call::CallStats) -> () { ucrpc_rpc::client::Interceptors::dropped(this, seen, stats) }
has!(ucrpc_rpc::client::Interceptors: Debug + Default + Send + Sync + Unpin);
has!(ucrpc_rpc::client::Seen: Debug + Default + Send + Sync + Unpin);
pub fn shared_watch(name: String, is_pushed: bool, look: impl FnOnce(&ucrpc_rpc::cluster::Feed) + Send + 'static, stop: impl FnOnce() + Send + 'static) -> impl ucrpc_rpc::cluster::Resolver { ucrpc_rpc::cluster::shared_watch(name, is_pushed, look, stop) }
pub fn servedstream_accept<Out: prost::Message + Default>(context: &mut ucrpc_rpc::CallContext) -> Result<ucrpc_rpc::generated::ServedStream, ucrpc_rpc::Status> { ucrpc_rpc::generated::ServedStream::accept::<Out>(context) }
pub fn servedstream_requests<In: prost::Message + Default + 'static>(this: &mut ucrpc_rpc::generated::ServedStream) -> ucrpc_rpc::Streaming<In> { ucrpc_rpc::generated::ServedStream::requests::<In>(this) }
pub async fn servedstream_run<F: Future>(this: &ucrpc_rpc::generated::ServedStream, handler: F) -> Result<F::Output, ucrpc_rpc::Status> { ucrpc_rpc::generated::ServedStream::run::<F>(this, handler).await }
pub fn servedstream_reply(this: ucrpc_rpc::generated::ServedStream, message: &impl prost::Message) -> Result<ucrpc_rpc::wire::MessageBuf, ucrpc_rpc::Status> { ucrpc_rpc::generated::ServedStream::reply(this, message) }
pub async fn servedstream_send<Out: prost::Message>(this: ucrpc_rpc::generated::ServedStream, context: &mut ucrpc_rpc::CallContext, messages: ucrpc_rpc::Streaming<Out>) -> Result<ucrpc_rpc::wire::MessageBuf, ucrpc_rpc::Status> { ucrpc_rpc::generated::ServedStream::send::<Out>(this, context, messages).await }
has!(ucrpc_rpc::generated::ServedStream: Send + Sync + Unpin);
pub fn fields_of_latemetadata(this: &ucrpc_rpc::streaming::LateMetadata) {
    let _: &std::sync::OnceLock<ucrpc_rpc::Metadata> = &this.headers; let _: &std::sync::OnceLock<ucrpc_rpc::Metadata> = &this.trailers;
}
has!(ucrpc_rpc::streaming::LateMetadata: Debug + Default);
