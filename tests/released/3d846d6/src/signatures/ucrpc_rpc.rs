//! Uses each public item of `ucrpc_rpc` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_rpc::{CallContext as _, Channel as _, ClientInterceptor as _, Code as _, ConnectionType as _, Deadline as _, EndedCall as _, Intercepted as _, IntoAddress as _, Metadata as _, Origin as _, Place as _, Protocol as _, PrpcFramer as _, Registry as _, Response as _, Server as _, ServerInterceptor as _, Service as _, Status as _, Streaming as _, call as _, client as _, cluster as _, codec as _, server as _, service as _, streaming as _, testing as _, tower as _, wire as _};
use ucrpc_rpc::call::{CallContext as _, CallOptions as _, CallStats as _, ContextParts as _, Deadline as _, Extensions as _, Heading as _, Inherited as _, Metadata as _, MetadataError as _, MethodName as _, Peer as _, RareOptions as _, RawResponse as _, Reply as _, Response as _, ResponseParts as _, Trace as _, TraceParent as _};
use ucrpc_rpc::client::{Backoff as _, BudgetConfig as _, Call as _, CallFuture as _, Channel as _, ChannelBuilder as _, ChannelCall as _, ChannelStats as _, CombinedCall as _, ConnectionType as _, Group as _, OpenStream as _, Parallel as _, Part as _, RawCall as _, RawCaller as _, RetryOn as _, RetryPolicy as _, ServerHealth as _, ServerState as _, StreamingCall as _};
use ucrpc_rpc::cluster::{Balance as _, Endpoint as _, Feed as _, Group as _, Hash as _, MAX_LIST as _, MAX_SERVERS as _, Parallel as _, Part as _, ResolveError as _, Resolver as _, ServerHealth as _, ServerState as _, feed as _, parse_list as _, usable as _, watch as _};
use ucrpc_rpc::codec::{AttemptMeta as _, ChecksumType as _, CompressError as _, CompressType as _, DecompressError as _, MAX_MESSAGE_SIZE as _, crc32c_value as _, decode_request as _, decode_request_message as _, decode_response as _, decode_response_message as _, encode_request as _, encode_response as _, encode_response_with as _};
use ucrpc_rpc::server::{Activity as _, Calls as _, ClientActivity as _, ErrorCounts as _, HeldBytes as _, Histogram as _, MethodLatency as _, Monitor as _, NewCall as _, ServeError as _, Server as _, ServerBuilder as _, ServerStats as _, Stopping as _};
use ucrpc_rpc::service::{MethodDescriptor as _, MethodId as _, RegisterError as _, Registry as _, ReplyFuture as _, Service as _, ServiceDescriptor as _, StreamOffer as _, no_such_method as _};
use ucrpc_rpc::streaming::{ByteStream as _, Outflow as _, RawRequests as _, ServedStream as _, StreamCaller as _, StreamConfig as _, StreamReader as _, StreamSender as _, StreamWriter as _, Streamed as _, Streaming as _};
use ucrpc_rpc::testing::{address as _, pair as _};
use ucrpc_rpc::tower::{Answering as _, Innermost as _, Layered as _, LayeredService as _, ServerCall as _};
use ucrpc_rpc::wire::{BadFrame as _, EncodeError as _, FRAME_HEADER_LEN as _, Head as _, Layout as _, Limits as _, MessageBuf as _, MetaError as _, PRPC_MAGIC as _, PrpcHead as _, RequestMeta as _, ResponseMeta as _, RpcMeta as _, STRM_MAGIC as _, Segments as _, Signal as _, Step as _, StreamFrameKind as _, StreamFrameMeta as _, StreamSettings as _, StrmHead as _, UserFields as _, WireError as _, parse as _, stream as _};
use ucrpc_rpc::wire::stream::{DataFrames as _, INVALID_STREAM_ID as _, Stream as _, StreamConfig as _, StreamError as _, StreamEvent as _, WriteError as _, response_frame as _};
pub fn callcontext_protocol(this: &ucrpc_rpc::CallContext) -> &'static str { ucrpc_rpc::CallContext::protocol(this) }
pub fn callcontext_trace_parent(this: &ucrpc_rpc::CallContext) -> Option<ucrpc_rpc::call::TraceParent> { ucrpc_rpc::CallContext::trace_parent(this) }
has!(ucrpc_rpc::CallContext: Debug + Default + Deref<Target = ucrpc_rpc::call::ContextParts> + DerefMut + Send + Sync + Unpin);
pub fn channel_all(this: &ucrpc_rpc::Channel) -> ucrpc_rpc::client::Parallel { ucrpc_rpc::Channel::all(this) }
pub fn channel_partitions(this: &ucrpc_rpc::Channel) -> ucrpc_rpc::client::Parallel { ucrpc_rpc::Channel::partitions(this) }
pub fn channel_resolve_error(this: &ucrpc_rpc::Channel) -> Option<ucrpc_rpc::cluster::ResolveError> { ucrpc_rpc::Channel::resolve_error(this) }
pub fn channel_cluster(name: impl AsRef<str>) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::Channel::cluster(name) }
pub fn channel_with_resolver(resolver: impl ucrpc_rpc::cluster::Resolver) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::Channel::with_resolver(resolver) }
pub fn channel_set_credentials(this: &ucrpc_rpc::Channel, credentials: impl Into<bytes::Bytes>) -> () { ucrpc_rpc::Channel::set_credentials(this, credentials) }
has!(ucrpc_rpc::Channel: Clone + Debug + Send + Sync + Unpin + tower_service::Service<ucrpc_rpc::client::RawCall, Response = ucrpc_rpc::call::RawResponse, Error = ucrpc_rpc::Status, Future = ucrpc_rpc::client::ChannelCall> + ucrpc_rpc::client::RawCaller<Future = ucrpc_rpc::client::ChannelCall>);
pub fn clientinterceptor_request<This: ucrpc_rpc::ClientInterceptor>(this: &This, call: &mut ucrpc_rpc::client::RawCall) -> Result<(), ucrpc_rpc::Status> { <This as ucrpc_rpc::ClientInterceptor>::request(this, call) }
pub fn clientinterceptor_response<This: ucrpc_rpc::ClientInterceptor>(this: &This, result: &mut Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>) -> () { <This as ucrpc_rpc::ClientInterceptor>::response(this, result) }
impl ucrpc_rpc::ClientInterceptor for crate::Own {
}
pub type DynClientInterceptor = Box<dyn ucrpc_rpc::ClientInterceptor>;
pub const CODE_ENXIO: ucrpc_rpc::Code = ucrpc_rpc::Code::ENXIO;
pub const CODE_EDQUOT: ucrpc_rpc::Code = ucrpc_rpc::Code::EDQUOT;
pub const CODE_EPCHANFINISH: ucrpc_rpc::Code = ucrpc_rpc::Code::EPCHANFINISH;
pub const fn code_from_wire(number: i32) -> ucrpc_rpc::Code { ucrpc_rpc::Code::from_wire(number) }
pub const fn code_to_wire(this: ucrpc_rpc::Code) -> i32 { ucrpc_rpc::Code::to_wire(this) }
pub const fn code_is_ok(this: ucrpc_rpc::Code) -> bool { ucrpc_rpc::Code::is_ok(this) }
has!(ucrpc_rpc::Status: From<ucrpc_rpc::Code>);
pub fn variants_of_connectiontype(this: &ucrpc_rpc::ConnectionType) {
    match this {
        ucrpc_rpc::ConnectionType::Shared { 0: f0 } => { let _: &usize = f0; }
        ucrpc_rpc::ConnectionType::Pooled { 0: f0 } => { let _: &usize = f0; }
        _ => {}
    }
}
pub const fn deadline_at(instant: Instant) -> ucrpc_rpc::Deadline { ucrpc_rpc::Deadline::at(instant) }
pub fn deadline_to_wire(this: ucrpc_rpc::Deadline, now: Instant) -> impl Sized { ucrpc_rpc::Deadline::to_wire(this, now) }
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::EndedCall<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::EndedCall<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::EndedCall<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_rpc::EndedCall<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::EndedCall<'a>>() } };
const _: () = { fn has<'a, This: Copy>() {} fn check<'a>() { has::<ucrpc_rpc::EndedCall<'a>>() } };
const _: () = { fn has<S, This: Send>() where S: Send {} fn check<S>() where S: Send { has::<S, ucrpc_rpc::Intercepted<S>>() } };
const _: () = { fn has<S, This: Sync>() where S: Sync {} fn check<S>() where S: Sync { has::<S, ucrpc_rpc::Intercepted<S>>() } };
const _: () = { fn has<S, This: Unpin>() where S: Unpin {} fn check<S>() where S: Unpin { has::<S, ucrpc_rpc::Intercepted<S>>() } };
const _: () = { fn has<S: ucrpc_rpc::Service, This: ucrpc_rpc::Service>() {} fn check<S: ucrpc_rpc::Service>() { has::<S, ucrpc_rpc::Intercepted<S>>() } };
const _: () = { fn has<S: Debug, This: Debug>() {} fn check<S: Debug>() { has::<S, ucrpc_rpc::Intercepted<S>>() } };
pub fn intoaddress_into_address<This: ucrpc_rpc::IntoAddress>(this: This) -> ucrpc_transport::Result<ucrpc_transport::Address> { <This as ucrpc_rpc::IntoAddress>::into_address(this) }
impl ucrpc_rpc::IntoAddress for crate::Own {
    fn into_address(self: Self) -> ucrpc_transport::Result<ucrpc_transport::Address> { loop {} }
}
pub type DynIntoAddress = Box<dyn ucrpc_rpc::IntoAddress>;
has!(ucrpc_transport::Address: ucrpc_rpc::IntoAddress);
has!(&'static ucrpc_transport::Address: ucrpc_rpc::IntoAddress);
has!(&'static str: ucrpc_rpc::IntoAddress);
has!(&'static String: ucrpc_rpc::IntoAddress);
has!(String: ucrpc_rpc::IntoAddress);
has!(SocketAddr: ucrpc_rpc::IntoAddress);
pub const fn metadata_new() -> ucrpc_rpc::Metadata { ucrpc_rpc::Metadata::new() }
pub fn metadata_append(this: &mut ucrpc_rpc::Metadata, key: impl Into<bytes::Bytes>, value: impl Into<bytes::Bytes>) -> Result<(), ucrpc_rpc::call::MetadataError> { ucrpc_rpc::Metadata::append(this, key, value) }
pub fn variants_of_origin(this: &ucrpc_rpc::Origin) {
    match this {
        ucrpc_rpc::Origin::Local {} => {}
        ucrpc_rpc::Origin::Connection {} => {}
        ucrpc_rpc::Origin::Server {} => {}
        ucrpc_rpc::Origin::Handler {} => {}
        _ => {}
    }
}
pub fn place_any<'me>(this: &'me ucrpc_rpc::Place) -> &'me ucrpc_transport::Dispatcher { ucrpc_rpc::Place::any(this) }
pub fn place_block_on<F: Future>(this: &ucrpc_rpc::Place, future: F) -> F::Output { ucrpc_rpc::Place::block_on::<F>(this, future) }
pub fn protocol_framer<This: ucrpc_rpc::Protocol>(this: &This) -> Arc<dyn ucrpc_transport::framing::Framer> { <This as ucrpc_rpc::Protocol>::framer(this) }
pub fn protocol_framers<This: ucrpc_rpc::Protocol>(this: &This) -> Vec<Arc<dyn ucrpc_transport::framing::Framer>> { <This as ucrpc_rpc::Protocol>::framers(this) }
pub fn protocol_serve<This: ucrpc_rpc::Protocol>(this: &This, connection: ucrpc_transport::Connection, server: ucrpc_rpc::server::Monitor) -> Pin<Box<dyn Future<Output = ()>>> { <This as ucrpc_rpc::Protocol>::serve(this, connection, server) }
impl ucrpc_rpc::Protocol for crate::Own {
    fn framer(self: &Self) -> Arc<dyn ucrpc_transport::framing::Framer> { loop {} }
    fn serve(self: &Self, _: ucrpc_transport::Connection, _: ucrpc_rpc::server::Monitor) -> Pin<Box<dyn Future<Output = ()>>> { loop {} }
}
pub type DynProtocol = Box<dyn ucrpc_rpc::Protocol>;
pub fn response_into_message<T>(this: ucrpc_rpc::Response<T>) -> T { ucrpc_rpc::Response::<T>::into_message(this) }
pub fn response_attachment<'me, T>(this: &'me ucrpc_rpc::Response<T>) -> &'me bytes::Bytes { ucrpc_rpc::Response::<T>::attachment(this) }
pub fn response_metadata<'me, T>(this: &'me ucrpc_rpc::Response<T>) -> &'me ucrpc_rpc::Metadata { ucrpc_rpc::Response::<T>::metadata(this) }
pub fn response_stats<'me, T>(this: &'me ucrpc_rpc::Response<T>) -> &'me ucrpc_rpc::call::CallStats { ucrpc_rpc::Response::<T>::stats(this) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_rpc::Response<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Sync {} fn check<T>() where T: Sync { has::<T, ucrpc_rpc::Response<T>>() } };
const _: () = { fn has<T, This: Unpin>() where T: Unpin {} fn check<T>() where T: Unpin { has::<T, ucrpc_rpc::Response<T>>() } };
const _: () = { fn has<T: Debug, This: Debug>() {} fn check<T: Debug>() { has::<T, ucrpc_rpc::Response<T>>() } };
const _: () = { fn has<T: Clone, This: Clone>() {} fn check<T: Clone>() { has::<T, ucrpc_rpc::Response<T>>() } };
const _: () = { fn has<T, This: Deref<Target = T>>() {} fn check<T>() { has::<T, ucrpc_rpc::Response<T>>() } };
pub fn serverinterceptor_request<This: ucrpc_rpc::ServerInterceptor>(this: &This, context: &mut ucrpc_rpc::CallContext) -> Result<(), ucrpc_rpc::Status> { <This as ucrpc_rpc::ServerInterceptor>::request(this, context) }
pub fn serverinterceptor_reply<This: ucrpc_rpc::ServerInterceptor>(this: &This, reply: &mut ucrpc_rpc::call::Reply) -> () { <This as ucrpc_rpc::ServerInterceptor>::reply(this, reply) }
pub fn serverinterceptor_end<This: ucrpc_rpc::ServerInterceptor>(this: &This, call: &ucrpc_rpc::EndedCall<'_>) -> () { <This as ucrpc_rpc::ServerInterceptor>::end(this, call) }
impl ucrpc_rpc::ServerInterceptor for crate::Own {
}
pub type DynServerInterceptor = Box<dyn ucrpc_rpc::ServerInterceptor>;
pub fn service_descriptor<This: ucrpc_rpc::Service>(this: &This) -> &'static ucrpc_rpc::service::ServiceDescriptor { <This as ucrpc_rpc::Service>::descriptor(this) }
pub fn service_method<This: ucrpc_rpc::Service>(this: &This, name: &str) -> Option<ucrpc_rpc::service::MethodId> { <This as ucrpc_rpc::Service>::method(this, name) }
pub fn service_call<This: ucrpc_rpc::Service>(this: &This, method: ucrpc_rpc::service::MethodId, context: ucrpc_rpc::CallContext, message: bytes::Bytes) -> ucrpc_rpc::service::ReplyFuture { <This as ucrpc_rpc::Service>::call(this, method, context, message) }
pub fn service_file_descriptor_set<This: ucrpc_rpc::Service>(this: &This) -> Option<&'static [u8]> { <This as ucrpc_rpc::Service>::file_descriptor_set(this) }
pub fn service_interceptors<'me, This: ucrpc_rpc::Service>(this: &'me This) -> &'me [Arc<dyn ucrpc_rpc::ServerInterceptor>] { <This as ucrpc_rpc::Service>::interceptors(this) }
pub fn service_with_interceptor<This: ucrpc_rpc::Service>(this: This, interceptor: impl ucrpc_rpc::ServerInterceptor) -> ucrpc_rpc::Intercepted<This> where This: Sized { <This as ucrpc_rpc::Service>::with_interceptor(this, interceptor) }
impl ucrpc_rpc::Service for crate::Own {
    fn descriptor(self: &Self) -> &'static ucrpc_rpc::service::ServiceDescriptor { loop {} }
    fn call(self: &Self, _: ucrpc_rpc::service::MethodId, _: ucrpc_rpc::CallContext, _: bytes::Bytes) -> ucrpc_rpc::service::ReplyFuture { loop {} }
}
pub type DynService = Box<dyn ucrpc_rpc::Service>;
const _: () = { fn has<S: ucrpc_rpc::Service, This: ucrpc_rpc::Service>() {} fn check<S: ucrpc_rpc::Service>() { has::<S, ucrpc_rpc::Intercepted<S>>() } };
const _: () = { fn has<T, This: ucrpc_rpc::Service>() where T: tower_service::Service<ucrpc_rpc::tower::ServerCall, Response = ucrpc_rpc::call::Reply> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send {} fn check<T>() where T: tower_service::Service<ucrpc_rpc::tower::ServerCall, Response = ucrpc_rpc::call::Reply> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send { has::<T, ucrpc_rpc::tower::LayeredService<T>>() } };
pub fn status_with_all_metadata(this: ucrpc_rpc::Status, metadata: ucrpc_rpc::Metadata) -> ucrpc_rpc::Status { ucrpc_rpc::Status::with_all_metadata(this, metadata) }
pub fn status_with_stats(this: ucrpc_rpc::Status, stats: ucrpc_rpc::call::CallStats) -> ucrpc_rpc::Status { ucrpc_rpc::Status::with_stats(this, stats) }
pub fn status_with_origin(this: ucrpc_rpc::Status, origin: ucrpc_rpc::Origin) -> ucrpc_rpc::Status { ucrpc_rpc::Status::with_origin(this, origin) }
pub fn streaming_new<T>(messages: impl futures_core::Stream<Item = Result<T, ucrpc_rpc::Status>> + Send + 'static) -> ucrpc_rpc::Streaming<T> { ucrpc_rpc::Streaming::<T>::new(messages) }
pub fn streaming_iter<T, I>(messages: I) -> ucrpc_rpc::Streaming<T> where I: IntoIterator<Item = Result<T, ucrpc_rpc::Status>>, I::IntoIter: Send + 'static { ucrpc_rpc::Streaming::<T>::iter::<I>(messages) }
pub fn streaming_channel<T>(capacity: usize) -> (ucrpc_rpc::streaming::StreamSender<T>, ucrpc_rpc::Streaming<T>) where T: Send + 'static { ucrpc_rpc::Streaming::<T>::channel(capacity) }
pub fn streaming_until_stopping<T>(this: ucrpc_rpc::Streaming<T>, context: &ucrpc_rpc::CallContext) -> ucrpc_rpc::Streaming<T> where T: 'static { ucrpc_rpc::Streaming::<T>::until_stopping(this, context) }
pub async fn streaming_next<T>(this: &mut ucrpc_rpc::Streaming<T>) -> Option<Result<T, ucrpc_rpc::Status>> { ucrpc_rpc::Streaming::<T>::next(this).await }
pub fn streaming_blocking_next<T>(this: &mut ucrpc_rpc::Streaming<T>) -> Option<Result<T, ucrpc_rpc::Status>> { ucrpc_rpc::Streaming::<T>::blocking_next(this) }
pub fn streaming_response<'me, T>(this: &'me ucrpc_rpc::Streaming<T>) -> Option<&'me ucrpc_rpc::call::RawResponse> { ucrpc_rpc::Streaming::<T>::response(this) }
const _: () = { fn has<T, This: Send>() {} fn check<T>() { has::<T, ucrpc_rpc::Streaming<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_rpc::Streaming<T>>() } };
const _: () = { fn has<T, This: futures_core::Stream<Item = Result<T, ucrpc_rpc::Status>>>() {} fn check<T>() { has::<T, ucrpc_rpc::Streaming<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_rpc::Streaming<T>>() } };
pub fn fields_of_calloptions(this: &ucrpc_rpc::call::CallOptions) {
    let _: &ucrpc_rpc::Deadline = &this.deadline; let _: &Option<bool> = &this.repeatable;
}
pub fn calloptions_set_request_code(this: &mut ucrpc_rpc::call::CallOptions, code: u32) -> () { ucrpc_rpc::call::CallOptions::set_request_code(this, code) }
has!(ucrpc_rpc::call::CallOptions: Debug + Default + Deref<Target = ucrpc_rpc::call::RareOptions> + DerefMut + Send + Sync + Unpin);
pub const fn extensions_new() -> ucrpc_rpc::call::Extensions { ucrpc_rpc::call::Extensions::new() }
pub fn fields_of_heading(this: &ucrpc_rpc::call::Heading) {
    let _: &&'static str = &this.protocol; let _: &Option<bytes::Bytes> = &this.credentials; let _: &ucrpc_rpc::Deadline = &this.deadline; let _: &ucrpc_rpc::Metadata = &this.metadata; let _: &Option<i64> = &this.log_id; let _: &Option<ucrpc_rpc::call::Trace> = &this.trace; let _: &Option<Arc<str>> = &this.request_id;
}
has!(ucrpc_rpc::call::Heading: Debug + Default + Send + Sync + Unpin);
pub const fn methodname_from_static(service: &'static str, method: &'static str) -> ucrpc_rpc::call::MethodName { ucrpc_rpc::call::MethodName::from_static(service, method) }
pub fn peer_certificate<'me>(this: &'me ucrpc_rpc::call::Peer) -> Option<&'me ucrpc_transport::Certificate> { ucrpc_rpc::call::Peer::certificate(this) }
pub fn fields_of_rareoptions(this: &ucrpc_rpc::call::RareOptions) {
    let _: &ucrpc_rpc::Metadata = &this.metadata; let _: &ucrpc_rpc::wire::Segments = &this.attachment; let _: &ucrpc_rpc::codec::CompressType = &this.compress; let _: &ucrpc_rpc::codec::ChecksumType = &this.checksum; let _: &bool = &this.checksum_attachment; let _: &Option<i64> = &this.log_id; let _: &Option<ucrpc_rpc::call::Trace> = &this.trace; let _: &Option<Arc<str>> = &this.request_id; let _: &Option<ucrpc_rpc::wire::StreamSettings> = &this.stream; let _: &Option<ucrpc_transport::RecvBuf> = &this.receive_into; let _: &Option<Duration> = &this.hedge_after; let _: &Option<u32> = &this.max_attempts;
}
has!(ucrpc_rpc::call::Trace: Clone + Copy + Debug + Default + Eq + From<ucrpc_rpc::call::TraceParent> + PartialEq + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_traceparent(trace_id: u128, parent_id: u64, flags: u8) -> ucrpc_rpc::call::TraceParent {
    let ucrpc_rpc::call::TraceParent { trace_id, parent_id, flags } = ucrpc_rpc::call::TraceParent { trace_id, parent_id, flags };
    ucrpc_rpc::call::TraceParent { trace_id, parent_id, flags }
}
pub const TRACEPARENT_KEY: &'static str = ucrpc_rpc::call::TraceParent::KEY;
pub fn traceparent_parse(text: &str) -> Option<ucrpc_rpc::call::TraceParent> { ucrpc_rpc::call::TraceParent::parse(text) }
pub fn traceparent_from_brpc(trace: ucrpc_rpc::call::Trace) -> Option<ucrpc_rpc::call::TraceParent> { ucrpc_rpc::call::TraceParent::from_brpc(trace) }
has!(ucrpc_rpc::call::TraceParent: Clone + Copy + Debug + Display + Eq + Hash + PartialEq + Send + Sync + Unpin);
has!(ucrpc_rpc::call::Trace: From<ucrpc_rpc::call::TraceParent>);
pub fn call_new<C, Req, Resp>(caller: C, method: ucrpc_rpc::call::MethodName, request: Req) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::new(caller, method, request) }
pub fn call_timeout<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, timeout: Duration) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::timeout(this, timeout) }
pub fn call_deadline<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, deadline: ucrpc_rpc::Deadline) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::deadline(this, deadline) }
pub fn call_attachment<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, attachment: impl Into<ucrpc_rpc::wire::Segments>) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::attachment(this, attachment) }
pub fn call_metadata<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, key: impl Into<bytes::Bytes>, value: impl Into<bytes::Bytes>) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::metadata(this, key, value) }
pub fn call_all_metadata<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, metadata: ucrpc_rpc::Metadata) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::all_metadata(this, metadata) }
pub fn call_compress<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, how: ucrpc_rpc::codec::CompressType) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::compress(this, how) }
pub fn call_checksum<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, how: ucrpc_rpc::codec::ChecksumType, with_attachment: bool) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::checksum(this, how, with_attachment) }
pub fn call_log_id<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, log_id: i64) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::log_id(this, log_id) }
pub fn call_trace<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, trace: ucrpc_rpc::call::Trace) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::trace(this, trace) }
pub fn call_trace_parent<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, parent: ucrpc_rpc::call::TraceParent) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::trace_parent(this, parent) }
pub fn call_request_id<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, id: impl Into<Arc<str>>) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::request_id(this, id) }
pub fn call_receive_into<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, buf: impl Into<ucrpc_transport::RecvBuf>) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::receive_into(this, buf) }
pub fn call_blocking<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>) -> <ucrpc_rpc::client::Call<C, Req, Resp> as IntoFuture>::Output where C: ucrpc_rpc::client::RawCaller, ucrpc_rpc::client::Call<C, Req, Resp>: IntoFuture { ucrpc_rpc::client::Call::<C, Req, Resp>::blocking(this) }
pub async fn call_open_stream<Req: prost::Message, Resp: prost::Message + Default>(this: ucrpc_rpc::client::Call<ucrpc_rpc::Channel, Req, Resp>, config: ucrpc_rpc::streaming::StreamConfig) -> Result<(ucrpc_rpc::Response<Resp>, ucrpc_rpc::streaming::ByteStream), ucrpc_rpc::Status> { ucrpc_rpc::client::Call::<ucrpc_rpc::Channel, Req, Resp>::open_stream(this, config).await }
pub async fn call_each<Req: prost::Message, Resp: prost::Message + Default>(this: ucrpc_rpc::client::Call<ucrpc_rpc::client::Parallel, Req, Resp>) -> Result<Vec<(ucrpc_rpc::client::Part, Result<ucrpc_rpc::Response<Resp>, ucrpc_rpc::Status>)>, ucrpc_rpc::Status> { ucrpc_rpc::client::Call::<ucrpc_rpc::client::Parallel, Req, Resp>::each(this).await }
pub fn call_repeatable<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, may_run_twice: bool) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::repeatable(this, may_run_twice) }
pub fn call_hedge_after<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, after: Duration) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::hedge_after(this, after) }
pub fn call_max_attempts<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, attempts: u32) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::max_attempts(this, attempts) }
pub fn call_key<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, key: impl AsRef<[u8]>) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::key(this, key) }
pub fn call_request_code<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, code: u32) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::request_code(this, code) }
pub fn call_partition<C, Req, Resp>(this: ucrpc_rpc::client::Call<C, Req, Resp>, index: u32, of: u32) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::partition(this, index, of) }
const _: () = { fn has<C, Req, Resp, This: Send>() where C: Send, Req: Send {} fn check<C, Req, Resp>() where C: Send, Req: Send { has::<C, Req, Resp, ucrpc_rpc::client::Call<C, Req, Resp>>() } };
const _: () = { fn has<C, Req, Resp, This: Sync>() where C: Sync, Req: Sync {} fn check<C, Req, Resp>() where C: Sync, Req: Sync { has::<C, Req, Resp, ucrpc_rpc::client::Call<C, Req, Resp>>() } };
const _: () = { fn has<C, Req, Resp, This: Unpin>() where C: Unpin, Req: Unpin {} fn check<C, Req, Resp>() where C: Unpin, Req: Unpin { has::<C, Req, Resp, ucrpc_rpc::client::Call<C, Req, Resp>>() } };
const _: () = { fn has<C: Debug, Req: Debug, Resp: Debug, This: Debug>() {} fn check<C: Debug, Req: Debug, Resp: Debug>() { has::<C, Req, Resp, ucrpc_rpc::client::Call<C, Req, Resp>>() } };
const _: () = { fn has<C: ucrpc_rpc::client::RawCaller, Req: prost::Message, Resp: prost::Message + Default, This: IntoFuture<Output = Result<ucrpc_rpc::Response<Resp>, ucrpc_rpc::Status>, IntoFuture = ucrpc_rpc::client::CallFuture<C, Resp>>>() {} fn check<C: ucrpc_rpc::client::RawCaller, Req: prost::Message, Resp: prost::Message + Default>() { has::<C, Req, Resp, ucrpc_rpc::client::Call<C, Req, Resp>>() } };
const _: () = { fn has<Req, T, This: IntoFuture<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>> + Send>>>>() where Req: prost::Message, T: prost::Message + Default + 'static {} fn check<Req, T>() where Req: prost::Message, T: prost::Message + Default + 'static { has::<Req, T, ucrpc_rpc::client::Call<ucrpc_rpc::Channel, Req, ucrpc_rpc::Streaming<T>>>() } };
const _: () = { fn has<Req, Resp, This: IntoFuture<Output = Result<ucrpc_rpc::Response<Resp>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Response<Resp>, ucrpc_rpc::Status>> + Send>>>>() where Req: prost::Message + Default + 'static, Resp: prost::Message + Default + 'static {} fn check<Req, Resp>() where Req: prost::Message + Default + 'static, Resp: prost::Message + Default + 'static { has::<Req, Resp, ucrpc_rpc::client::Call<ucrpc_rpc::Channel, ucrpc_rpc::Streaming<Req>, Resp>>() } };
const _: () = { fn has<Req, T, This: IntoFuture<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>> + Send>>>>() where Req: prost::Message + Default + 'static, T: prost::Message + Default + 'static {} fn check<Req, T>() where Req: prost::Message + Default + 'static, T: prost::Message + Default + 'static { has::<Req, T, ucrpc_rpc::client::Call<ucrpc_rpc::Channel, ucrpc_rpc::Streaming<Req>, ucrpc_rpc::Streaming<T>>>() } };
const _: () = { fn has<C: ucrpc_rpc::streaming::StreamCaller, Req: prost::Message, T: prost::Message + Default + 'static, This: IntoFuture<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>> + Send>>>>() {} fn check<C: ucrpc_rpc::streaming::StreamCaller, Req: prost::Message, T: prost::Message + Default + 'static>() { has::<C, Req, T, ucrpc_rpc::client::Call<C, Req, ucrpc_rpc::Streaming<T>>>() } };
const _: () = { fn has<C: ucrpc_rpc::streaming::StreamCaller, Req: prost::Message + 'static, T: prost::Message + Default + 'static, This: IntoFuture<Output = Result<ucrpc_rpc::Response<T>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Response<T>, ucrpc_rpc::Status>> + Send>>>>() {} fn check<C: ucrpc_rpc::streaming::StreamCaller, Req: prost::Message + 'static, T: prost::Message + Default + 'static>() { has::<C, Req, T, ucrpc_rpc::client::Call<C, ucrpc_rpc::Streaming<Req>, T>>() } };
const _: () = { fn has<C: ucrpc_rpc::streaming::StreamCaller, Req: prost::Message + 'static, T: prost::Message + Default + 'static, This: IntoFuture<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>> + Send>>>>() {} fn check<C: ucrpc_rpc::streaming::StreamCaller, Req: prost::Message + 'static, T: prost::Message + Default + 'static>() { has::<C, Req, T, ucrpc_rpc::client::Call<C, ucrpc_rpc::Streaming<Req>, ucrpc_rpc::Streaming<T>>>() } };
const _: () = { fn has<C: ucrpc_rpc::client::RawCaller, Resp, This: Send>() {} fn check<C: ucrpc_rpc::client::RawCaller, Resp>() { has::<C, Resp, ucrpc_rpc::client::CallFuture<C, Resp>>() } };
const _: () = { fn has<C: ucrpc_rpc::client::RawCaller, Resp, This: Sync>() where <C as ucrpc_rpc::client::RawCaller>::Future: Sync {} fn check<C: ucrpc_rpc::client::RawCaller, Resp>() where <C as ucrpc_rpc::client::RawCaller>::Future: Sync { has::<C, Resp, ucrpc_rpc::client::CallFuture<C, Resp>>() } };
const _: () = { fn has<C: ucrpc_rpc::client::RawCaller, Resp, This: Unpin>() {} fn check<C: ucrpc_rpc::client::RawCaller, Resp>() { has::<C, Resp, ucrpc_rpc::client::CallFuture<C, Resp>>() } };
const _: () = { fn has<C: Debug + ucrpc_rpc::client::RawCaller, Resp: Debug, This: Debug>() where C::Future: Debug {} fn check<C: Debug + ucrpc_rpc::client::RawCaller, Resp: Debug>() where C::Future: Debug { has::<C, Resp, ucrpc_rpc::client::CallFuture<C, Resp>>() } };
const _: () = { fn has<C: ucrpc_rpc::client::RawCaller, Resp: prost::Message + Default, This: Future<Output = Result<ucrpc_rpc::Response<Resp>, ucrpc_rpc::Status>>>() {} fn check<C: ucrpc_rpc::client::RawCaller, Resp: prost::Message + Default>() { has::<C, Resp, ucrpc_rpc::client::CallFuture<C, Resp>>() } };
pub fn channelbuilder_balance(this: ucrpc_rpc::client::ChannelBuilder, balance: ucrpc_rpc::cluster::Balance) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::balance(this, balance) }
pub fn channelbuilder_ring_points(this: ucrpc_rpc::client::ChannelBuilder, points: u32) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::ring_points(this, points) }
pub fn channelbuilder_near(this: ucrpc_rpc::client::ChannelBuilder, is_near: impl Fn(&ucrpc_rpc::cluster::Endpoint) -> bool + Send + Sync + 'static) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::near(this, is_near) }
pub fn channelbuilder_allow_empty(this: ucrpc_rpc::client::ChannelBuilder, allow: bool) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::allow_empty(this, allow) }
pub fn channelbuilder_subset(this: ucrpc_rpc::client::ChannelBuilder, servers: usize) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::subset(this, servers) }
pub fn channelbuilder_client(this: ucrpc_rpc::client::ChannelBuilder, index: u32, of: u32) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::client(this, index, of) }
pub fn channelbuilder_tls(this: ucrpc_rpc::client::ChannelBuilder, tls: ucrpc_transport::Tls) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::tls(this, tls) }
pub fn channelbuilder_hedge(this: ucrpc_rpc::client::ChannelBuilder, after: Duration) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::hedge(this, after) }
has!(ucrpc_rpc::client::ChannelCall: Debug + Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send + Sync + Unpin);
pub fn fields_of_channelstats(this: &ucrpc_rpc::client::ChannelStats) {
    let _: &u64 = &this.calls; let _: &u64 = &this.failed; let _: &u64 = &this.retries; let _: &u64 = &this.hedges; let _: &u64 = &this.budget_refused; let _: &u64 = &this.connects; let _: &u64 = &this.failed_connects; let _: &u64 = &this.lists; let _: &u64 = &this.lists_refused; let _: &u64 = &this.tables; let _: &u64 = &this.in_flight; let _: &u64 = &this.stray_responses; let _: &u64 = &this.stray_frames;
}
pub fn alias_combinedcall(this: Box<ucrpc_rpc::client::CombinedCall>) -> Box<Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>> { this }
pub fn group_new(channels: impl IntoIterator<Item = ucrpc_rpc::Channel>) -> ucrpc_rpc::client::Group { ucrpc_rpc::client::Group::new(channels) }
pub fn group_weighted(channels: impl IntoIterator<Item = (ucrpc_rpc::Channel, u32)>) -> ucrpc_rpc::client::Group { ucrpc_rpc::client::Group::weighted(channels) }
has!(ucrpc_rpc::client::Group: Clone + Debug + Send + Sync + Unpin + ucrpc_rpc::client::RawCaller<Future = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>>);
has!(ucrpc_rpc::client::OpenStream: Debug + Future<Output = Result<(ucrpc_rpc::call::RawResponse, ucrpc_rpc::streaming::ByteStream), ucrpc_rpc::Status>> + Send + Sync + Unpin);
pub fn parallel_fail_limit(this: ucrpc_rpc::client::Parallel, parts: usize) -> ucrpc_rpc::client::Parallel { ucrpc_rpc::client::Parallel::fail_limit(this, parts) }
pub async fn parallel_parts(this: &ucrpc_rpc::client::Parallel) -> Result<Vec<ucrpc_rpc::client::Part>, ucrpc_rpc::Status> { ucrpc_rpc::client::Parallel::parts(this).await }
has!(ucrpc_rpc::client::Parallel: Clone + Debug + Send + Sync + Unpin + ucrpc_rpc::client::RawCaller<Future = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>>);
pub fn part_server<'me>(this: &'me ucrpc_rpc::client::Part) -> Option<&'me ucrpc_rpc::cluster::Endpoint> { ucrpc_rpc::client::Part::server(this) }
pub fn part_partition(this: &ucrpc_rpc::client::Part) -> Option<(u32, u32)> { ucrpc_rpc::client::Part::partition(this) }
has!(ucrpc_rpc::client::Part: Clone + Debug + Send + Sync + Unpin + ucrpc_rpc::client::RawCaller<Future = ucrpc_rpc::client::ChannelCall>);
has!(ucrpc_rpc::Channel: tower_service::Service<ucrpc_rpc::client::RawCall, Response = ucrpc_rpc::call::RawResponse, Error = ucrpc_rpc::Status, Future = ucrpc_rpc::client::ChannelCall>);
pub fn rawcaller_call<This: ucrpc_rpc::client::RawCaller>(this: &This, call: ucrpc_rpc::client::RawCall) -> <This as ucrpc_rpc::client::RawCaller>::Future { <This as ucrpc_rpc::client::RawCaller>::call(this, call) }
pub fn rawcaller_block_on<This: ucrpc_rpc::client::RawCaller, F: Future>(this: &This, future: F) -> F::Output { <This as ucrpc_rpc::client::RawCaller>::block_on::<F>(this, future) }
impl ucrpc_rpc::client::RawCaller for crate::Own {
    type Future = std::future::Ready<Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>>;
    fn call(self: &Self, _: ucrpc_rpc::client::RawCall) -> Self::Future { loop {} }
}
const _: () = { fn has<T, This: ucrpc_rpc::client::RawCaller<Future = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>>>() where T: tower_service::Service<ucrpc_rpc::client::RawCall, Response = ucrpc_rpc::call::RawResponse> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send {} fn check<T>() where T: tower_service::Service<ucrpc_rpc::client::RawCall, Response = ucrpc_rpc::call::RawResponse> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send { has::<T, ucrpc_rpc::tower::Layered<T>>() } };
has!(ucrpc_rpc::client::Group: ucrpc_rpc::client::RawCaller<Future = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>>);
has!(ucrpc_rpc::client::Part: ucrpc_rpc::client::RawCaller<Future = ucrpc_rpc::client::ChannelCall>);
has!(ucrpc_rpc::client::Parallel: ucrpc_rpc::client::RawCaller<Future = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>>);
has!(ucrpc_rpc::Channel: ucrpc_rpc::client::RawCaller<Future = ucrpc_rpc::client::ChannelCall>);
pub fn variants_of_retryon(this: &ucrpc_rpc::client::RetryOn) {
    match this {
        ucrpc_rpc::client::RetryOn::Never {} => {}
        ucrpc_rpc::client::RetryOn::NotStarted {} => {}
        ucrpc_rpc::client::RetryOn::Retryable {} => {}
        ucrpc_rpc::client::RetryOn::When { 0: f0 } => { let _: &Arc<dyn Fn(&ucrpc_rpc::Status) -> bool + Send + Sync> = f0; }
        _ => {}
    }
}
pub fn fields_of_serverhealth(this: &ucrpc_rpc::client::ServerHealth) {
    let _: &ucrpc_transport::Address = &this.address; let _: &bool = &this.is_open; let _: &u32 = &this.failures; let _: &Option<Duration> = &this.latency; let _: &Option<Duration> = &this.rating; let _: &Arc<str> = &this.tag; let _: &u32 = &this.weight; let _: &ucrpc_rpc::client::ServerState = &this.state; let _: &Instant = &this.since; let _: &Option<&'static str> = &this.transport; let _: &bool = &this.is_near; let _: &u64 = &this.calls; let _: &u64 = &this.in_flight; let _: &String = &this.why;
}
pub fn variants_of_serverstate(this: &ucrpc_rpc::client::ServerState) {
    match this {
        ucrpc_rpc::client::ServerState::Open {} => {}
        ucrpc_rpc::client::ServerState::Down {} => {}
        ucrpc_rpc::client::ServerState::Connecting {} => {}
        ucrpc_rpc::client::ServerState::Leaving {} => {}
        ucrpc_rpc::client::ServerState::Idle {} => {}
        _ => {}
    }
}
has!(ucrpc_rpc::client::ServerState: Clone + Copy + Debug + Display + Eq + PartialEq + Send + Sync + Unpin);
pub fn alias_streamingcall<T>(this: Box<ucrpc_rpc::client::StreamingCall<T>>) -> Box<Pin<Box<dyn Future<Output = Result<T, ucrpc_rpc::Status>> + Send>>> { this }
pub fn variants_of_balance(this: &ucrpc_rpc::cluster::Balance) {
    match this {
        ucrpc_rpc::cluster::Balance::P2c {} => {}
        ucrpc_rpc::cluster::Balance::Turns {} => {}
        ucrpc_rpc::cluster::Balance::Random {} => {}
        ucrpc_rpc::cluster::Balance::Ring { 0: f0 } => { let _: &ucrpc_rpc::cluster::Hash = f0; }
        _ => {}
    }
}
has!(ucrpc_rpc::cluster::Balance: Clone + Copy + Debug + Eq + FromStr<Err = ucrpc_transport::Error> + PartialEq + Send + Sync + Unpin);
pub fn fields_of_endpoint(this: &ucrpc_rpc::cluster::Endpoint) {
    let _: &ucrpc_transport::Address = &this.address; let _: &u32 = &this.weight; let _: &Arc<str> = &this.tag; let _: &Option<Arc<str>> = &this.host;
}
pub fn endpoint_new(address: ucrpc_transport::Address) -> ucrpc_rpc::cluster::Endpoint { ucrpc_rpc::cluster::Endpoint::new(address) }
pub fn endpoint_parse(address: &str, tag: &str) -> Result<ucrpc_rpc::cluster::Endpoint, ucrpc_rpc::cluster::ResolveError> { ucrpc_rpc::cluster::Endpoint::parse(address, tag) }
pub fn endpoint_get<'me>(this: &'me ucrpc_rpc::cluster::Endpoint, key: &str) -> Option<&'me str> { ucrpc_rpc::cluster::Endpoint::get(this, key) }
pub fn endpoint_partition(this: &ucrpc_rpc::cluster::Endpoint) -> Option<(u32, u32)> { ucrpc_rpc::cluster::Endpoint::partition(this) }
has!(ucrpc_rpc::cluster::Endpoint: Clone + Debug + Eq + FromStr<Err = ucrpc_rpc::cluster::ResolveError> + PartialEq + Send + Sync + Unpin);
pub fn feed_send(this: &ucrpc_rpc::cluster::Feed, list: Result<Vec<ucrpc_rpc::cluster::Endpoint>, ucrpc_rpc::cluster::ResolveError>) -> () { ucrpc_rpc::cluster::Feed::send(this, list) }
pub fn feed_wait(this: &ucrpc_rpc::cluster::Feed, time: Duration) -> bool { ucrpc_rpc::cluster::Feed::wait(this, time) }
pub fn feed_is_closed(this: &ucrpc_rpc::cluster::Feed) -> bool { ucrpc_rpc::cluster::Feed::is_closed(this) }
has!(ucrpc_rpc::cluster::Feed: Clone + Debug + Send + Sync + Unpin);
pub fn variants_of_hash(this: &ucrpc_rpc::cluster::Hash) {
    match this {
        ucrpc_rpc::cluster::Hash::Murmur3 {} => {}
        ucrpc_rpc::cluster::Hash::Md5 {} => {}
        ucrpc_rpc::cluster::Hash::Ketama {} => {}
        _ => {}
    }
}
pub fn hash_of(this: ucrpc_rpc::cluster::Hash, key: impl AsRef<[u8]>) -> u32 { ucrpc_rpc::cluster::Hash::of(this, key) }
has!(ucrpc_rpc::cluster::Hash: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const UCRPC_RPC_CLUSTER_MAX_LIST: usize = ucrpc_rpc::cluster::MAX_LIST;
pub const UCRPC_RPC_CLUSTER_MAX_SERVERS: usize = ucrpc_rpc::cluster::MAX_SERVERS;
pub fn resolveerror_new(text: impl Display) -> ucrpc_rpc::cluster::ResolveError { ucrpc_rpc::cluster::ResolveError::new(text) }
has!(ucrpc_rpc::cluster::ResolveError: Clone + Debug + Display + Eq + PartialEq + Send + Sync + Unpin + std::error::Error);
pub fn resolver_poll_next<This: ucrpc_rpc::cluster::Resolver>(this: &mut This, cx: &mut Context<'_>) -> Poll<Result<Vec<ucrpc_rpc::cluster::Endpoint>, ucrpc_rpc::cluster::ResolveError>> { <This as ucrpc_rpc::cluster::Resolver>::poll_next(this, cx) }
pub fn resolver_hint<This: ucrpc_rpc::cluster::Resolver>(this: &mut This) -> () { <This as ucrpc_rpc::cluster::Resolver>::hint(this) }
impl ucrpc_rpc::cluster::Resolver for crate::Own {
    fn poll_next(self: &mut Self, _: &mut Context<'_>) -> Poll<Result<Vec<ucrpc_rpc::cluster::Endpoint>, ucrpc_rpc::cluster::ResolveError>> { loop {} }
}
pub type DynResolver = Box<dyn ucrpc_rpc::cluster::Resolver>;
pub fn feed() -> (ucrpc_rpc::cluster::Feed, impl ucrpc_rpc::cluster::Resolver) { ucrpc_rpc::cluster::feed() }
pub fn parse_list(text: &[u8]) -> Result<Vec<ucrpc_rpc::cluster::Endpoint>, ucrpc_rpc::cluster::ResolveError> { ucrpc_rpc::cluster::parse_list(text) }
pub fn usable(entries: impl IntoIterator<Item = Result<ucrpc_rpc::cluster::Endpoint, ucrpc_rpc::cluster::ResolveError>>) -> Result<Vec<ucrpc_rpc::cluster::Endpoint>, ucrpc_rpc::cluster::ResolveError> { ucrpc_rpc::cluster::usable(entries) }
pub fn watch(look: impl FnOnce(&ucrpc_rpc::cluster::Feed) + Send + 'static) -> impl ucrpc_rpc::cluster::Resolver { ucrpc_rpc::cluster::watch(look) }
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::codec::AttemptMeta<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::codec::AttemptMeta<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::codec::AttemptMeta<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_rpc::codec::AttemptMeta<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::codec::AttemptMeta<'a>>() } };
const _: () = { fn has<'a, This: Copy>() {} fn check<'a>() { has::<ucrpc_rpc::codec::AttemptMeta<'a>>() } };
const _: () = { fn has<'a, This: Default>() {} fn check<'a>() { has::<ucrpc_rpc::codec::AttemptMeta<'a>>() } };
pub fn variants_of_checksumtype(this: &ucrpc_rpc::codec::ChecksumType) {
    match this {
        ucrpc_rpc::codec::ChecksumType::None {} => {}
        ucrpc_rpc::codec::ChecksumType::Crc32c {} => {}
        _ => {}
    }
}
pub fn variants_of_compresserror(this: &ucrpc_rpc::codec::CompressError) {
    match this {
        ucrpc_rpc::codec::CompressError::TooLong { len } => { let _: &usize = len; }
        ucrpc_rpc::codec::CompressError::Failed { 0: f0 } => { let _: &Box<dyn std::error::Error + Send + Sync> = f0; }
        _ => {}
    }
}
pub fn variants_of_compresstype(this: &ucrpc_rpc::codec::CompressType) {
    match this {
        ucrpc_rpc::codec::CompressType::None {} => {}
        ucrpc_rpc::codec::CompressType::Snappy {} => {}
        ucrpc_rpc::codec::CompressType::Gzip {} => {}
        ucrpc_rpc::codec::CompressType::Zlib {} => {}
        ucrpc_rpc::codec::CompressType::Lz4 {} => {}
        _ => {}
    }
}
pub fn variants_of_decompresserror(this: &ucrpc_rpc::codec::DecompressError) {
    match this {
        ucrpc_rpc::codec::DecompressError::TooLong { limit } => { let _: &usize = limit; }
        ucrpc_rpc::codec::DecompressError::Corrupt { 0: f0 } => { let _: &Option<Box<dyn std::error::Error + Send + Sync>> = f0; }
        _ => {}
    }
}
pub fn fields_of_activity(this: &ucrpc_rpc::server::Activity) {
    let _: &Duration = &this.time; let _: &Vec<Duration> = &this.busy; let _: &ucrpc_rpc::server::Histogram = &this.waits; let _: &Vec<ucrpc_rpc::server::MethodLatency> = &this.methods; let _: &ucrpc_rpc::server::ErrorCounts = &this.refused; let _: &Vec<ucrpc_rpc::server::ClientActivity> = &this.clients;
}
pub fn activity_method<'me>(this: &'me ucrpc_rpc::server::Activity, service: &str, method: &str) -> Option<&'me ucrpc_rpc::server::MethodLatency> { ucrpc_rpc::server::Activity::method(this, service, method) }
pub fn activity_rate(this: &ucrpc_rpc::server::Activity, count: u64) -> f64 { ucrpc_rpc::server::Activity::rate(this, count) }
has!(ucrpc_rpc::server::Activity: Clone + Debug + Default + Send + Sync + Unpin);
pub fn calls_dispatcher<'me>(this: &'me ucrpc_rpc::server::Calls) -> &'me ucrpc_transport::Dispatcher { ucrpc_rpc::server::Calls::dispatcher(this) }
pub fn calls_max_message(this: &ucrpc_rpc::server::Calls) -> usize { ucrpc_rpc::server::Calls::max_message(this) }
pub async fn calls_authenticate(this: &ucrpc_rpc::server::Calls, heading: &ucrpc_rpc::call::Heading) -> Result<Arc<ucrpc_rpc::call::Peer>, ucrpc_rpc::Status> { ucrpc_rpc::server::Calls::authenticate(this, heading).await }
pub async fn calls_accept(this: &ucrpc_rpc::server::Calls, service: &str, method: &str, heading: ucrpc_rpc::call::Heading) -> Result<ucrpc_rpc::server::NewCall, ucrpc_rpc::Status> { ucrpc_rpc::server::Calls::accept(this, service, method, heading).await }
pub async fn calls_within<T>(this: &ucrpc_rpc::server::Calls, deadline: ucrpc_rpc::Deadline, step: impl Future<Output = Result<T, ucrpc_rpc::Status>>) -> Result<T, ucrpc_rpc::Status> { ucrpc_rpc::server::Calls::within::<T>(this, deadline, step).await }
pub async fn calls_decompress(this: &ucrpc_rpc::server::Calls, how: ucrpc_rpc::codec::CompressType, message: bytes::Bytes) -> Result<bytes::Bytes, ucrpc_rpc::Status> { ucrpc_rpc::server::Calls::decompress(this, how, message).await }
pub fn calls_hold_request(this: &ucrpc_rpc::server::Calls, bytes: usize) -> Result<ucrpc_rpc::server::HeldBytes, ucrpc_rpc::Status> { ucrpc_rpc::server::Calls::hold_request(this, bytes) }
pub fn calls_hold_response(this: &ucrpc_rpc::server::Calls, bytes: usize) -> Result<ucrpc_rpc::server::HeldBytes, ucrpc_rpc::Status> { ucrpc_rpc::server::Calls::hold_response(this, bytes) }
has!(ucrpc_rpc::server::Calls: Clone + Debug + Send + Sync + Unpin);
pub fn fields_of_clientactivity(this: &ucrpc_rpc::server::ClientActivity) {
    let _: &ucrpc_transport::Observer = &this.connection; let _: &Option<Arc<str>> = &this.name; let _: &u64 = &this.frames_received; let _: &u64 = &this.bytes_received; let _: &u64 = &this.bytes_sent;
}
has!(ucrpc_rpc::server::ClientActivity: Clone + Debug + Send + Sync + Unpin);
pub fn alias_errorcounts(this: Box<ucrpc_rpc::server::ErrorCounts>) -> Box<std::collections::BTreeMap<Option<ucrpc_rpc::Code>, u64>> { this }
has!(ucrpc_rpc::server::HeldBytes: Debug + Send + Sync + Unpin);
pub fn histogram_count(this: &ucrpc_rpc::server::Histogram) -> u64 { ucrpc_rpc::server::Histogram::count(this) }
pub fn histogram_total(this: &ucrpc_rpc::server::Histogram) -> Duration { ucrpc_rpc::server::Histogram::total(this) }
pub fn histogram_buckets<'me>(this: &'me ucrpc_rpc::server::Histogram) -> impl Iterator<Item = (Duration, u64)> + 'me { ucrpc_rpc::server::Histogram::buckets(this) }
pub fn histogram_quantile(this: &ucrpc_rpc::server::Histogram, part: f64) -> Duration { ucrpc_rpc::server::Histogram::quantile(this, part) }
has!(ucrpc_rpc::server::Histogram: Clone + Debug + Default + Send + Sync + Unpin);
pub fn fields_of_methodlatency(this: &ucrpc_rpc::server::MethodLatency) {
    let _: &&'static str = &this.service; let _: &&'static str = &this.method; let _: &u64 = &this.succeeded; let _: &u64 = &this.failed; let _: &ucrpc_rpc::server::ErrorCounts = &this.errors; let _: &Duration = &this.total; let _: &ucrpc_rpc::server::Histogram = &this.durations;
}
pub fn methodlatency_buckets<'me>(this: &'me ucrpc_rpc::server::MethodLatency) -> impl Iterator<Item = (Duration, u64)> + 'me { ucrpc_rpc::server::MethodLatency::buckets(this) }
pub fn monitor_activity(this: &ucrpc_rpc::server::Monitor) -> ucrpc_rpc::server::Activity { ucrpc_rpc::server::Monitor::activity(this) }
pub fn monitor_recent_activity(this: &ucrpc_rpc::server::Monitor) -> ucrpc_rpc::server::Activity { ucrpc_rpc::server::Monitor::recent_activity(this) }
pub fn monitor_calls(this: &ucrpc_rpc::server::Monitor, connection: &ucrpc_transport::Sender) -> ucrpc_rpc::server::Calls { ucrpc_rpc::server::Monitor::calls(this, connection) }
pub async fn monitor_ready_becomes(this: &ucrpc_rpc::server::Monitor, ready: bool) -> () { ucrpc_rpc::server::Monitor::ready_becomes(this, ready).await }
pub fn monitor_services<'me>(this: &'me ucrpc_rpc::server::Monitor) -> impl Iterator<Item = &'me dyn ucrpc_rpc::Service> { ucrpc_rpc::server::Monitor::services(this) }
pub fn monitor_background(this: &ucrpc_rpc::server::Monitor) -> ucrpc_transport::Result<ucrpc_transport::Dispatcher> { ucrpc_rpc::server::Monitor::background(this) }
pub fn monitor_tls(this: &ucrpc_rpc::server::Monitor) -> Option<ucrpc_transport::TlsStats> { ucrpc_rpc::server::Monitor::tls(this) }
pub fn newcall_service<'me>(this: &'me ucrpc_rpc::server::NewCall) -> &'me dyn ucrpc_rpc::Service { ucrpc_rpc::server::NewCall::service(this) }
pub fn newcall_descriptor(this: &ucrpc_rpc::server::NewCall) -> Option<&'static ucrpc_rpc::service::MethodDescriptor> { ucrpc_rpc::server::NewCall::descriptor(this) }
pub fn newcall_stream(this: &mut ucrpc_rpc::server::NewCall, requests: Option<ucrpc_rpc::Streaming<bytes::Bytes>>) -> ucrpc_rpc::streaming::Outflow { ucrpc_rpc::server::NewCall::stream(this, requests) }
pub async fn newcall_run(this: ucrpc_rpc::server::NewCall, message: bytes::Bytes, how: ucrpc_rpc::codec::CompressType) -> Result<ucrpc_rpc::call::Reply, ucrpc_rpc::Status> { ucrpc_rpc::server::NewCall::run(this, message, how).await }
has!(ucrpc_rpc::server::NewCall: Debug + Send + Sync + Unpin);
pub fn variants_of_serveerror(this: &ucrpc_rpc::server::ServeError) {
    match this {
        ucrpc_rpc::server::ServeError::Transport { 0: f0 } => { let _: &ucrpc_transport::Error = f0; }
        ucrpc_rpc::server::ServeError::Register { 0: f0 } => { let _: &ucrpc_rpc::service::RegisterError = f0; }
        ucrpc_rpc::server::ServeError::NoSuchMethod { 0: f0 } => { let _: &String = f0; }
        _ => {}
    }
}
pub fn serverbuilder_identify<I, F>(this: ucrpc_rpc::server::ServerBuilder, verify: impl Fn(bytes::Bytes, ucrpc_rpc::call::Peer) -> F + Send + Sync + 'static) -> ucrpc_rpc::server::ServerBuilder where I: Send + Sync + 'static, F: Future<Output = Result<I, ucrpc_rpc::Status>> + Send + 'static { ucrpc_rpc::server::ServerBuilder::identify::<I, F>(this, verify) }
pub fn serverbuilder_name_clients<I: 'static>(this: ucrpc_rpc::server::ServerBuilder, name: impl Fn(&I) -> String + Send + Sync + 'static) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::name_clients::<I>(this, name) }
pub fn serverbuilder_tls(this: ucrpc_rpc::server::ServerBuilder, tls: ucrpc_transport::Tls) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::tls(this, tls) }
has!(ucrpc_rpc::server::Stopping: Debug + Future<Output = ()> + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_methodid(f0: u32) -> ucrpc_rpc::service::MethodId {
    let ucrpc_rpc::service::MethodId { 0: f0 } = ucrpc_rpc::service::MethodId { 0: f0 };
    ucrpc_rpc::service::MethodId { 0: f0 }
}
pub fn variants_of_registererror(this: &ucrpc_rpc::service::RegisterError) {
    match this {
        ucrpc_rpc::service::RegisterError::Duplicate { 0: f0 } => { let _: &&'static str = f0; }
        ucrpc_rpc::service::RegisterError::DuplicateFallback {} => {}
        _ => {}
    }
}
has!(ucrpc_rpc::server::ServeError: From<ucrpc_rpc::service::RegisterError>);
pub fn alias_replyfuture(this: Box<ucrpc_rpc::service::ReplyFuture>) -> Box<Pin<Box<dyn Future<Output = ucrpc_rpc::call::Reply> + Send>>> { this }
has!(ucrpc_rpc::streaming::ByteStream: Debug + Send + Sync + Unpin + futures_core::Stream<Item = Result<bytes::Bytes, ucrpc_rpc::Status>> + futures_sink::Sink<bytes::Bytes, Error = ucrpc_rpc::Status>);
pub async fn outflow_next(this: &mut ucrpc_rpc::streaming::Outflow) -> Option<ucrpc_rpc::streaming::Streamed> { ucrpc_rpc::streaming::Outflow::next(this).await }
has!(ucrpc_rpc::streaming::Outflow: Debug + Send + Sync + Unpin);
pub fn alias_rawrequests(this: Box<ucrpc_rpc::streaming::RawRequests>) -> Box<ucrpc_rpc::Streaming<Vec<ucrpc_rpc::wire::MessageBuf>>> { this }
pub fn streamcaller_call_for_one<This: ucrpc_rpc::streaming::StreamCaller>(this: &This, call: ucrpc_rpc::client::RawCall, requests: ucrpc_rpc::streaming::RawRequests) -> ucrpc_rpc::client::StreamingCall<ucrpc_rpc::call::RawResponse> { <This as ucrpc_rpc::streaming::StreamCaller>::call_for_one(this, call, requests) }
pub fn streamcaller_call_for_many<This: ucrpc_rpc::streaming::StreamCaller>(this: &This, call: ucrpc_rpc::client::RawCall, requests: Option<ucrpc_rpc::streaming::RawRequests>) -> ucrpc_rpc::client::StreamingCall<(ucrpc_rpc::call::RawResponse, ucrpc_rpc::Streaming<bytes::Bytes>)> { <This as ucrpc_rpc::streaming::StreamCaller>::call_for_many(this, call, requests) }
impl ucrpc_rpc::streaming::StreamCaller for crate::Own {
    fn call_for_one(self: &Self, _: ucrpc_rpc::client::RawCall, _: ucrpc_rpc::streaming::RawRequests) -> ucrpc_rpc::client::StreamingCall<ucrpc_rpc::call::RawResponse> { loop {} }
    fn call_for_many(self: &Self, _: ucrpc_rpc::client::RawCall, _: Option<ucrpc_rpc::streaming::RawRequests>) -> ucrpc_rpc::client::StreamingCall<(ucrpc_rpc::call::RawResponse, ucrpc_rpc::Streaming<bytes::Bytes>)> { loop {} }
}
has!(ucrpc_rpc::streaming::StreamReader: Debug + Send + Sync + Unpin + futures_core::Stream<Item = Result<bytes::Bytes, ucrpc_rpc::Status>>);
pub async fn streamsender_send<T>(this: &mut ucrpc_rpc::streaming::StreamSender<T>, message: T) -> Result<(), ucrpc_rpc::Status> { ucrpc_rpc::streaming::StreamSender::<T>::send(this, message).await }
pub async fn streamsender_closed<T>(this: &ucrpc_rpc::streaming::StreamSender<T>) -> () { ucrpc_rpc::streaming::StreamSender::<T>::closed(this).await }
pub fn streamsender_finish<T>(this: ucrpc_rpc::streaming::StreamSender<T>) -> () { ucrpc_rpc::streaming::StreamSender::<T>::finish(this) }
pub fn streamsender_fail<T>(this: ucrpc_rpc::streaming::StreamSender<T>, status: ucrpc_rpc::Status) -> () { ucrpc_rpc::streaming::StreamSender::<T>::fail(this, status) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_rpc::streaming::StreamSender<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_rpc::streaming::StreamSender<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_rpc::streaming::StreamSender<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_rpc::streaming::StreamSender<T>>() } };
has!(ucrpc_rpc::streaming::StreamWriter: Debug + Send + Sync + Unpin + futures_sink::Sink<bytes::Bytes, Error = ucrpc_rpc::Status>);
pub fn variants_of_streamed(this: &ucrpc_rpc::streaming::Streamed) {
    match this {
        ucrpc_rpc::streaming::Streamed::Begin { 0: f0 } => { let _: &ucrpc_rpc::call::ResponseParts = f0; }
        ucrpc_rpc::streaming::Streamed::Messages { 0: f0 } => { let _: &Vec<ucrpc_rpc::wire::MessageBuf> = f0; }
    }
}
has!(ucrpc_rpc::streaming::Streamed: Debug + Send + Sync + Unpin);
has!(ucrpc_rpc::tower::Answering: Debug + Future<Output = Result<ucrpc_rpc::call::Reply, std::convert::Infallible>> + Send + Unpin);
has!(ucrpc_rpc::tower::Innermost: Clone + Debug + Send + Sync + Unpin + tower_service::Service<ucrpc_rpc::tower::ServerCall, Response = ucrpc_rpc::call::Reply, Error = std::convert::Infallible, Future = ucrpc_rpc::tower::Answering>);
pub fn layered_new<T>(service: T) -> ucrpc_rpc::tower::Layered<T> { ucrpc_rpc::tower::Layered::<T>::new(service) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_rpc::tower::Layered<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_rpc::tower::Layered<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_rpc::tower::Layered<T>>() } };
const _: () = { fn has<T, This: Clone>() {} fn check<T>() { has::<T, ucrpc_rpc::tower::Layered<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_rpc::tower::Layered<T>>() } };
const _: () = { fn has<T, This: ucrpc_rpc::client::RawCaller<Future = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>>>() where T: tower_service::Service<ucrpc_rpc::client::RawCall, Response = ucrpc_rpc::call::RawResponse> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send {} fn check<T>() where T: tower_service::Service<ucrpc_rpc::client::RawCall, Response = ucrpc_rpc::call::RawResponse> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send { has::<T, ucrpc_rpc::tower::Layered<T>>() } };
pub fn layeredservice_new<T>(service: impl ucrpc_rpc::Service, layer: impl FnOnce(ucrpc_rpc::tower::Innermost) -> T) -> ucrpc_rpc::tower::LayeredService<T> { ucrpc_rpc::tower::LayeredService::<T>::new(service, layer) }
const _: () = { fn has<T, This: Send>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_rpc::tower::LayeredService<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Send {} fn check<T>() where T: Send { has::<T, ucrpc_rpc::tower::LayeredService<T>>() } };
const _: () = { fn has<T, This: Unpin>() where T: Unpin {} fn check<T>() where T: Unpin { has::<T, ucrpc_rpc::tower::LayeredService<T>>() } };
const _: () = { fn has<T, This: Debug>() {} fn check<T>() { has::<T, ucrpc_rpc::tower::LayeredService<T>>() } };
const _: () = { fn has<T, This: ucrpc_rpc::Service>() where T: tower_service::Service<ucrpc_rpc::tower::ServerCall, Response = ucrpc_rpc::call::Reply> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send {} fn check<T>() where T: tower_service::Service<ucrpc_rpc::tower::ServerCall, Response = ucrpc_rpc::call::Reply> + Clone + Send + 'static, T::Error: Into<Box<dyn std::error::Error + Send + Sync>>, T::Future: Send { has::<T, ucrpc_rpc::tower::LayeredService<T>>() } };
has!(ucrpc_rpc::tower::Innermost: tower_service::Service<ucrpc_rpc::tower::ServerCall, Response = ucrpc_rpc::call::Reply, Error = std::convert::Infallible, Future = ucrpc_rpc::tower::Answering>);
pub fn variants_of_badframe(this: &ucrpc_rpc::wire::BadFrame) {
    match this {
        ucrpc_rpc::wire::BadFrame::NegativeAttachment { 0: f0 } => { let _: &i64 = f0; }
        ucrpc_rpc::wire::BadFrame::AttachmentExceedsPayload { attachment, payload } => { let _: &i64 = attachment; let _: &u32 = payload; }
        _ => {}
    }
}
pub fn variants_of_encodeerror(this: &ucrpc_rpc::wire::EncodeError) {
    match this {
        ucrpc_rpc::wire::EncodeError::BodyTooLarge { size, limit } => { let _: &u64 = size; let _: &u64 = limit; }
        ucrpc_rpc::wire::EncodeError::AttachmentTooLarge { size } => { let _: &u64 = size; }
        ucrpc_rpc::wire::EncodeError::MetaTooLarge { size, limit } => { let _: &u64 = size; let _: &u64 = limit; }
        _ => {}
    }
}
pub fn messagebuf_with_prefix<const N: usize>(this: ucrpc_rpc::wire::MessageBuf, prefix: [u8; N]) -> ucrpc_rpc::wire::Segments { ucrpc_rpc::wire::MessageBuf::with_prefix::<N>(this, prefix) }
pub fn variants_of_metaerror(this: &ucrpc_rpc::wire::MetaError) {
    match this {
        ucrpc_rpc::wire::MetaError::Truncated {} => {}
        ucrpc_rpc::wire::MetaError::Varint {} => {}
        ucrpc_rpc::wire::MetaError::Tag { tag } => { let _: &u64 = tag; }
        ucrpc_rpc::wire::MetaError::WireType { field, wire_type } => { let _: &u32 = field; let _: &u8 = wire_type; }
        ucrpc_rpc::wire::MetaError::Duplicate { field } => { let _: &u32 = field; }
        ucrpc_rpc::wire::MetaError::Missing { field } => { let _: &&'static str = field; }
        ucrpc_rpc::wire::MetaError::NotUtf8 { field } => { let _: &u32 = field; }
        ucrpc_rpc::wire::MetaError::OutOfRange { field, value } => { let _: &u32 = field; let _: &i64 = value; }
        ucrpc_rpc::wire::MetaError::TooManyUserFields { limit } => { let _: &usize = limit; }
        ucrpc_rpc::wire::MetaError::TooManyStreams { limit } => { let _: &usize = limit; }
        ucrpc_rpc::wire::MetaError::Group {} => {}
        _ => {}
    }
}
has!(ucrpc_rpc::wire::WireError: From<ucrpc_rpc::wire::MetaError>);
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::wire::PrpcHead<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::wire::PrpcHead<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::wire::PrpcHead<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_rpc::wire::PrpcHead<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::wire::PrpcHead<'a>>() } };
const _: () = { fn has<'a, This: PartialEq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::PrpcHead<'a>>() } };
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Copy>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Default>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: PartialEq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Eq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RequestMeta<'a>>() } };
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: Copy>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: Default>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: PartialEq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
const _: () = { fn has<'a, This: Eq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::ResponseMeta<'a>>() } };
pub fn rpcmeta_decode<'a>(bytes: &'a [u8], limits: &ucrpc_rpc::wire::Limits) -> Result<ucrpc_rpc::wire::RpcMeta<'a>, ucrpc_rpc::wire::MetaError> { ucrpc_rpc::wire::RpcMeta::<'a>::decode(bytes, limits) }
pub fn rpcmeta_encoded_len<'a>(this: &ucrpc_rpc::wire::RpcMeta<'a>) -> usize { ucrpc_rpc::wire::RpcMeta::<'a>::encoded_len(this) }
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
const _: () = { fn has<'a, This: Default>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
const _: () = { fn has<'a, This: PartialEq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
const _: () = { fn has<'a, This: Eq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::RpcMeta<'a>>() } };
pub const fn segments_new() -> ucrpc_rpc::wire::Segments { ucrpc_rpc::wire::Segments::new() }
pub fn variants_of_signal(this: &ucrpc_rpc::wire::Signal) {
    match this {
        ucrpc_rpc::wire::Signal::None {} => {}
        ucrpc_rpc::wire::Signal::Hello {} => {}
        ucrpc_rpc::wire::Signal::Cancel {} => {}
        ucrpc_rpc::wire::Signal::GoAway {} => {}
        ucrpc_rpc::wire::Signal::Other { 0: f0 } => { let _: &i32 = f0; }
        _ => {}
    }
}
pub fn variants_of_step<'a>(this: &ucrpc_rpc::wire::Step<'a>) {
    match this {
        ucrpc_rpc::wire::Step::NeedMore { 0: f0 } => { let _: &usize = f0; }
        ucrpc_rpc::wire::Step::Prpc { 0: f0 } => { let _: &ucrpc_rpc::wire::PrpcHead<'a> = f0; }
        ucrpc_rpc::wire::Step::Strm { 0: f0 } => { let _: &ucrpc_rpc::wire::StrmHead = f0; }
        ucrpc_rpc::wire::Step::Reject { meta, frame_len, error } => { let _: &ucrpc_rpc::wire::RpcMeta<'a> = meta; let _: &u64 = frame_len; let _: &ucrpc_rpc::wire::BadFrame = error; }
    }
}
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::wire::Step<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::wire::Step<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::wire::Step<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_rpc::wire::Step<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::wire::Step<'a>>() } };
const _: () = { fn has<'a, This: PartialEq>() {} fn check<'a>() { has::<ucrpc_rpc::wire::Step<'a>>() } };
pub fn variants_of_streamframekind(this: &ucrpc_rpc::wire::StreamFrameKind) {
    match this {
        ucrpc_rpc::wire::StreamFrameKind::Rst {} => {}
        ucrpc_rpc::wire::StreamFrameKind::Close {} => {}
        ucrpc_rpc::wire::StreamFrameKind::Data {} => {}
        ucrpc_rpc::wire::StreamFrameKind::Feedback {} => {}
        ucrpc_rpc::wire::StreamFrameKind::End {} => {}
        ucrpc_rpc::wire::StreamFrameKind::Other { 0: f0 } => { let _: &i32 = f0; }
    }
}
pub fn userfields_len<'a>(this: &ucrpc_rpc::wire::UserFields<'a>) -> usize { ucrpc_rpc::wire::UserFields::<'a>::len(this) }
pub fn userfields_is_empty<'a>(this: &ucrpc_rpc::wire::UserFields<'a>) -> bool { ucrpc_rpc::wire::UserFields::<'a>::is_empty(this) }
pub fn userfields_iter<'a>(this: &ucrpc_rpc::wire::UserFields<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> { ucrpc_rpc::wire::UserFields::<'a>::iter(this) }
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_rpc::wire::UserFields<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_rpc::wire::UserFields<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_rpc::wire::UserFields<'a>>() } };
const _: () = { fn has<'a, This: Clone>() {} fn check<'a>() { has::<ucrpc_rpc::wire::UserFields<'a>>() } };
const _: () = { fn has<'a, This: Copy>() {} fn check<'a>() { has::<ucrpc_rpc::wire::UserFields<'a>>() } };
const _: () = { fn has<'a, This: Default>() {} fn check<'a>() { has::<ucrpc_rpc::wire::UserFields<'a>>() } };
const _: () = { fn has<'a, This: From<&'a [(bytes::Bytes, bytes::Bytes)]>>() {} fn check<'a>() { has::<ucrpc_rpc::wire::UserFields<'a>>() } };
has!(ucrpc_rpc::Metadata: From<ucrpc_rpc::wire::UserFields<'static>>);
has!(ucrpc_rpc::wire::UserFields<'static>: Debug + Eq + PartialEq);
pub fn variants_of_wireerror(this: &ucrpc_rpc::wire::WireError) {
    match this {
        ucrpc_rpc::wire::WireError::Magic { found } => { let _: &[u8; 4] = found; }
        ucrpc_rpc::wire::WireError::BodyTooLarge { size, limit } => { let _: &u32 = size; let _: &u32 = limit; }
        ucrpc_rpc::wire::WireError::MetaTooLarge { size, limit } => { let _: &u32 = size; let _: &u32 = limit; }
        ucrpc_rpc::wire::WireError::MetaExceedsBody { meta, body } => { let _: &u32 = meta; let _: &u32 = body; }
        ucrpc_rpc::wire::WireError::Length { claimed, actual } => { let _: &u64 = claimed; let _: &u64 = actual; }
        ucrpc_rpc::wire::WireError::Meta { 0: f0 } => { let _: &ucrpc_rpc::wire::MetaError = f0; }
        _ => {}
    }
}
has!(ucrpc_rpc::wire::stream::DataFrames: Debug + Iterator<Item = (ucrpc_rpc::wire::StreamFrameMeta, ucrpc_rpc::wire::Segments)> + Send + Sync + Unpin);
pub fn variants_of_streamerror(this: &ucrpc_rpc::wire::stream::StreamError) {
    match this {
        ucrpc_rpc::wire::stream::StreamError::MessageTooLong { limit } => { let _: &usize = limit; }
        ucrpc_rpc::wire::stream::StreamError::TooFarAhead { limit } => { let _: &u64 = limit; }
        ucrpc_rpc::wire::stream::StreamError::Feedback { consumed, written } => { let _: &i64 = consumed; let _: &u64 = written; }
        ucrpc_rpc::wire::stream::StreamError::Unfinished {} => {}
        ucrpc_rpc::wire::stream::StreamError::UnexpectedData { len } => { let _: &usize = len; }
        _ => {}
    }
}
pub fn variants_of_streamevent(this: &ucrpc_rpc::wire::stream::StreamEvent) {
    match this {
        ucrpc_rpc::wire::stream::StreamEvent::None {} => {}
        ucrpc_rpc::wire::stream::StreamEvent::Response { 0: f0 } => { let _: &bytes::Bytes = f0; }
        ucrpc_rpc::wire::stream::StreamEvent::Message { 0: f0 } => { let _: &ucrpc_rpc::wire::Segments = f0; }
        ucrpc_rpc::wire::stream::StreamEvent::Writable {} => {}
        ucrpc_rpc::wire::stream::StreamEvent::End { 0: f0 } => { let _: &bytes::Bytes = f0; }
        ucrpc_rpc::wire::stream::StreamEvent::Closed {} => {}
        ucrpc_rpc::wire::stream::StreamEvent::Reset {} => {}
    }
}
pub fn variants_of_writeerror(this: &ucrpc_rpc::wire::stream::WriteError) {
    match this {
        ucrpc_rpc::wire::stream::WriteError::Full { 0: f0 } => { let _: &ucrpc_rpc::wire::Segments = f0; }
        ucrpc_rpc::wire::stream::WriteError::NotConnected { 0: f0 } => { let _: &ucrpc_rpc::wire::Segments = f0; }
        ucrpc_rpc::wire::stream::WriteError::PeerDoesNotRead { 0: f0 } => { let _: &ucrpc_rpc::wire::Segments = f0; }
        ucrpc_rpc::wire::stream::WriteError::TooLong { 0: f0 } => { let _: &ucrpc_rpc::wire::Segments = f0; }
        ucrpc_rpc::wire::stream::WriteError::Closed { 0: f0 } => { let _: &ucrpc_rpc::wire::Segments = f0; }
        _ => {}
    }
}
