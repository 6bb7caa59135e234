//! Uses each public item of `ucrpc_transport` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_transport::{Accepting as _, Address as _, AlignedBuf as _, Announcement as _, Body as _, ByteReader as _, ByteWriter as _, Certificate as _, ClusterKey as _, Connecting as _, Connection as _, ConnectionConfig as _, ConnectionInfo as _, ConnectionStats as _, Dispatcher as _, DispatcherConfig as _, DispatcherStats as _, Dispatchers as _, Error as _, ErrorKind as _, FallbackReason as _, Fetch as _, Frame as _, HostPort as _, Keepalive as _, Lanes as _, ListenConfig as _, Listener as _, LocalDispatcher as _, Observer as _, PeerProcess as _, PendingBody as _, Placement as _, Planner as _, Pool as _, PoolBuf as _, PoolConfig as _, PoolStats as _, Purpose as _, QuotaExceeded as _, Receiver as _, Recv as _, RecvBuf as _, RecvPlan as _, Result as _, SendError as _, Sender as _, Sent as _, SharedBuf as _, SizeClass as _, Sleep as _, Socket as _, Stall as _, Tls as _, TlsInfo as _, TlsStats as _, Transport as _, UcxLibrary as _, UcxReport as _, UcxResource as _, UcxSetting as _, WIRE_VERSION as _, WaitPolicy as _, config as _, framing as _, spawn_local as _, ucx_default as _, ucx_report as _, ucx_report_so_far as _};
use ucrpc_transport::config::{ConnectionConfig as _, DispatcherConfig as _, Keepalive as _, Lanes as _, ListenConfig as _, MakeSocket as _, WaitPolicy as _};
use ucrpc_transport::framing::{Cut as _, Detect as _, Framer as _};
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_transport::Accepting<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_transport::Accepting<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_transport::Accepting<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_transport::Accepting<'a>>() } };
has!(ucrpc_transport::Accepting<'static>: Future<Output = Result<ucrpc_transport::Connection, ucrpc_transport::Error>>);
pub fn variants_of_address(this: &ucrpc_transport::Address) {
    match this {
        ucrpc_transport::Address::Auto { 0: f0 } => { let _: &ucrpc_transport::HostPort = f0; }
        ucrpc_transport::Address::Ucx { 0: f0 } => { let _: &ucrpc_transport::HostPort = f0; }
        ucrpc_transport::Address::Tcp { 0: f0 } => { let _: &ucrpc_transport::HostPort = f0; }
        ucrpc_transport::Address::UcxCm { 0: f0 } => { let _: &ucrpc_transport::HostPort = f0; }
        ucrpc_transport::Address::Unix { 0: f0 } => { let _: &PathBuf = f0; }
        ucrpc_transport::Address::Shm { 0: f0 } => { let _: &PathBuf = f0; }
        ucrpc_transport::Address::Mem { 0: f0 } => { let _: &String = f0; }
        _ => {}
    }
}
has!(ucrpc_transport::Address: Clone + Debug + Display + Eq + From<&'static ucrpc_transport::Address> + FromStr<Err = ucrpc_transport::Error> + Hash + PartialEq + Send + Sync + TryFrom<&'static str, Error = ucrpc_transport::Error> + Unpin);
has!(ucrpc_transport::AlignedBuf: AsRef<[u8]> + Debug + Deref<Target = [u8]> + DerefMut + Send + Sync + Unpin);
has!(ucrpc_transport::RecvBuf: From<ucrpc_transport::AlignedBuf>);
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_transport::Announcement<'a>>() } };
const _: () = { fn has<'a, This: Sync>() {} fn check<'a>() { has::<ucrpc_transport::Announcement<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_transport::Announcement<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_transport::Announcement<'a>>() } };
pub fn variants_of_body(this: &ucrpc_transport::Body) {
    match this {
        ucrpc_transport::Body::Empty {} => {}
        ucrpc_transport::Body::Bytes { 0: f0 } => { let _: &bytes::Bytes = f0; }
        ucrpc_transport::Body::Segments { 0: f0 } => { let _: &Vec<bytes::Bytes> = f0; }
        ucrpc_transport::Body::Buf { 0: f0 } => { let _: &ucrpc_transport::RecvBuf = f0; }
        ucrpc_transport::Body::Pending { 0: f0 } => { let _: &ucrpc_transport::PendingBody = f0; }
        _ => {}
    }
}
pub fn bytewriter_poll_shutdown(this: &mut ucrpc_transport::ByteWriter, a1: &mut Context<'_>) -> Poll<ucrpc_transport::Result<()>> { ucrpc_transport::ByteWriter::poll_shutdown(this, a1) }
pub fn bytewriter_set_linger(this: &mut ucrpc_transport::ByteWriter, linger: Option<Duration>) -> () { ucrpc_transport::ByteWriter::set_linger(this, linger) }
pub fn bytewriter_linger(this: &ucrpc_transport::ByteWriter) -> Option<Duration> { ucrpc_transport::ByteWriter::linger(this) }
pub fn bytewriter_forget(this: ucrpc_transport::ByteWriter) -> () { ucrpc_transport::ByteWriter::forget(this) }
pub fn fields_of_certificate(this: &ucrpc_transport::Certificate) {
    let _: &Vec<String> = &this.dns_names; let _: &Vec<String> = &this.uris; let _: &Option<std::time::SystemTime> = &this.expires; let _: &Vec<Vec<u8>> = &this.chain;
}
pub fn certificate_spiffe_id<'me>(this: &'me ucrpc_transport::Certificate) -> Option<&'me str> { ucrpc_transport::Certificate::spiffe_id(this) }
pub fn certificate_name<'me>(this: &'me ucrpc_transport::Certificate) -> Option<&'me str> { ucrpc_transport::Certificate::name(this) }
has!(ucrpc_transport::Certificate: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub const fn clusterkey_new(bytes: [u8; 32]) -> ucrpc_transport::ClusterKey { ucrpc_transport::ClusterKey::new(bytes) }
pub fn clusterkey_is_secret(file: &std::fs::Metadata) -> bool { ucrpc_transport::ClusterKey::is_secret(file) }
has!(ucrpc_transport::ClusterKey: Clone + Debug + Eq + FromStr<Err = ucrpc_transport::Error> + PartialEq + Send + Sync + Unpin);
has!(ucrpc_transport::Connecting: Debug + Future<Output = Result<ucrpc_transport::Connection, ucrpc_transport::Error>> + Send + Unpin);
pub fn fields_of_connectionconfig(this: &ucrpc_transport::ConnectionConfig) {
    let _: &u64 = &this.max_message; let _: &u32 = &this.max_head; let _: &u32 = &this.send_queue_frames; let _: &u64 = &this.send_queue_bytes; let _: &u32 = &this.recv_window_frames; let _: &u64 = &this.recv_window_bytes; let _: &Duration = &this.connect_timeout; let _: &Duration = &this.prove_timeout; let _: &Option<ucrpc_transport::Keepalive> = &this.keepalive; let _: &Duration = &this.frame_timeout; let _: &u64 = &this.frame_progress; let _: &Duration = &this.linger; let _: &Option<Arc<dyn ucrpc_transport::Planner>> = &this.planner; let _: &Option<Arc<ucrpc_transport::config::MakeSocket>> = &this.sockets; let _: &Vec<Arc<dyn ucrpc_transport::framing::Framer>> = &this.framers; let _: &bool = &this.byte_stream; let _: &bool = &this.tcp_first; let _: &Option<u64> = &this.rendezvous_from; let _: &Option<ucrpc_transport::Tls> = &this.tls;
}
pub fn connectionconfig_tls(this: ucrpc_transport::ConnectionConfig, tls: impl Into<Option<ucrpc_transport::Tls>>) -> ucrpc_transport::ConnectionConfig { ucrpc_transport::ConnectionConfig::tls(this, tls) }
pub fn fields_of_connectioninfo(this: &ucrpc_transport::ConnectionInfo) {
    let _: &ucrpc_transport::Transport = &this.transport; let _: &Option<ucrpc_transport::FallbackReason> = &this.fallback_reason; let _: &bool = &this.faster_possible; let _: &Option<SocketAddr> = &this.peer; let _: &Option<ucrpc_transport::PeerProcess> = &this.process; let _: &Option<SocketAddr> = &this.local; let _: &u64 = &this.max_message; let _: &u32 = &this.max_head; let _: &Option<&'static str> = &this.framing; let _: &Option<Arc<ucrpc_transport::TlsInfo>> = &this.tls;
}
pub fn connectioninfo_remote(this: &ucrpc_transport::ConnectionInfo) -> String { ucrpc_transport::ConnectionInfo::remote(this) }
pub fn dispatcher_measure_load(this: &ucrpc_transport::Dispatcher) -> () { ucrpc_transport::Dispatcher::measure_load(this) }
pub fn dispatcher_busy_time(this: &ucrpc_transport::Dispatcher) -> Option<Duration> { ucrpc_transport::Dispatcher::busy_time(this) }
has!(ucrpc_transport::Error: Clone + Debug + Display + Eq + From<std::convert::Infallible> + From<ucrpc_transport::SendError> + From<ucrpc_transport::proto::control::ControlError> + From<ucrpc_transport::proto::credit::ProtocolViolation> + From<ucrpc_transport::proto::curve::CurveError> + From<ucrpc_transport::proto::header::HeaderError> + From<ucrpc_transport::proto::hello::HelloError> + From<ucrpc_transport::proto::order::OrderError> + PartialEq + Send + Sync + Unpin + std::error::Error);
has!(std::io::Error: From<ucrpc_transport::Error>);
pub fn variants_of_errorkind(this: &ucrpc_transport::ErrorKind) {
    match this {
        ucrpc_transport::ErrorKind::Refused {} => {}
        ucrpc_transport::ErrorKind::Unreachable {} => {}
        ucrpc_transport::ErrorKind::Reset {} => {}
        ucrpc_transport::ErrorKind::TimedOut {} => {}
        ucrpc_transport::ErrorKind::Protocol {} => {}
        ucrpc_transport::ErrorKind::Version {} => {}
        ucrpc_transport::ErrorKind::Limit {} => {}
        ucrpc_transport::ErrorKind::PeerClosed {} => {}
        ucrpc_transport::ErrorKind::Closed {} => {}
        ucrpc_transport::ErrorKind::Invalid {} => {}
        ucrpc_transport::ErrorKind::NoUcx {} => {}
        ucrpc_transport::ErrorKind::Stopped {} => {}
        ucrpc_transport::ErrorKind::System {} => {}
        _ => {}
    }
}
pub const fn errorkind_as_str(this: ucrpc_transport::ErrorKind) -> &'static str { ucrpc_transport::ErrorKind::as_str(this) }
pub fn variants_of_fallbackreason(this: &ucrpc_transport::FallbackReason) {
    match this {
        ucrpc_transport::FallbackReason::NoSharedMemory { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::Disabled { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::NoLibrary { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::NoDevice { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::Untrusted { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::PeerHasNone { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::VersionMismatch { ours, theirs } => { let _: &String = ours; let _: &String = theirs; }
        ucrpc_transport::FallbackReason::SettingsMismatch { ours, theirs } => { let _: &String = ours; let _: &String = theirs; }
        ucrpc_transport::FallbackReason::Unreachable { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::ProofTimedOut { 0: f0 } => { let _: &u64 = f0; }
        ucrpc_transport::FallbackReason::Failed { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::FallbackReason::Refused { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        _ => {}
    }
}
has!(ucrpc_transport::Fetch: Debug + Future<Output = Result<ucrpc_transport::RecvBuf, ucrpc_transport::Error>> + Send + Sync + Unpin);
pub fn variants_of_lanes(this: &ucrpc_transport::Lanes) {
    match this {
        ucrpc_transport::Lanes::Rdma {} => {}
        ucrpc_transport::Lanes::All {} => {}
    }
}
pub fn listener_try_clone_socket(this: &ucrpc_transport::Listener) -> ucrpc_transport::Result<std::net::TcpListener> { ucrpc_transport::Listener::try_clone_socket(this) }
pub fn observer_id(this: &ucrpc_transport::Observer) -> usize { ucrpc_transport::Observer::id(this) }
pub fn observer_opening_step(this: &ucrpc_transport::Observer) -> Option<&'static str> { ucrpc_transport::Observer::opening_step(this) }
pub fn fields_of_peerprocess(this: &ucrpc_transport::PeerProcess) {
    let _: &Option<u32> = &this.pid; let _: &u32 = &this.uid;
}
has!(ucrpc_transport::PeerProcess: Clone + Copy + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_placement(this: &ucrpc_transport::Placement) {
    match this {
        ucrpc_transport::Placement::RoundRobin {} => {}
        ucrpc_transport::Placement::LeastLoaded {} => {}
        _ => {}
    }
}
pub fn planner_plan<This: ucrpc_transport::Planner>(this: &This, announcement: &ucrpc_transport::Announcement<'_>) -> ucrpc_transport::RecvPlan { <This as ucrpc_transport::Planner>::plan(this, announcement) }
pub fn planner_is_idle<This: ucrpc_transport::Planner>(this: &This) -> bool { <This as ucrpc_transport::Planner>::is_idle(this) }
impl ucrpc_transport::Planner for crate::Own {
    fn plan(self: &Self, _: &ucrpc_transport::Announcement<'_>) -> ucrpc_transport::RecvPlan { loop {} }
}
pub type DynPlanner = Box<dyn ucrpc_transport::Planner>;
const _: () = { fn has<F, This: ucrpc_transport::Planner>() where F: Fn(&ucrpc_transport::Announcement<'_>) -> ucrpc_transport::RecvPlan + Send + Sync + 'static {} fn check<F>() where F: Fn(&ucrpc_transport::Announcement<'_>) -> ucrpc_transport::RecvPlan + Send + Sync + 'static { has::<F, F>() } };
has!(ucrpc_transport::PoolBuf: AsRef<[u8]> + Debug + Deref<Target = [u8]> + DerefMut + Send + Sync + Unpin);
has!(ucrpc_transport::RecvBuf: From<ucrpc_transport::PoolBuf>);
pub fn variants_of_purpose(this: &ucrpc_transport::Purpose) {
    match this {
        ucrpc_transport::Purpose::Receive {} => {}
        ucrpc_transport::Purpose::Send {} => {}
        _ => {}
    }
}
const _: () = { fn has<'a, This: Send>() {} fn check<'a>() { has::<ucrpc_transport::Recv<'a>>() } };
const _: () = { fn has<'a, This: Unpin>() {} fn check<'a>() { has::<ucrpc_transport::Recv<'a>>() } };
const _: () = { fn has<'a, This: Debug>() {} fn check<'a>() { has::<ucrpc_transport::Recv<'a>>() } };
has!(ucrpc_transport::Recv<'static>: Future<Output = Result<ucrpc_transport::Frame, ucrpc_transport::Error>>);
pub fn variants_of_recvbuf(this: &ucrpc_transport::RecvBuf) {
    match this {
        ucrpc_transport::RecvBuf::Pool { 0: f0 } => { let _: &ucrpc_transport::PoolBuf = f0; }
        ucrpc_transport::RecvBuf::Aligned { 0: f0 } => { let _: &ucrpc_transport::AlignedBuf = f0; }
        ucrpc_transport::RecvBuf::Bytes { 0: f0 } => { let _: &bytes::BytesMut = f0; }
        _ => {}
    }
}
has!(ucrpc_transport::RecvBuf: AsRef<[u8]> + Debug + Deref<Target = [u8]> + From<Vec<u8>> + From<bytes::BytesMut> + From<ucrpc_transport::AlignedBuf> + From<ucrpc_transport::PoolBuf> + Send + Sync + Unpin);
has!(ucrpc_transport::Body: From<ucrpc_transport::RecvBuf>);
pub fn variants_of_recvplan(this: &ucrpc_transport::RecvPlan) {
    match this {
        ucrpc_transport::RecvPlan::Pool {} => {}
        ucrpc_transport::RecvPlan::Into { 0: f0 } => { let _: &ucrpc_transport::RecvBuf = f0; }
        ucrpc_transport::RecvPlan::Later {} => {}
        ucrpc_transport::RecvPlan::Refuse { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        _ => {}
    }
}
pub fn alias_result<T, E>(this: Box<ucrpc_transport::Result<T, E>>) -> Box<Result<T, E>> { this }
pub fn variants_of_senderror(this: &ucrpc_transport::SendError) {
    match this {
        ucrpc_transport::SendError::Full { 0: f0 } => { let _: &ucrpc_transport::Frame = f0; }
        ucrpc_transport::SendError::Closed { 0: f0, 1: f1 } => { let _: &ucrpc_transport::Frame = f0; let _: &ucrpc_transport::Error = f1; }
        ucrpc_transport::SendError::TooLarge { 0: f0, 1: f1 } => { let _: &ucrpc_transport::Frame = f0; let _: &ucrpc_transport::Error = f1; }
        ucrpc_transport::SendError::Invalid { 0: f0, 1: f1 } => { let _: &ucrpc_transport::Frame = f0; let _: &ucrpc_transport::Error = f1; }
    }
}
has!(ucrpc_transport::Error: From<ucrpc_transport::SendError>);
has!(ucrpc_transport::Sent: Debug + Future<Output = Result<(), ucrpc_transport::Error>> + Send + Sync + Unpin);
pub fn sharedbuf_new(len: usize) -> ucrpc_transport::Result<ucrpc_transport::SharedBuf> { ucrpc_transport::SharedBuf::new(len) }
pub fn sharedbuf_freeze(this: ucrpc_transport::SharedBuf) -> ucrpc_transport::Result<bytes::Bytes> { ucrpc_transport::SharedBuf::freeze(this) }
has!(ucrpc_transport::SharedBuf: Debug + Deref<Target = [u8]> + DerefMut + Send + Sync + Unpin);
has!(ucrpc_transport::Sleep: Debug + Future<Output = ()> + Send + Sync + Unpin);
pub fn variants_of_stall(this: &ucrpc_transport::Stall) {
    match this {
        ucrpc_transport::Stall::Application {} => {}
        ucrpc_transport::Stall::PeerApplication {} => {}
        ucrpc_transport::Stall::Pool {} => {}
        ucrpc_transport::Stall::Path {} => {}
        _ => {}
    }
}
pub fn tls_from_files(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> ucrpc_transport::Result<ucrpc_transport::Tls> { ucrpc_transport::Tls::from_files(certificate, key) }
pub fn tls_from_pem(certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> ucrpc_transport::Result<ucrpc_transport::Tls> { ucrpc_transport::Tls::from_pem(certificate, key) }
pub fn tls_anonymous() -> ucrpc_transport::Tls { ucrpc_transport::Tls::anonymous() }
pub fn tls_from_rustls(server: Option<rustls::ServerConfig>, client: Option<rustls::ClientConfig>) -> ucrpc_transport::Tls { ucrpc_transport::Tls::from_rustls(server, client) }
pub fn tls_trust(this: ucrpc_transport::Tls, authorities: impl AsRef<Path>) -> ucrpc_transport::Result<ucrpc_transport::Tls> { ucrpc_transport::Tls::trust(this, authorities) }
pub fn tls_trust_pem(this: ucrpc_transport::Tls, authorities: impl AsRef<[u8]>) -> ucrpc_transport::Result<ucrpc_transport::Tls> { ucrpc_transport::Tls::trust_pem(this, authorities) }
pub fn tls_expect(this: ucrpc_transport::Tls, name: impl Into<String>) -> ucrpc_transport::Tls { ucrpc_transport::Tls::expect(this, name) }
pub fn tls_expected<'me>(this: &'me ucrpc_transport::Tls) -> Option<&'me str> { ucrpc_transport::Tls::expected(this) }
pub fn tls_also_plain(this: ucrpc_transport::Tls, also: bool) -> ucrpc_transport::Tls { ucrpc_transport::Tls::also_plain(this, also) }
pub fn tls_trust_rdma(this: ucrpc_transport::Tls, trust: bool) -> ucrpc_transport::Tls { ucrpc_transport::Tls::trust_rdma(this, trust) }
pub fn tls_reload(this: &ucrpc_transport::Tls) -> ucrpc_transport::Result<()> { ucrpc_transport::Tls::reload(this) }
pub fn tls_stats(this: &ucrpc_transport::Tls) -> ucrpc_transport::TlsStats { ucrpc_transport::Tls::stats(this) }
has!(ucrpc_transport::Tls: Clone + Debug + Send + Sync + Unpin);
pub fn fields_of_tlsinfo(this: &ucrpc_transport::TlsInfo) {
    let _: &&'static str = &this.version; let _: &&'static str = &this.cipher; let _: &Option<String> = &this.alpn; let _: &Option<ucrpc_transport::Certificate> = &this.certificate;
}
has!(ucrpc_transport::TlsInfo: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn fields_of_tlsstats(this: &ucrpc_transport::TlsStats) {
    let _: &u64 = &this.accepted; let _: &u64 = &this.failed; let _: &u64 = &this.plain; let _: &Option<std::time::SystemTime> = &this.expires;
}
has!(ucrpc_transport::TlsStats: Clone + Debug + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_transport(this: &ucrpc_transport::Transport) {
    match this {
        ucrpc_transport::Transport::Ucx { 0: f0 } => { let _: &String = f0; }
        ucrpc_transport::Transport::Tcp {} => {}
        ucrpc_transport::Transport::Unix {} => {}
        ucrpc_transport::Transport::SharedMemory {} => {}
        ucrpc_transport::Transport::Mem {} => {}
        _ => {}
    }
}
pub const UCRPC_TRANSPORT_WIRE_VERSION: u8 = ucrpc_transport::WIRE_VERSION;
pub fn variants_of_waitpolicy(this: &ucrpc_transport::WaitPolicy) {
    match this {
        ucrpc_transport::WaitPolicy::Busy {} => {}
        ucrpc_transport::WaitPolicy::Adaptive { spin } => { let _: &Duration = spin; }
        ucrpc_transport::WaitPolicy::Event {} => {}
        _ => {}
    }
}
pub fn alias_makesocket(this: Box<ucrpc_transport::config::MakeSocket>) -> Box<dyn Fn(SocketAddr) -> std::io::Result<OwnedFd> + Send + Sync> { this }
pub fn variants_of_cut(this: &ucrpc_transport::framing::Cut) {
    match this {
        ucrpc_transport::framing::Cut::NeedMore { 0: f0 } => { let _: &usize = f0; }
        ucrpc_transport::framing::Cut::Frame { head, body } => { let _: &usize = head; let _: &u64 = body; }
        ucrpc_transport::framing::Cut::Bad { 0: f0 } => { let _: &Cow<'static, str> = f0; }
    }
}
pub fn variants_of_detect(this: &ucrpc_transport::framing::Detect) {
    match this {
        ucrpc_transport::framing::Detect::Yes {} => {}
        ucrpc_transport::framing::Detect::No {} => {}
        ucrpc_transport::framing::Detect::NeedMore {} => {}
    }
}
pub fn framer_name<This: ucrpc_transport::framing::Framer>(this: &This) -> &'static str { <This as ucrpc_transport::framing::Framer>::name(this) }
pub fn framer_detect<This: ucrpc_transport::framing::Framer>(this: &This, first: &[u8]) -> ucrpc_transport::framing::Detect { <This as ucrpc_transport::framing::Framer>::detect(this, first) }
pub fn framer_cut<This: ucrpc_transport::framing::Framer>(this: &This, bytes: &[u8]) -> ucrpc_transport::framing::Cut { <This as ucrpc_transport::framing::Framer>::cut(this, bytes) }
pub fn framer_skips_large<This: ucrpc_transport::framing::Framer>(this: &This) -> bool { <This as ucrpc_transport::framing::Framer>::skips_large(this) }
pub fn framer_window<This: ucrpc_transport::framing::Framer>(this: &This) -> u64 { <This as ucrpc_transport::framing::Framer>::window(this) }
pub fn framer_alpn<This: ucrpc_transport::framing::Framer>(this: &This) -> Option<&'static str> { <This as ucrpc_transport::framing::Framer>::alpn(this) }
pub fn framer_is_background<This: ucrpc_transport::framing::Framer>(this: &This) -> bool { <This as ucrpc_transport::framing::Framer>::is_background(this) }
impl ucrpc_transport::framing::Framer for crate::Own {
    fn name(self: &Self) -> &'static str { loop {} }
    fn detect(self: &Self, _: &[u8]) -> ucrpc_transport::framing::Detect { loop {} }
    fn cut(self: &Self, _: &[u8]) -> ucrpc_transport::framing::Cut { loop {} }
}
pub type DynFramer = Box<dyn ucrpc_transport::framing::Framer>;
