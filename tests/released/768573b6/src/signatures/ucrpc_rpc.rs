//! Uses each public item of `ucrpc_rpc` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_rpc::call::{CallContext as _, CallOptions as _, CallStats as _, ContextParts as _, Deadline as _, Extensions as _, Heading as _, Inherited as _, Metadata as _, MetadataError as _, MethodName as _, Peer as _, RareOptions as _, RawMessage as _, RawResponse as _, RecvLoan as _, Reply as _, Response as _, ResponseParts as _, Trace as _, TraceParent as _};
pub async fn callcontext_receive_attachment_into(this: &mut ucrpc_rpc::CallContext, loan: &mut ucrpc_rpc::call::RecvLoan) -> Result<Vec<ucrpc_transport::RecvBuf>, ucrpc_rpc::Status> { ucrpc_rpc::CallContext::receive_attachment_into(this, loan).await }
/// Every field is public, so users build it and take it apart.
pub fn build_rawmessage(f0: bytes::Bytes) -> ucrpc_rpc::call::RawMessage {
    let ucrpc_rpc::call::RawMessage { 0: f0 } = ucrpc_rpc::call::RawMessage { 0: f0 };
    ucrpc_rpc::call::RawMessage { 0: f0 }
}
has!(ucrpc_rpc::call::RawMessage: Clone + Debug + Default + Eq + PartialEq + Send + Sync + Unpin + prost::Message);
pub fn recvloan_new(buffers: Vec<ucrpc_transport::RecvBuf>) -> ucrpc_rpc::call::RecvLoan { ucrpc_rpc::call::RecvLoan::new(buffers) }
pub fn recvloan_lend_to(this: &ucrpc_rpc::call::RecvLoan, options: &mut ucrpc_rpc::call::CallOptions) -> () { ucrpc_rpc::call::RecvLoan::lend_to(this, options) }
pub async fn recvloan_finish(this: &mut ucrpc_rpc::call::RecvLoan, response: &mut ucrpc_rpc::call::RawResponse) -> Result<Vec<ucrpc_transport::RecvBuf>, ucrpc_rpc::Status> { ucrpc_rpc::call::RecvLoan::finish(this, response).await }
pub fn recvloan_take_back(this: ucrpc_rpc::call::RecvLoan) -> impl Future<Output = Vec<ucrpc_transport::RecvBuf>> + Send + Unpin { ucrpc_rpc::call::RecvLoan::take_back(this) }
has!(ucrpc_rpc::call::RecvLoan: Debug + Send + Sync + Unpin);
pub fn call_receive_into_loan<C: ucrpc_rpc::client::RawCaller, Req: prost::Message, Resp: prost::Message + Default>(this: ucrpc_rpc::client::Call<C, Req, Resp>, loan: &ucrpc_rpc::call::RecvLoan) -> ucrpc_rpc::client::Call<C, Req, Resp> { ucrpc_rpc::client::Call::<C, Req, Resp>::receive_into_loan(this, loan) }
const _: () = { fn has<S, Req, T, This: IntoFuture<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>> + Send>>>>() where ucrpc_rpc::tower::Layered<S>: ucrpc_rpc::client::RawCaller, Req: prost::Message, T: prost::Message + Default + 'static {} fn check<S, Req, T>() where ucrpc_rpc::tower::Layered<S>: ucrpc_rpc::client::RawCaller, Req: prost::Message, T: prost::Message + Default + 'static { has::<S, Req, T, ucrpc_rpc::client::Call<ucrpc_rpc::tower::Layered<S>, Req, ucrpc_rpc::Streaming<T>>>() } };
const _: () = { fn has<S, Req, Resp, This: IntoFuture<Output = Result<ucrpc_rpc::Response<Resp>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Response<Resp>, ucrpc_rpc::Status>> + Send>>>>() where ucrpc_rpc::tower::Layered<S>: ucrpc_rpc::client::RawCaller, Req: prost::Message + Default + 'static, Resp: prost::Message + Default + 'static {} fn check<S, Req, Resp>() where ucrpc_rpc::tower::Layered<S>: ucrpc_rpc::client::RawCaller, Req: prost::Message + Default + 'static, Resp: prost::Message + Default + 'static { has::<S, Req, Resp, ucrpc_rpc::client::Call<ucrpc_rpc::tower::Layered<S>, ucrpc_rpc::Streaming<Req>, Resp>>() } };
const _: () = { fn has<S, Req, T, This: IntoFuture<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>, IntoFuture = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::Streaming<T>, ucrpc_rpc::Status>> + Send>>>>() where ucrpc_rpc::tower::Layered<S>: ucrpc_rpc::client::RawCaller, Req: prost::Message + Default + 'static, T: prost::Message + Default + 'static {} fn check<S, Req, T>() where ucrpc_rpc::tower::Layered<S>: ucrpc_rpc::client::RawCaller, Req: prost::Message + Default + 'static, T: prost::Message + Default + 'static { has::<S, Req, T, ucrpc_rpc::client::Call<ucrpc_rpc::tower::Layered<S>, ucrpc_rpc::Streaming<Req>, ucrpc_rpc::Streaming<T>>>() } };
pub fn channelbuilder_wait_policy(this: ucrpc_rpc::client::ChannelBuilder, policy: ucrpc_transport::WaitPolicy) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::wait_policy(this, policy) }
pub fn fields_of_channelstats(this: &ucrpc_rpc::client::ChannelStats) {
    let _: &u64 = &this.failed; let _: &u64 = &this.retries; let _: &u64 = &this.hedges; let _: &u64 = &this.budget_refused; let _: &u64 = &this.connects; let _: &u64 = &this.failed_connects; let _: &u64 = &this.lists; let _: &u64 = &this.lists_refused; let _: &u64 = &this.tables; let _: &u64 = &this.stray_responses; let _: &u64 = &this.stray_frames; let _: &u64 = &this.calls; let _: &u64 = &this.in_flight;
}
pub fn serverbuilder_concurrent(this: ucrpc_rpc::server::ServerBuilder, concurrent: bool) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::concurrent(this, concurrent) }
pub fn serverbuilder_wait_policy(this: ucrpc_rpc::server::ServerBuilder, policy: ucrpc_transport::WaitPolicy) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::wait_policy(this, policy) }
pub fn fields_of_serverstats(this: &ucrpc_rpc::server::ServerStats) {
    let _: &u64 = &this.connections; let _: &u64 = &this.limited; let _: &u64 = &this.too_late; let _: &u64 = &this.cancelled; let _: &u64 = &this.expired; let _: &u64 = &this.panicked; let _: &u64 = &this.slow; let _: &u64 = &this.bad_frames; let _: &u64 = &this.pooled; let _: &u64 = &this.started; let _: &u64 = &this.running; let _: &u64 = &this.running_bytes; let _: &u64 = &this.tasks; let _: &u64 = &this.workers; let _: &u64 = &this.busy_workers; let _: &u64 = &this.queued; let _: &u64 = &this.side_connections; let _: &u64 = &this.refused_side_connections;
}
has!(ucrpc_rpc::streaming::ServedStream: Debug + Send + Sync + Unpin);
has!(ucrpc_rpc::wire::Segments: Clone + Debug + Default + Eq + From<&'static [u8]> + From<&'static ucrpc_transport::SendLoan> + From<Vec<bytes::Bytes>> + From<Vec<u8>> + From<bytes::Bytes> + From<ucrpc_transport::RecvBuf> + FromIterator<bytes::Bytes> + PartialEq + Send + Sync + Unpin);
