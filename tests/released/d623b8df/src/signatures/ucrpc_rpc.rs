//! Uses each public item of `ucrpc_rpc` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn channelbuilder_outage_timeout(this: ucrpc_rpc::client::ChannelBuilder, timeout: Duration) -> ucrpc_rpc::client::ChannelBuilder { ucrpc_rpc::client::ChannelBuilder::outage_timeout(this, timeout) }
