//! Uses each public item of `ucrpc_names` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_names::{Registration as _, cluster as _, register as _};
has!(ucrpc_names::Registration: Debug + Send + Sync + Unpin);
pub fn cluster(name: impl AsRef<str>) -> Result<ucrpc_rpc::client::ChannelBuilder, ucrpc_rpc::cluster::ResolveError> { ucrpc_names::cluster(name) }
pub fn register(name: &str, entry: &str, ttl: Duration) -> Result<ucrpc_names::Registration, ucrpc_rpc::cluster::ResolveError> { ucrpc_names::register(name, entry, ttl) }
