//! Uses each public item of `ucrpc` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucrpc::{Address as _, AlignedBuf as _, Backoff as _, BudgetConfig as _, Bytes as _, Call as _, CallContext as _, CallStats as _, Certificate as _, Channel as _, ChannelBuilder as _, ChecksumType as _, ClientInterceptor as _, Code as _, CompressType as _, ConnectionInfo as _, ConnectionType as _, Deadline as _, Dispatcher as _, DispatcherConfig as _, Dispatchers as _, EndedCall as _, LocalDispatcher as _, MemoryRegion as _, Metadata as _, Origin as _, Peer as _, RawCall as _, RecvBuf as _, RecvLoan as _, RegionBuf as _, Response as _, RetryOn as _, RetryPolicy as _, SendLoan as _, ServeError as _, Server as _, ServerBuilder as _, ServerInterceptor as _, Service as _, SharedBuf as _, Status as _, Streaming as _, Tls as _, Transport as _, WaitPolicy as _, cluster as _, include_proto as _, prost_types as _, raw as _, testing as _, transport as _};
