//! Uses each public item of `ucx_sys` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn ucx_ucp_dt_create_generic(this: &ucx_sys::Ucx) -> Option<unsafe extern "C" fn(*const ucx_sys::ucp_generic_dt_ops_t, *mut std::ffi::c_void, *mut ucx_sys::ucp_datatype_t) -> ucx_sys::ucs_status_t> { ucx_sys::Ucx::ucp_dt_create_generic(this) }
pub fn ucx_ucm_vm_munmap(this: &ucx_sys::Ucx) -> Option<unsafe extern "C" fn(*mut std::ffi::c_void, usize)> { ucx_sys::Ucx::ucm_vm_munmap(this) }
