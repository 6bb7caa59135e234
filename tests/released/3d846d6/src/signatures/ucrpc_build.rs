//! Uses each public item of `ucrpc_build` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_build::{Builder as _, compile_protos as _, configure as _, read_protos as _};
pub fn builder_descriptors(this: ucrpc_build::Builder, yes: bool) -> ucrpc_build::Builder { ucrpc_build::Builder::descriptors(this, yes) }
pub fn builder_strings_as_bytes(this: ucrpc_build::Builder, path: impl Into<String>) -> ucrpc_build::Builder { ucrpc_build::Builder::strings_as_bytes(this, path) }
pub fn read_protos(protos: &[impl AsRef<Path>], includes: &[impl AsRef<Path>]) -> std::io::Result<prost_types::FileDescriptorSet> { ucrpc_build::read_protos(protos, includes) }
