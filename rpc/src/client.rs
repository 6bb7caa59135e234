//! The client: channels that carry calls to one or more servers.

mod attempts;
pub(crate) mod balance;
mod builder;
mod call;
mod connection;
mod credentials;
mod inner;
mod observers;
mod open_stream;
mod plain;
mod receive_buffers;
mod retry;
mod small_call;
mod streaming_call;
mod table;
mod unsent;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ucrpc_transport::ConnectionInfo;

use self::attempts::Opens;
pub use self::balance::{CombinedCall, Group, Parallel, Part, ServerHealth, ServerState};
use self::balance::{Source, source};
pub use self::builder::ChannelBuilder;
pub use self::call::{Call, CallFuture, RawCall, RawCaller};
use self::inner::ChannelInner;
pub use self::inner::ChannelStats;
pub use self::open_stream::OpenStream;
pub use self::retry::{Backoff, BudgetConfig, RetryOn, RetryPolicy};
pub use self::small_call::ChannelCall;
pub use self::streaming_call::StreamingCall;
use crate::cluster::Resolver;
use crate::place::IntoAddress;
use crate::streaming::StreamConfig;
use crate::{Deadline, Status};
pub(crate) use ucrpc_transport::park_on;

/// How a channel uses connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionType {
    /// All calls share this many connections to each address. Default: one.
    Shared(usize),
    /// Each call has a connection to itself, with at most this many to each address. Calls wait for one in the order
    /// in which they came. A waiting call that nobody polls holds up those behind it.
    Pooled(usize),
}

/// Carries calls to a server, or to several replicas of it. Clones share the connections, and any thread may use them.
///
/// Calls may be awaited on any executor. On the channel's own dispatcher (in
/// [`ucrpc_transport::LocalDispatcher::block_on`], local tasks and handlers) a call involves no other thread. The
/// connections close after the last clone and the last call are dropped.
#[derive(Clone)]
pub struct Channel {
    inner: Arc<ChannelInner>,
}

impl Channel {
    /// Configures a channel to `address`, given as text or as an [`Address`](ucrpc_transport::Address).
    pub fn builder(address: impl IntoAddress) -> ChannelBuilder {
        ChannelBuilder::new().address(address)
    }

    /// Configures a channel to the servers of a name. Each call goes to the [better of two](crate::cluster::Balance::P2c).
    ///
    /// | name | servers |
    /// |---|---|
    /// | `list://a:8000,b:8000 w=2` | these [entries](crate::cluster::Endpoint) |
    /// | `dns://host:8000`, `dlist://a:8000,b:8000` | each address of the hosts, looked up every 5 s and when servers fail |
    /// | `file:///etc/servers` | one entry on each line, read again when the file changes |
    ///
    /// An empty or broken list never replaces a good one. The crate `ucrpc-names` adds etcd, Consul and Nacos.
    #[doc(alias("naming_service", "load_balancing", "service_discovery"))]
    pub fn cluster(name: impl AsRef<str>) -> ChannelBuilder {
        ChannelBuilder::of_cluster(source(name.as_ref()))
    }

    /// As [`Self::cluster`], with the servers that `resolver` finds.
    pub fn with_resolver(resolver: impl Resolver) -> ChannelBuilder {
        ChannelBuilder::of_cluster(Ok(Source::Changing(Box::new(resolver))))
    }

    /// Connects to `address`, with the default settings.
    ///
    /// # Errors
    ///
    /// As [`ChannelBuilder::connect`].
    pub async fn connect(address: impl IntoAddress) -> Result<Self, Status> {
        Self::builder(address).connect().await
    }

    /// Waits until a connection is open that uses the fastest transport of both sides, within the channel's timeout.
    ///
    /// # Errors
    ///
    /// The reason why none could be opened.
    pub async fn connected(&self) -> Result<(), Status> {
        self.open(true).await
    }

    /// Waits until a connection is open. With `for_stream`, it is one that no faster one will replace.
    async fn open(&self, for_stream: bool) -> Result<(), Status> {
        self.inner.wait(Deadline::NEVER, |waiter, cx| self.inner.poll_open(waiter, for_stream, cx)).await
    }

    /// Replaces the credentials of this channel and its clones, for example before a token expires.
    ///
    /// A server checks credentials once for each connection. So later calls use new connections, while running calls and
    /// open streams end on the old ones. Nothing happens if the credentials are the same as before.
    pub fn set_credentials(&self, credentials: impl Into<Bytes>) {
        let new = credentials.into();
        let old = self.inner.credentials.lock().replace(new.clone());
        if old != Some(new) {
            self.inner.conns().iter().for_each(|conn| conn.retire());
        }
    }

    /// Makes a raw call that opens a stream.
    pub fn open_raw(&self, call: RawCall, config: StreamConfig) -> OpenStream {
        OpenStream::new(ChannelCall::open(self.clone(), call, Opens { config, is_upload: false }))
    }

    /// The channel's counters.
    pub fn stats(&self) -> ChannelStats {
        let inner = &self.inner;
        ChannelStats {
            in_flight: inner.conns().iter().map(|conn| conn.calls().waiting() as u64).sum(),
            stray_responses: inner.strays.responses.load(Ordering::Relaxed),
            stray_frames: inner.strays.frames.load(Ordering::Relaxed),
            ..inner.counters.snapshot()
        }
    }

    /// Describes each open connection: its transport, and why it does not use UCX.
    pub fn connection_infos(&self) -> Vec<ConnectionInfo> {
        self.inner.conns().iter().filter_map(|conn| conn.sender.info().cloned()).collect()
    }

    /// The transports of the open connections, named as in an address.
    pub fn transports(&self) -> Vec<&'static str> {
        self.inner.conns().iter().map(|conn| conn.transport).collect()
    }
}

impl RawCaller for Channel {
    type Future = ChannelCall;

    #[inline]
    fn call(&self, call: RawCall) -> ChannelCall {
        self.clone().into_call(call)
    }

    #[inline(always)]
    fn into_call(self, call: RawCall) -> ChannelCall {
        ChannelCall::start(self, call)
    }

    #[inline(always)]
    fn poll_plain(
        call: &mut ChannelCall,
        cx: &std::task::Context<'_>,
    ) -> std::task::Poll<Option<(bytes::Bytes, crate::call::CallStats)>> {
        call.poll_plain(cx)
    }

    /// Runs a future to its end, and parks this thread between polls.
    ///
    /// # Panics
    ///
    /// On a thread that runs one of the channel's dispatchers, because it would wait for itself.
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        assert!(
            !self.inner.place.is_current(),
            "a blocking call on the dispatcher's own thread would wait for itself: use .await"
        );
        park_on(future)
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<_> = self.health().iter().map(|server| server.address.to_string()).collect();
        f.debug_struct("Channel").field("addresses", &addresses).finish_non_exhaustive()
    }
}
