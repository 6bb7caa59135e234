//! Uses each public item of `ucrpc_tonic` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_tonic::tunnel::{Caller as _, Certificate as _, ConnectionInfo as _, Drained as _, Route as _, SharedListener as _, Tls as _, Transport as _, Tunnel as _, upstream as _};
pub fn endpoint_initial_connection_window_size(this: ucrpc_tonic::transport::Endpoint, bytes: impl Into<Option<u32>>) -> ucrpc_tonic::transport::Endpoint { ucrpc_tonic::transport::Endpoint::initial_connection_window_size(this, bytes) }
pub fn endpoint_http2_adaptive_window(this: ucrpc_tonic::transport::Endpoint, enabled: bool) -> ucrpc_tonic::transport::Endpoint { ucrpc_tonic::transport::Endpoint::http2_adaptive_window(this, enabled) }
pub fn endpoint_max_unread_bytes(this: ucrpc_tonic::transport::Endpoint, bytes: u64) -> ucrpc_tonic::transport::Endpoint { ucrpc_tonic::transport::Endpoint::max_unread_bytes(this, bytes) }
pub fn endpoint_tunnel_with_connector(this: ucrpc_tonic::transport::Endpoint, enabled: bool) -> ucrpc_tonic::transport::Endpoint { ucrpc_tonic::transport::Endpoint::tunnel_with_connector(this, enabled) }
pub fn endpoint_keep_alive_while_idle(this: ucrpc_tonic::transport::Endpoint, enabled: bool) -> ucrpc_tonic::transport::Endpoint { ucrpc_tonic::transport::Endpoint::keep_alive_while_idle(this, enabled) }
pub fn server_initial_connection_window_size<L>(this: ucrpc_tonic::transport::Server<L>, bytes: impl Into<Option<u32>>) -> ucrpc_tonic::transport::Server<L> { ucrpc_tonic::transport::Server::<L>::initial_connection_window_size(this, bytes) }
pub fn server_http2_adaptive_window<L>(this: ucrpc_tonic::transport::Server<L>, enabled: Option<bool>) -> ucrpc_tonic::transport::Server<L> { ucrpc_tonic::transport::Server::<L>::http2_adaptive_window(this, enabled) }
pub fn server_max_unread_bytes<L>(this: ucrpc_tonic::transport::Server<L>, bytes: u64) -> ucrpc_tonic::transport::Server<L> { ucrpc_tonic::transport::Server::<L>::max_unread_bytes(this, bytes) }
pub fn server_share<L, S, B>(this: ucrpc_tonic::transport::Server<L>, listener: tokio::net::TcpListener, service: S) -> Result<(ucrpc_tonic::tunnel::SharedListener, ucrpc_tonic::tunnel::Drained), tonic::transport::Error> where L: tower::Layer<S>, L::Service: tower_service::Service<http::Request<tonic::body::Body>, Response = http::Response<B>> + Clone + Send + 'static, <L::Service as tower_service::Service<http::Request<tonic::body::Body>>>::Future: Send, <L::Service as tower_service::Service<http::Request<tonic::body::Body>>>::Error: Into<Box<dyn std::error::Error + Send + Sync>>, B: http_body::Body<Data = bytes::Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static { ucrpc_tonic::transport::Server::<L>::share::<S, B>(this, listener, service) }
has!(ucrpc_tonic::tunnel::Drained: Debug + Future<Output = ()> + Send + Sync + Unpin);
pub async fn sharedlistener_accept(this: &mut ucrpc_tonic::tunnel::SharedListener) -> std::io::Result<(tokio::net::TcpStream, SocketAddr)> { ucrpc_tonic::tunnel::SharedListener::accept(this).await }
pub fn sharedlistener_local_addr(this: &ucrpc_tonic::tunnel::SharedListener) -> std::io::Result<SocketAddr> { ucrpc_tonic::tunnel::SharedListener::local_addr(this) }
pub fn sharedlistener_offer_layer<B>(this: &ucrpc_tonic::tunnel::SharedListener) -> tower::util::MapResponseLayer<fn(http::Response<B>) -> http::Response<B>> { ucrpc_tonic::tunnel::SharedListener::offer_layer::<B>(this) }
has!(ucrpc_tonic::tunnel::SharedListener: Debug + Send + Sync + Unpin + axum::serve::Listener<Io = tokio::net::TcpStream, Addr = SocketAddr>);
