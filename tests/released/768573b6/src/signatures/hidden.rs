//! Uses each public item that the documentation hides, of all crates.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn recvlist_lend_revocably(buffers: Vec<ucrpc_transport::RecvBuf>) -> (ucrpc_transport::RecvList, ucrpc_transport::ReturnedList) { ucrpc_transport::RecvList::lend_revocably(buffers) }
pub fn returnedlist_take_back(this: &ucrpc_transport::ReturnedList) -> () { ucrpc_transport::ReturnedList::take_back(this) }
use ucrpc_rpc::generated::{Bytes as _, Call as _, Implementation as _, IntoAddress as _, MessageBuf as _, MethodDescriptor as _, MethodId as _, MethodName as _, RawCaller as _, Reply as _, ReplyFuture as _, ServedStream as _, ServiceDescriptor as _, boxed as _, decode_request_message as _, no_such_method as _, not_implemented as _, prost as _, prost_types as _};
use ucrpc_rpc::streaming::{LateMetadata as _};
pub fn implementation_new<T>(shared: Arc<T>) -> ucrpc_rpc::generated::Implementation<T> { ucrpc_rpc::generated::Implementation::<T>::new(shared) }
const _: () = { fn has<T, This: Send>() where T: Sync + Send {} fn check<T>() where T: Sync + Send { has::<T, ucrpc_rpc::generated::Implementation<T>>() } };
const _: () = { fn has<T, This: Sync>() where T: Sync + Send {} fn check<T>() where T: Sync + Send { has::<T, ucrpc_rpc::generated::Implementation<T>>() } };
const _: () = { fn has<T, This: Unpin>() {} fn check<T>() { has::<T, ucrpc_rpc::generated::Implementation<T>>() } };
const _: () = { fn has<T, This: Clone>() {} fn check<T>() { has::<T, ucrpc_rpc::generated::Implementation<T>>() } };
const _: () = { fn has<T: Debug, This: Debug>() {} fn check<T: Debug>() { has::<T, ucrpc_rpc::generated::Implementation<T>>() } };
