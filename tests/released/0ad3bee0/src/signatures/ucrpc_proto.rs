//! Uses each public item of `ucrpc_proto` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc_proto::{ClusterKey as _, Error as _, ErrorKind as _, FallbackReason as _, Keepalive as _, Lanes as _, Result as _};
has!(ucrpc_transport::Error: Clone + Debug + Display + Eq + From<std::convert::Infallible> + From<ucrpc_transport::proto::control::ControlError> + From<ucrpc_transport::proto::credit::ProtocolViolation> + From<ucrpc_transport::proto::curve::CurveError> + From<ucrpc_transport::proto::header::HeaderError> + From<ucrpc_transport::proto::hello::HelloError> + From<ucrpc_transport::proto::order::OrderError> + PartialEq + Send + Sync + Unpin + std::error::Error);
