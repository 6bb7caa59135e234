//! Uses each public item of `ucrpc_http` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_http::{GrpcChannel as _, GrpcChannelBuilder as _, GrpcCode as _, GrpcTrailers as _, Http as _};
pub fn grpcchannelbuilder_authority(this: ucrpc_http::GrpcChannelBuilder, authority: impl Into<String>) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::authority(this, authority) }
pub fn grpcchannelbuilder_keepalive(this: ucrpc_http::GrpcChannelBuilder, interval: Duration, timeout: Duration) -> ucrpc_http::GrpcChannelBuilder { ucrpc_http::GrpcChannelBuilder::keepalive(this, interval, timeout) }
pub fn grpctrailers_of(cx: &mut ucrpc_rpc::CallContext) -> ucrpc_http::GrpcTrailers { ucrpc_http::GrpcTrailers::of(cx) }
pub fn grpctrailers_append(this: &ucrpc_http::GrpcTrailers, key: &str, value: impl AsRef<[u8]>) -> Result<(), ucrpc_rpc::Status> { ucrpc_http::GrpcTrailers::append(this, key, value) }
has!(ucrpc_http::GrpcTrailers: Clone + Debug + Send + Sync + Unpin);
pub fn http_max_concurrent_streams(this: ucrpc_http::Http, max: u32) -> ucrpc_http::Http { ucrpc_http::Http::max_concurrent_streams(this, max) }
pub fn http_stream_window(this: ucrpc_http::Http, bytes: u32) -> ucrpc_http::Http { ucrpc_http::Http::stream_window(this, bytes) }
pub fn http_connection_window(this: ucrpc_http::Http, bytes: u32) -> ucrpc_http::Http { ucrpc_http::Http::connection_window(this, bytes) }
