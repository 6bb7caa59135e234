//! Uses each public item of `ucrpc_rpc` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn channelbuilder_stream_window(this: ucrpc_rpc::client::ChannelBuilder, bytes: u64) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::stream_window(this, bytes) }
pub fn serverbuilder_listen_on(this: ucrpc_rpc::server::ServerBuilder, listener: std::net::TcpListener) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::listen_on(this, listener) }
pub fn serverbuilder_reuse_port(this: ucrpc_rpc::server::ServerBuilder, reuse: bool) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::reuse_port(this, reuse) }
pub fn serverbuilder_max_connection_age(this: ucrpc_rpc::server::ServerBuilder, age: Duration) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::max_connection_age(this, age) }
pub fn serverbuilder_max_connection_age_grace(this: ucrpc_rpc::server::ServerBuilder, grace: Duration) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::max_connection_age_grace(this, grace) }
pub fn serverbuilder_stream_window(this: ucrpc_rpc::server::ServerBuilder, bytes: u64) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::stream_window(this, bytes) }
pub fn serverbuilder_blocking_method(this: ucrpc_rpc::server::ServerBuilder, service: &str, method: &str) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::blocking_method(this, service, method) }
pub fn serverbuilder_all_methods_blocking(this: ucrpc_rpc::server::ServerBuilder, blocking: bool) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::all_methods_blocking(this, blocking) }
pub fn serverbuilder_max_workers(this: ucrpc_rpc::server::ServerBuilder, max: usize) -> ucrpc_rpc::server::ServerBuilder { ucrpc_rpc::server::ServerBuilder::max_workers(this, max) }
