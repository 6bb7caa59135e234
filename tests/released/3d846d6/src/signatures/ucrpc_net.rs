//! Uses each public item of `ucrpc_net` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_net::{Address as _, ConnectionInfo as _, FallbackReason as _, Keepalive as _, TcpListener as _, TcpSocket as _, TcpStream as _, ToSocketAddrs as _, Transport as _, tcp as _, tonic as _};
use ucrpc_net::tcp::{OwnedReadHalf as _, OwnedWriteHalf as _, ReadHalf as _, ReuniteError as _, WriteHalf as _};
use ucrpc_net::tonic::{Connector as _};
pub fn tcplistener_ttl(this: &ucrpc_net::TcpListener) -> std::io::Result<u32> { ucrpc_net::TcpListener::ttl(this) }
pub fn tcplistener_set_ttl(this: &ucrpc_net::TcpListener, ttl: u32) -> std::io::Result<()> { ucrpc_net::TcpListener::set_ttl(this, ttl) }
pub fn tcplistener_into_std(this: ucrpc_net::TcpListener) -> std::io::Result<std::net::TcpListener> { ucrpc_net::TcpListener::into_std(this) }
has!(ucrpc_net::TcpListener: Debug + Send + Sync + TryFrom<std::net::TcpListener, Error = std::io::Error> + Unpin + axum::serve::Listener<Io = ucrpc_net::TcpStream, Addr = SocketAddr> + futures_core::Stream<Item = Result<ucrpc_net::TcpStream, std::io::Error>> + std::os::fd::AsFd + std::os::fd::AsRawFd);
pub fn tcpsocket_new_v4() -> std::io::Result<ucrpc_net::TcpSocket> { ucrpc_net::TcpSocket::new_v4() }
pub fn tcpsocket_new_v6() -> std::io::Result<ucrpc_net::TcpSocket> { ucrpc_net::TcpSocket::new_v6() }
pub fn tcpsocket_from_std_stream(socket: std::net::TcpStream) -> ucrpc_net::TcpSocket { ucrpc_net::TcpSocket::from_std_stream(socket) }
pub async fn tcpsocket_connect(this: ucrpc_net::TcpSocket, address: SocketAddr) -> std::io::Result<ucrpc_net::TcpStream> { ucrpc_net::TcpSocket::connect(this, address).await }
pub fn tcpsocket_listen(this: ucrpc_net::TcpSocket, backlog: u32) -> std::io::Result<ucrpc_net::TcpListener> { ucrpc_net::TcpSocket::listen(this, backlog) }
has!(ucrpc_net::TcpSocket: Debug + Deref<Target = tokio::net::TcpSocket> + Send + Sync + Unpin + std::os::fd::AsFd + std::os::fd::AsRawFd + std::os::fd::IntoRawFd);
pub fn tcpstream_linger(this: &ucrpc_net::TcpStream) -> std::io::Result<Option<Duration>> { ucrpc_net::TcpStream::linger(this) }
pub fn tcpstream_set_linger(this: &ucrpc_net::TcpStream, linger: Option<Duration>) -> std::io::Result<()> { ucrpc_net::TcpStream::set_linger(this, linger) }
pub fn tcpstream_into_std(this: ucrpc_net::TcpStream) -> std::io::Result<std::net::TcpStream> { ucrpc_net::TcpStream::into_std(this) }
pub fn tcpstream_try_io<R>(this: &ucrpc_net::TcpStream, interest: tokio::io::Interest, io: impl FnOnce() -> std::io::Result<R>) -> std::io::Result<R> { ucrpc_net::TcpStream::try_io::<R>(this, interest, io) }
pub async fn tcpstream_async_io<R>(this: &ucrpc_net::TcpStream, interest: tokio::io::Interest, io: impl FnMut() -> std::io::Result<R>) -> std::io::Result<R> { ucrpc_net::TcpStream::async_io::<R>(this, interest, io).await }
pub fn tcpstream_set_keepalive(this: &ucrpc_net::TcpStream, keepalive: Option<ucrpc_transport::Keepalive>) -> std::io::Result<()> { ucrpc_net::TcpStream::set_keepalive(this, keepalive) }
has!(ucrpc_net::TcpStream: Debug + Send + Sync + TryFrom<std::net::TcpStream, Error = std::io::Error> + Unpin + std::os::fd::AsFd + std::os::fd::AsRawFd + tokio::io::AsyncRead + tokio::io::AsyncWrite + tonic::transport::server::Connected<ConnectInfo = tonic::transport::server::TcpConnectInfo>);
has!(ucrpc_net::tcp::OwnedReadHalf: AsRef<ucrpc_net::TcpStream>);
has!(ucrpc_net::tcp::OwnedWriteHalf: AsRef<ucrpc_net::TcpStream>);
has!(ucrpc_net::tcp::ReadHalf<'static>: AsRef<ucrpc_net::TcpStream>);
has!(ucrpc_net::tcp::WriteHalf<'static>: AsRef<ucrpc_net::TcpStream>);
pub fn tosocketaddrs_to_addresses<This: ucrpc_net::ToSocketAddrs>(this: &This) -> std::io::Result<Vec<ucrpc_transport::Address>> { <This as ucrpc_net::ToSocketAddrs>::to_addresses(this) }
impl ucrpc_net::ToSocketAddrs for crate::Own {
    fn to_addresses(self: &Self) -> std::io::Result<Vec<ucrpc_transport::Address>> { loop {} }
}
pub type DynToSocketAddrs = Box<dyn ucrpc_net::ToSocketAddrs>;
const _: () = { fn has<T: ucrpc_net::ToSocketAddrs + ?Sized, This: ucrpc_net::ToSocketAddrs>() {} fn check<T: ucrpc_net::ToSocketAddrs + ?Sized>() { has::<T, &T>() } };
has!(ucrpc_transport::Address: ucrpc_net::ToSocketAddrs);
has!(str: ucrpc_net::ToSocketAddrs);
has!(String: ucrpc_net::ToSocketAddrs);
has!([SocketAddr]: ucrpc_net::ToSocketAddrs);
has!(SocketAddr: ucrpc_net::ToSocketAddrs);
has!(std::net::SocketAddrV4: ucrpc_net::ToSocketAddrs);
has!(std::net::SocketAddrV6: ucrpc_net::ToSocketAddrs);
has!((std::net::IpAddr, u16): ucrpc_net::ToSocketAddrs);
has!((std::net::Ipv4Addr, u16): ucrpc_net::ToSocketAddrs);
has!((std::net::Ipv6Addr, u16): ucrpc_net::ToSocketAddrs);
has!((&'static str, u16): ucrpc_net::ToSocketAddrs);
has!((String, u16): ucrpc_net::ToSocketAddrs);
pub async fn ownedreadhalf_ready(this: &ucrpc_net::tcp::OwnedReadHalf, interest: tokio::io::Interest) -> std::io::Result<tokio::io::Ready> { ucrpc_net::tcp::OwnedReadHalf::ready(this, interest).await }
has!(ucrpc_net::tcp::OwnedReadHalf: AsRef<ucrpc_net::TcpStream> + Debug + Send + Sync + Unpin + tokio::io::AsyncRead);
pub fn ownedwritehalf_forget(this: ucrpc_net::tcp::OwnedWriteHalf) -> () { ucrpc_net::tcp::OwnedWriteHalf::forget(this) }
pub async fn ownedwritehalf_ready(this: &ucrpc_net::tcp::OwnedWriteHalf, interest: tokio::io::Interest) -> std::io::Result<tokio::io::Ready> { ucrpc_net::tcp::OwnedWriteHalf::ready(this, interest).await }
has!(ucrpc_net::tcp::OwnedWriteHalf: AsRef<ucrpc_net::TcpStream> + Debug + Send + Sync + Unpin + tokio::io::AsyncWrite);
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_net::tcp::ReadHalf<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_net::tcp::ReadHalf<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_net::tcp::ReadHalf<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_net::tcp::ReadHalf<'a>>() } };
has!(ucrpc_net::tcp::ReadHalf<'static>: AsRef<ucrpc_net::TcpStream> + Deref<Target = ucrpc_net::tcp::OwnedReadHalf> + tokio::io::AsyncRead);
/// Every field is public, so users build it and take it apart.
pub fn build_reuniteerror(f0: ucrpc_net::tcp::OwnedReadHalf, f1: ucrpc_net::tcp::OwnedWriteHalf) -> ucrpc_net::tcp::ReuniteError {
    let ucrpc_net::tcp::ReuniteError { 0: f0, 1: f1 } = ucrpc_net::tcp::ReuniteError { 0: f0, 1: f1 };
    ucrpc_net::tcp::ReuniteError { 0: f0, 1: f1 }
}
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_net::tcp::WriteHalf<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_net::tcp::WriteHalf<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_net::tcp::WriteHalf<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_net::tcp::WriteHalf<'a>>() } };
has!(ucrpc_net::tcp::WriteHalf<'static>: AsRef<ucrpc_net::TcpStream> + Deref<Target = ucrpc_net::tcp::OwnedWriteHalf> + tokio::io::AsyncWrite);
pub fn connector_to(address: ucrpc_transport::Address) -> ucrpc_net::tonic::Connector { ucrpc_net::tonic::Connector::to(address) }
has!(ucrpc_net::tonic::Connector: Clone + Debug + Default + Send + Sync + Unpin + tower_service::Service<tonic::transport::Uri, Response = hyper_util::rt::TokioIo<ucrpc_net::TcpStream>, Error = std::io::Error, Future = Pin<Box<dyn Future<Output = Result<<ucrpc_net::tonic::Connector as tower_service::Service<tonic::transport::Uri>>::Response, std::io::Error>> + Send>>>);
