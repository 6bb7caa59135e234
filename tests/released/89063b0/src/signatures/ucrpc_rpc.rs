//! Uses each public item of `ucrpc_rpc` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_rpc::{CallContext as _, Channel as _, ClientInterceptor as _, Code as _, ConnectionType as _, Deadline as _, EndedCall as _, Intercepted as _, IntoAddress as _, Metadata as _, Origin as _, Place as _, Protocol as _, Response as _, Server as _, ServerInterceptor as _, Service as _, Status as _, Streaming as _, call as _, client as _, cluster as _, codec as _, server as _, service as _, streaming as _, testing as _, tower as _, wire as _};
use ucrpc_rpc::codec::{ChecksumType as _, CompressType as _};
use ucrpc_rpc::server::{Activity as _, Calls as _, ClientActivity as _, Delivery as _, ErrorCounts as _, HeldBytes as _, Histogram as _, MethodLatency as _, Monitor as _, NewCall as _, ServeError as _, Server as _, ServerBuilder as _, ServerStats as _, Stopping as _};
use ucrpc_rpc::service::{MethodDescriptor as _, MethodId as _, RegisterError as _, ReplyFuture as _, Service as _, ServiceDescriptor as _, StreamOffer as _, no_such_method as _};
use ucrpc_rpc::streaming::{ByteStream as _, Outflow as _, RawRequests as _, StreamCaller as _, StreamConfig as _, StreamReader as _, StreamSender as _, StreamWriter as _, Streamed as _, Streaming as _};
use ucrpc_rpc::wire::{Limits as _, MessageBuf as _, Segments as _, StreamSettings as _};
pub async fn callcontext_receive_attachment_list(this: &mut ucrpc_rpc::CallContext, buffers: Vec<impl Into<ucrpc_transport::RecvBuf>>) -> Result<Vec<ucrpc_transport::RecvBuf>, ucrpc_rpc::Status> { ucrpc_rpc::CallContext::receive_attachment_list(this, buffers).await }
pub fn status_did_not_run(this: &ucrpc_rpc::Status) -> bool { ucrpc_rpc::Status::did_not_run(this) }
pub fn streaming_headers<'me, T>(this: &'me ucrpc_rpc::Streaming<T>) -> Option<&'me ucrpc_rpc::Metadata> { ucrpc_rpc::Streaming::<T>::headers(this) }
pub fn streaming_trailers<'me, T>(this: &'me ucrpc_rpc::Streaming<T>) -> Option<&'me ucrpc_rpc::Metadata> { ucrpc_rpc::Streaming::<T>::trailers(this) }
pub fn fields_of_heading(this: &ucrpc_rpc::call::Heading) {
    let _: &&'static str = &this.protocol; let _: &Option<bytes::Bytes> = &this.credentials; let _: &ucrpc_rpc::Deadline = &this.deadline; let _: &ucrpc_rpc::Metadata = &this.metadata; let _: &Option<i64> = &this.log_id; let _: &Option<ucrpc_rpc::call::Trace> = &this.trace; let _: &Option<Arc<str>> = &this.request_id; let _: &bool = &this.is_under_way;
}
pub async fn call_receive_into_list<C: ucrpc_rpc::client::RawCaller, Req: prost::Message, Resp: prost::Message + Default>(this: ucrpc_rpc::client::Call<C, Req, Resp>, buffers: Vec<impl Into<ucrpc_transport::RecvBuf>>) -> Result<(ucrpc_rpc::Response<Resp>, Vec<ucrpc_transport::RecvBuf>), ucrpc_rpc::Status> { ucrpc_rpc::client::Call::<C, Req, Resp>::receive_into_list(this, buffers).await }
pub fn fields_of_channelstats(this: &ucrpc_rpc::client::ChannelStats) {
    let _: &u64 = &this.calls; let _: &u64 = &this.failed; let _: &u64 = &this.retries; let _: &u64 = &this.hedges; let _: &u64 = &this.budget_refused; let _: &u64 = &this.connects; let _: &u64 = &this.failed_connects; let _: &u64 = &this.lists; let _: &u64 = &this.lists_refused; let _: &u64 = &this.tables; let _: &u64 = &this.stray_responses; let _: &u64 = &this.stray_frames; let _: &u64 = &this.in_flight;
}
pub fn rawcall_duplicate(this: &mut ucrpc_rpc::client::RawCall) -> ucrpc_rpc::client::RawCall { ucrpc_rpc::client::RawCall::duplicate(this) }
pub fn fields_of_serverhealth(this: &ucrpc_rpc::client::ServerHealth) {
    let _: &ucrpc_transport::Address = &this.address; let _: &bool = &this.is_open; let _: &bool = &this.is_paused; let _: &bool = &this.is_ejected; let _: &u32 = &this.failures; let _: &Option<Duration> = &this.latency; let _: &Option<Duration> = &this.rating; let _: &Arc<str> = &this.tag; let _: &u32 = &this.weight; let _: &ucrpc_rpc::client::ServerState = &this.state; let _: &Instant = &this.since; let _: &Option<&'static str> = &this.transport; let _: &bool = &this.is_near; let _: &u64 = &this.calls; let _: &u64 = &this.in_flight; let _: &String = &this.why;
}
pub fn calls_max_running_bytes(this: &ucrpc_rpc::server::Calls) -> u64 { ucrpc_rpc::server::Calls::max_running_bytes(this) }
pub fn calls_refuse(this: &ucrpc_rpc::server::Calls, status: ucrpc_rpc::Status) -> ucrpc_rpc::Status { ucrpc_rpc::server::Calls::refuse(this, status) }
pub fn delivery_end<T>(this: ucrpc_rpc::server::Delivery, result: Result<T, ucrpc_rpc::Status>) -> Result<T, ucrpc_rpc::Status> { ucrpc_rpc::server::Delivery::end::<T>(this, result) }
has!(ucrpc_rpc::server::Delivery: Debug + Send + Sync + Unpin);
pub async fn newcall_run_to_deliver(this: ucrpc_rpc::server::NewCall, message: bytes::Bytes, how: ucrpc_rpc::codec::CompressType) -> Result<(ucrpc_rpc::call::Reply, ucrpc_rpc::server::Delivery), ucrpc_rpc::Status> { ucrpc_rpc::server::NewCall::run_to_deliver(this, message, how).await }
pub fn serverbuilder_on_runtime(this: ucrpc_rpc::server::ServerBuilder, runtime: tokio::runtime::Handle) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::on_runtime(this, runtime) }
pub fn serverbuilder_info_spans(this: ucrpc_rpc::server::ServerBuilder, on: bool) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::info_spans(this, on) }
