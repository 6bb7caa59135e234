//! Uses each public item of `ucrpc_transport` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn fields_of_listenconfig(this: &ucrpc_transport::ListenConfig) {
    let _: &ucrpc_transport::ConnectionConfig = &this.connection; let _: &u32 = &this.backlog; let _: &usize = &this.accept_queue; let _: &usize = &this.max_handshakes; let _: &bool = &this.ucx; let _: &bool = &this.reuse_port;
}
pub fn listenconfig_reuse_port(this: ucrpc_transport::ListenConfig, reuse_port: bool) -> ucrpc_transport::ListenConfig { ucrpc_transport::ListenConfig::reuse_port(this, reuse_port) }
pub fn sharedbuf_wipe_on_fork(this: &mut ucrpc_transport::SharedBuf) -> () { ucrpc_transport::SharedBuf::wipe_on_fork(this) }
