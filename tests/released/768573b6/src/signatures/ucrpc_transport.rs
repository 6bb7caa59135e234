//! Uses each public item of `ucrpc_transport` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_transport::{Accepting as _, Address as _, AlignedBuf as _, Announcement as _, Body as _, ByteReader as _, ByteWriter as _, Certificate as _, ClusterKey as _, Connecting as _, Connection as _, ConnectionConfig as _, ConnectionInfo as _, ConnectionStats as _, Dispatcher as _, DispatcherConfig as _, DispatcherStats as _, Dispatchers as _, Error as _, ErrorKind as _, FallbackReason as _, Fetch as _, ForeignBuf as _, Frame as _, HostPort as _, Keepalive as _, Lanes as _, ListenConfig as _, Listener as _, LocalDispatcher as _, MemoryRegion as _, MemoryStats as _, Observer as _, PeerProcess as _, PendingBody as _, Placement as _, Planner as _, Pool as _, PoolBuf as _, PoolConfig as _, PoolStats as _, Purpose as _, QuotaExceeded as _, Receiver as _, Recv as _, RecvBuf as _, RecvPlan as _, RegionBuf as _, Result as _, SendError as _, SendLoan as _, Sender as _, Sent as _, SharedBuf as _, SizeClass as _, Sleep as _, Socket as _, Stall as _, Tls as _, TlsInfo as _, TlsStats as _, Transport as _, UcxLibrary as _, UcxReport as _, UcxResource as _, UcxSetting as _, WIRE_VERSION as _, WaitPolicy as _, config as _, framing as _, spawn_local as _, ucx_default as _, ucx_report as _, ucx_report_so_far as _};
pub fn variants_of_body(this: &ucrpc_transport::Body) {
    match this {
        ucrpc_transport::Body::Empty {} => {}
        ucrpc_transport::Body::Bytes { 0: f0 } => { let _: &bytes::Bytes = f0; }
        ucrpc_transport::Body::Segments { 0: f0 } => { let _: &Vec<bytes::Bytes> = f0; }
        ucrpc_transport::Body::Buf { 0: f0 } => { let _: &ucrpc_transport::RecvBuf = f0; }
        ucrpc_transport::Body::Pending { 0: f0 } => { let _: &ucrpc_transport::PendingBody = f0; }
        ucrpc_transport::Body::InList { 0: f0 } => { let _: &u64 = f0; }
        ucrpc_transport::Body::Lent { 0: f0 } => { let _: &_ = f0; }
        _ => {}
    }
}
has!(ucrpc_transport::Body: Debug + Default + From<&'static ucrpc_transport::SendLoan> + From<Vec<bytes::Bytes>> + From<Vec<u8>> + From<bytes::Bytes> + From<ucrpc_transport::RecvBuf> + Send + Sync + Unpin);
has!(ucrpc_transport::ForeignBuf: AsRef<[u8]> + Debug + Deref<Target = [u8]> + DerefMut + Send + Sync + Unpin);
pub fn localdispatcher_stay_in_parent(this: ucrpc_transport::LocalDispatcher) -> ucrpc_transport::LocalDispatcher { ucrpc_transport::LocalDispatcher::stay_in_parent(this) }
pub fn localdispatcher_descriptor(this: &ucrpc_transport::LocalDispatcher) -> ucrpc_transport::Result<OwnedFd> { ucrpc_transport::LocalDispatcher::descriptor(this) }
pub fn localdispatcher_turn(this: &ucrpc_transport::LocalDispatcher) -> bool { ucrpc_transport::LocalDispatcher::turn(this) }
pub fn localdispatcher_timeout(this: &ucrpc_transport::LocalDispatcher) -> Duration { ucrpc_transport::LocalDispatcher::timeout(this) }
pub fn localdispatcher_enter<R>(this: &ucrpc_transport::LocalDispatcher, act: impl FnOnce() -> R) -> R { ucrpc_transport::LocalDispatcher::enter::<R>(this, act) }
pub fn variants_of_recvbuf(this: &ucrpc_transport::RecvBuf) {
    match this {
        ucrpc_transport::RecvBuf::Pool { 0: f0 } => { let _: &ucrpc_transport::PoolBuf = f0; }
        ucrpc_transport::RecvBuf::Aligned { 0: f0 } => { let _: &ucrpc_transport::AlignedBuf = f0; }
        ucrpc_transport::RecvBuf::Bytes { 0: f0 } => { let _: &bytes::BytesMut = f0; }
        ucrpc_transport::RecvBuf::Region { 0: f0 } => { let _: &ucrpc_transport::RegionBuf = f0; }
        ucrpc_transport::RecvBuf::Foreign { 0: f0 } => { let _: &ucrpc_transport::ForeignBuf = f0; }
        _ => {}
    }
}
pub fn recvbuf_from_owner(owner: impl AsMut<[u8]> + Send + 'static) -> ucrpc_transport::RecvBuf { ucrpc_transport::RecvBuf::from_owner(owner) }
pub fn sendloan_new(pieces: Vec<bytes::Bytes>) -> ucrpc_transport::SendLoan { ucrpc_transport::SendLoan::new(pieces) }
pub fn sendloan_take_back(this: ucrpc_transport::SendLoan) -> impl Future<Output = ()> + Send + Unpin { ucrpc_transport::SendLoan::take_back(this) }
has!(ucrpc_transport::SendLoan: Debug + Send + Sync + Unpin);
has!(ucrpc_transport::Body: From<&'static ucrpc_transport::SendLoan>);
