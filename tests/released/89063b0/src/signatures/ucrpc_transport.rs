//! Uses each public item of `ucrpc_transport` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_transport::{Accepting as _, Address as _, AlignedBuf as _, Announcement as _, Body as _, ByteReader as _, ByteWriter as _, Certificate as _, ClusterKey as _, Connecting as _, Connection as _, ConnectionConfig as _, ConnectionInfo as _, ConnectionStats as _, Dispatcher as _, DispatcherConfig as _, DispatcherStats as _, Dispatchers as _, Error as _, ErrorKind as _, FallbackReason as _, Fetch as _, Frame as _, HostPort as _, Keepalive as _, Lanes as _, ListenConfig as _, Listener as _, LocalDispatcher as _, MemoryRegion as _, MemoryStats as _, Observer as _, PeerProcess as _, PendingBody as _, Placement as _, Planner as _, Pool as _, PoolBuf as _, PoolConfig as _, PoolStats as _, Purpose as _, QuotaExceeded as _, Receiver as _, Recv as _, RecvBuf as _, RecvPlan as _, RegionBuf as _, Result as _, SendError as _, Sender as _, Sent as _, SharedBuf as _, SizeClass as _, Sleep as _, Socket as _, Stall as _, Tls as _, TlsInfo as _, TlsStats as _, Transport as _, UcxLibrary as _, UcxReport as _, UcxResource as _, UcxSetting as _, WIRE_VERSION as _, WaitPolicy as _, config as _, framing as _, spawn_local as _, ucx_default as _, ucx_report as _, ucx_report_so_far as _};
pub fn variants_of_body(this: &ucrpc_transport::Body) {
    match this {
        ucrpc_transport::Body::Empty {} => {}
        ucrpc_transport::Body::Bytes { 0: f0 } => { let _: &bytes::Bytes = f0; }
        ucrpc_transport::Body::Segments { 0: f0 } => { let _: &Vec<bytes::Bytes> = f0; }
        ucrpc_transport::Body::Buf { 0: f0 } => { let _: &ucrpc_transport::RecvBuf = f0; }
        ucrpc_transport::Body::Pending { 0: f0 } => { let _: &ucrpc_transport::PendingBody = f0; }
        ucrpc_transport::Body::InList { 0: f0 } => { let _: &u64 = f0; }
        _ => {}
    }
}
pub fn fields_of_certificate(this: &ucrpc_transport::Certificate) {
    let _: &Vec<String> = &this.dns_names; let _: &Vec<String> = &this.uris; let _: &Option<String> = &this.common_name; let _: &Option<std::time::SystemTime> = &this.expires; let _: &Vec<Vec<u8>> = &this.chain;
}
pub fn fields_of_connectionconfig(this: &ucrpc_transport::ConnectionConfig) {
    let _: &u64 = &this.max_message; let _: &u32 = &this.max_head; let _: &u32 = &this.send_queue_frames; let _: &u64 = &this.send_queue_bytes; let _: &u32 = &this.recv_window_frames; let _: &u64 = &this.recv_window_bytes; let _: &Duration = &this.connect_timeout; let _: &Duration = &this.prove_timeout; let _: &Option<ucrpc_transport::Keepalive> = &this.keepalive; let _: &Option<Duration> = &this.pause_timeout; let _: &Duration = &this.frame_timeout; let _: &u64 = &this.frame_progress; let _: &Duration = &this.linger; let _: &Option<Arc<dyn ucrpc_transport::Planner>> = &this.planner; let _: &Option<Arc<ucrpc_transport::config::MakeSocket>> = &this.sockets; let _: &Vec<Arc<dyn ucrpc_transport::framing::Framer>> = &this.framers; let _: &bool = &this.byte_stream; let _: &bool = &this.tcp_first; let _: &Option<u64> = &this.rendezvous_from; let _: &Option<ucrpc_transport::Tls> = &this.tls;
}
pub fn connectionconfig_pause_timeout(this: ucrpc_transport::ConnectionConfig, pause_timeout: impl Into<Option<Duration>>) -> ucrpc_transport::ConnectionConfig { ucrpc_transport::ConnectionConfig::pause_timeout(this, pause_timeout) }
pub fn fields_of_connectionstats(this: &ucrpc_transport::ConnectionStats) {
    let _: &u64 = &this.frames_sent; let _: &u64 = &this.bytes_sent; let _: &u64 = &this.frames_received; let _: &u64 = &this.bytes_received; let _: &u64 = &this.ucx_messages_sent; let _: &u64 = &this.rendezvous_sent; let _: &u64 = &this.rendezvous_received; let _: &u64 = &this.credit_stalls; let _: &u64 = &this.refused; let _: &u64 = &this.refused_by_peer; let _: &u64 = &this.written_by_caller; let _: &u64 = &this.ping_us;
}
pub fn fields_of_dispatcherconfig(this: &ucrpc_transport::DispatcherConfig) {
    let _: &String = &this.name; let _: &ucrpc_transport::WaitPolicy = &this.wait; let _: &Option<usize> = &this.pin; let _: &i32 = &this.nice; let _: &usize = &this.stack_size; let _: &bool = &this.ucx; let _: &bool = &this.shared_memory; let _: &ucrpc_transport::Lanes = &this.lanes; let _: &Option<ucrpc_transport::ClusterKey> = &this.key; let _: &ucrpc_transport::PoolConfig = &this.pool; let _: &usize = &this.turn_bytes; let _: &usize = &this.turn_frames; let _: &Duration = &this.detector; let _: &usize = &this.max_connections; let _: &bool = &this.lends;
}
pub fn dispatcherconfig_stack_size(this: ucrpc_transport::DispatcherConfig, stack_size: usize) -> ucrpc_transport::DispatcherConfig { ucrpc_transport::DispatcherConfig::stack_size(this, stack_size) }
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
        ucrpc_transport::ErrorKind::Busy {} => {}
        _ => {}
    }
}
pub fn memoryregion_new(len: usize) -> ucrpc_transport::Result<ucrpc_transport::MemoryRegion> { ucrpc_transport::MemoryRegion::new(len) }
pub fn memoryregion_from_owner(owner: impl AsMut<[u8]> + Send + 'static) -> ucrpc_transport::MemoryRegion { ucrpc_transport::MemoryRegion::from_owner(owner) }
pub fn memoryregion_size(this: &ucrpc_transport::MemoryRegion) -> usize { ucrpc_transport::MemoryRegion::size(this) }
pub fn memoryregion_is_registered(this: &ucrpc_transport::MemoryRegion) -> bool { ucrpc_transport::MemoryRegion::is_registered(this) }
pub fn memoryregion_offset_of(this: &ucrpc_transport::MemoryRegion, bytes: &[u8]) -> Option<usize> { ucrpc_transport::MemoryRegion::offset_of(this, bytes) }
pub async fn memoryregion_take(this: &ucrpc_transport::MemoryRegion, range: std::ops::Range<usize>) -> ucrpc_transport::Result<ucrpc_transport::RegionBuf> { ucrpc_transport::MemoryRegion::take(this, range).await }
pub fn memoryregion_try_take(this: &ucrpc_transport::MemoryRegion, range: std::ops::Range<usize>) -> ucrpc_transport::Result<ucrpc_transport::RegionBuf> { ucrpc_transport::MemoryRegion::try_take(this, range) }
pub async fn memoryregion_alloc(this: &ucrpc_transport::MemoryRegion, len: usize) -> ucrpc_transport::Result<ucrpc_transport::RegionBuf> { ucrpc_transport::MemoryRegion::alloc(this, len).await }
pub fn memoryregion_try_alloc(this: &ucrpc_transport::MemoryRegion, len: usize) -> ucrpc_transport::Result<ucrpc_transport::RegionBuf> { ucrpc_transport::MemoryRegion::try_alloc(this, len) }
has!(ucrpc_transport::MemoryRegion: Clone + Debug + Send + Sync + Unpin);
pub fn fields_of_memorystats(this: &ucrpc_transport::MemoryStats) {
    let _: &u64 = &this.registrations; let _: &u64 = &this.single_registrations; let _: &u64 = &this.fallback_copies; let _: &u64 = &this.list_copies; let _: &u64 = &this.pinned_bytes;
}
pub fn memorystats_named(this: &ucrpc_transport::MemoryStats) -> impl Iterator<Item = (&'static str, &'static str, u64)> { ucrpc_transport::MemoryStats::named(this) }
pub fn memorystats_now() -> ucrpc_transport::MemoryStats { ucrpc_transport::MemoryStats::now() }
has!(ucrpc_transport::MemoryStats: Clone + Copy + Debug + Default + Eq + PartialEq + Send + Sync + Unpin);
pub fn variants_of_recvbuf(this: &ucrpc_transport::RecvBuf) {
    match this {
        ucrpc_transport::RecvBuf::Pool { 0: f0 } => { let _: &ucrpc_transport::PoolBuf = f0; }
        ucrpc_transport::RecvBuf::Aligned { 0: f0 } => { let _: &ucrpc_transport::AlignedBuf = f0; }
        ucrpc_transport::RecvBuf::Bytes { 0: f0 } => { let _: &bytes::BytesMut = f0; }
        ucrpc_transport::RecvBuf::Region { 0: f0 } => { let _: &ucrpc_transport::RegionBuf = f0; }
        _ => {}
    }
}
has!(ucrpc_transport::RecvBuf: AsRef<[u8]> + Debug + Deref<Target = [u8]> + From<Vec<u8>> + From<bytes::BytesMut> + From<ucrpc_transport::AlignedBuf> + From<ucrpc_transport::PoolBuf> + From<ucrpc_transport::RegionBuf> + Send + Sync + Unpin);
pub fn variants_of_recvplan(this: &ucrpc_transport::RecvPlan) {
    match this {
        ucrpc_transport::RecvPlan::Pool {} => {}
        ucrpc_transport::RecvPlan::Into { 0: f0 } => { let _: &ucrpc_transport::RecvBuf = f0; }
        ucrpc_transport::RecvPlan::Later {} => {}
        ucrpc_transport::RecvPlan::Refuse { 0: f0 } => { let _: &Cow<'static, str> = f0; }
        ucrpc_transport::RecvPlan::IntoList { 0: f0 } => { let _: &ucrpc_transport::RecvList = f0; }
        _ => {}
    }
}
pub fn regionbuf_truncate(this: &mut ucrpc_transport::RegionBuf, len: usize) -> () { ucrpc_transport::RegionBuf::truncate(this, len) }
pub fn regionbuf_freeze(this: ucrpc_transport::RegionBuf) -> bytes::Bytes { ucrpc_transport::RegionBuf::freeze(this) }
has!(ucrpc_transport::RegionBuf: AsRef<[u8]> + Debug + Deref<Target = [u8]> + DerefMut + Send + Sync + Unpin);
has!(ucrpc_transport::RecvBuf: From<ucrpc_transport::RegionBuf>);
pub fn fields_of_tlsstats(this: &ucrpc_transport::TlsStats) {
    let _: &u64 = &this.accepted; let _: &u64 = &this.failed; let _: &u64 = &this.plain; let _: &Option<std::time::SystemTime> = &this.expires; let _: &Option<String> = &this.renewal_error;
}
pub fn framer_allows_half_close<This: ucrpc_transport::framing::Framer>(this: &This) -> bool { <This as ucrpc_transport::framing::Framer>::allows_half_close(this) }
