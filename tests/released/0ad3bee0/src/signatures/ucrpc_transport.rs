//! Uses each public item of `ucrpc_transport` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn fields_of_memorystats(this: &ucrpc_transport::MemoryStats) {
    let _: &u64 = &this.registrations; let _: &u64 = &this.single_registrations; let _: &u64 = &this.fallback_copies; let _: &u64 = &this.list_copies; let _: &u64 = &this.pinned_bytes; let _: &u64 = &this.kept_bytes; let _: &u64 = &this.cached_bytes; let _: &u64 = &this.pinned_free_bytes; let _: &u64 = &this.ucx_worker_bytes;
}
