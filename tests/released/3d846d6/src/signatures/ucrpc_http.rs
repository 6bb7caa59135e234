//! Uses each public item of `ucrpc_http` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_http::{GrpcChannel as _, GrpcChannelBuilder as _, GrpcCode as _, Http as _};
pub fn grpcchannel_builder(address: impl ucrpc_rpc::IntoAddress) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannel::builder(address) }
pub async fn grpcchannel_connect(address: impl ucrpc_rpc::IntoAddress) -> Result<ucrpc_http::GrpcChannel, ucrpc_rpc::Status> { ucrpc_http::GrpcChannel::connect(address).await }
pub fn grpcchannel_set_credentials(this: &ucrpc_http::GrpcChannel, token: impl Into<bytes::Bytes>) -> () { ucrpc_http::GrpcChannel::set_credentials(this, token) }
has!(ucrpc_http::GrpcChannel: Clone + Debug + Send + Sync + Unpin + ucrpc_rpc::client::RawCaller<Future = Pin<Box<dyn Future<Output = Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>> + Send>>> + ucrpc_rpc::streaming::StreamCaller);
pub fn grpcchannelbuilder_on(this: ucrpc_http::GrpcChannelBuilder, place: impl Into<ucrpc_rpc::Place>) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::on(this, place) }
pub fn grpcchannelbuilder_tls(this: ucrpc_http::GrpcChannelBuilder, tls: ucrpc_transport::Tls) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::tls(this, tls) }
pub fn grpcchannelbuilder_transport(this: ucrpc_http::GrpcChannelBuilder, config: ucrpc_transport::ConnectionConfig) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::transport(this, config) }
pub fn grpcchannelbuilder_timeout(this: ucrpc_http::GrpcChannelBuilder, timeout: impl Into<Option<Duration>>) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::timeout(this, timeout) }
pub fn grpcchannelbuilder_max_message(this: ucrpc_http::GrpcChannelBuilder, bytes: usize) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::max_message(this, bytes) }
pub fn grpcchannelbuilder_credentials(this: ucrpc_http::GrpcChannelBuilder, token: impl Into<bytes::Bytes>) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::credentials(this, token) }
pub fn grpcchannelbuilder_interceptor(this: ucrpc_http::GrpcChannelBuilder, interceptor: impl ucrpc_rpc::ClientInterceptor) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::interceptor(this, interceptor) }
pub fn grpcchannelbuilder_connect_lazy(this: ucrpc_http::GrpcChannelBuilder) -> Result<ucrpc_http::GrpcChannel, ucrpc_rpc::Status> { ucrpc_http::GrpcChannelBuilder::connect_lazy(this) }
pub async fn grpcchannelbuilder_connect(this: ucrpc_http::GrpcChannelBuilder) -> Result<ucrpc_http::GrpcChannel, ucrpc_rpc::Status> { ucrpc_http::GrpcChannelBuilder::connect(this).await }
has!(ucrpc_http::GrpcChannelBuilder: Debug + Send + Sync + Unpin);
pub fn variants_of_grpccode(this: &ucrpc_http::GrpcCode) {
    match this {
        ucrpc_http::GrpcCode::Cancelled {} => {}
        ucrpc_http::GrpcCode::Unknown {} => {}
        ucrpc_http::GrpcCode::InvalidArgument {} => {}
        ucrpc_http::GrpcCode::DeadlineExceeded {} => {}
        ucrpc_http::GrpcCode::NotFound {} => {}
        ucrpc_http::GrpcCode::AlreadyExists {} => {}
        ucrpc_http::GrpcCode::PermissionDenied {} => {}
        ucrpc_http::GrpcCode::ResourceExhausted {} => {}
        ucrpc_http::GrpcCode::FailedPrecondition {} => {}
        ucrpc_http::GrpcCode::Aborted {} => {}
        ucrpc_http::GrpcCode::OutOfRange {} => {}
        ucrpc_http::GrpcCode::Unimplemented {} => {}
        ucrpc_http::GrpcCode::Internal {} => {}
        ucrpc_http::GrpcCode::Unavailable {} => {}
        ucrpc_http::GrpcCode::DataLoss {} => {}
        ucrpc_http::GrpcCode::Unauthenticated {} => {}
    }
}
pub fn grpccode_from_number(number: u8) -> ucrpc_http::GrpcCode { ucrpc_http::GrpcCode::from_number(number) }
pub fn grpccode_of(status: &ucrpc_rpc::Status) -> ucrpc_http::GrpcCode { ucrpc_http::GrpcCode::of(status) }
pub fn grpccode_status(this: ucrpc_http::GrpcCode, message: impl Into<Cow<'static, str>>) -> ucrpc_rpc::Status { ucrpc_http::GrpcCode::status(this, message) }
has!(ucrpc_http::GrpcCode: Clone + Copy + Debug + Eq + Hash + PartialEq + Send + Sync + Unpin);
pub fn http_channel(this: ucrpc_http::Http, name: impl Into<String>, channel: &ucrpc_rpc::Channel) -> ucrpc_http::Http { ucrpc_http::Http::channel(this, name, channel) }
pub fn http_grpc(this: ucrpc_http::Http, grpc: bool) -> ucrpc_http::Http { ucrpc_http::Http::grpc(this, grpc) }
pub fn http_reflection(this: ucrpc_http::Http, reflection: bool) -> ucrpc_http::Http { ucrpc_http::Http::reflection(this, reflection) }
pub fn http_json(this: ucrpc_http::Http, json: bool) -> ucrpc_http::Http { ucrpc_http::Http::json(this, json) }
pub fn http_max_json(this: ucrpc_http::Http, bytes: usize) -> ucrpc_http::Http { ucrpc_http::Http::max_json(this, bytes) }
pub fn http_allow_origin(this: ucrpc_http::Http, origin: impl AsRef<str>) -> ucrpc_http::Http { ucrpc_http::Http::allow_origin(this, origin) }
