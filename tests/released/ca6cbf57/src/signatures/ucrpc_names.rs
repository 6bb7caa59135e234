//! Uses each public item of `ucrpc_names` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_names::{Election as _, FencingToken as _, Leadership as _, Registration as _, cluster as _, register as _};
pub fn election_new(name: &str, ttl: Duration) -> Result<ucrpc_names::Election, ucrpc_rpc::cluster::ResolveError> { ucrpc_names::Election::new(name, ttl) }
pub fn election_guard<S: ucrpc_rpc::Service>(this: &ucrpc_names::Election, service: S) -> impl ucrpc_rpc::Service { ucrpc_names::Election::guard::<S>(this, service) }
pub async fn election_campaign(this: &mut ucrpc_names::Election, entry: &str) -> Result<ucrpc_names::Leadership, ucrpc_rpc::cluster::ResolveError> { ucrpc_names::Election::campaign(this, entry).await }
pub async fn election_close(this: ucrpc_names::Election) -> Result<(), ucrpc_rpc::cluster::ResolveError> { ucrpc_names::Election::close(this).await }
has!(ucrpc_names::Election: Debug + Send + Sync + Unpin);
/// Every field is public, so users build it and take it apart.
pub fn build_fencingtoken(f0: u64) -> ucrpc_names::FencingToken {
    let ucrpc_names::FencingToken { 0: f0 } = ucrpc_names::FencingToken { 0: f0 };
    ucrpc_names::FencingToken { 0: f0 }
}
has!(ucrpc_names::FencingToken: Clone + Copy + Debug + Eq + Hash + Ord + PartialEq + PartialOrd + Send + Sync + Unpin);
pub fn leadership_token(this: &ucrpc_names::Leadership) -> u64 { ucrpc_names::Leadership::token(this) }
pub fn leadership_serve(this: &ucrpc_names::Leadership) -> () { ucrpc_names::Leadership::serve(this) }
pub fn leadership_is_lost(this: &ucrpc_names::Leadership) -> bool { ucrpc_names::Leadership::is_lost(this) }
pub fn leadership_lost(this: &ucrpc_names::Leadership) -> impl Future<Output = ()> + Send { ucrpc_names::Leadership::lost(this) }
pub async fn leadership_resign(this: ucrpc_names::Leadership) -> Result<(), ucrpc_rpc::cluster::ResolveError> { ucrpc_names::Leadership::resign(this).await }
has!(ucrpc_names::Leadership: Debug + Send + Sync + Unpin);
