//! Uses each public item of `ucrpc_rpc` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn fields_of_serverstats(this: &ucrpc_rpc::server::ServerStats) {
    let _: &u64 = &this.connections; let _: &u64 = &this.limited; let _: &u64 = &this.too_late; let _: &u64 = &this.cancelled; let _: &u64 = &this.expired; let _: &u64 = &this.panicked; let _: &u64 = &this.slow; let _: &u64 = &this.bad_frames; let _: &u64 = &this.pooled; let _: &u64 = &this.started; let _: &u64 = &this.running; let _: &u64 = &this.running_bytes; let _: &u64 = &this.tasks; let _: &u64 = &this.workers; let _: &u64 = &this.busy_workers; let _: &u64 = &this.queued; let _: &u64 = &this.side_connections; let _: &u64 = &this.refused_side_connections; let _: &u64 = &this.unread_bytes;
}
