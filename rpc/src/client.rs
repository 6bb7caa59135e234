//! The client: channels that carry calls to one or more servers.

mod attempt;
mod attempts;
mod builder;
mod call;
mod connection;
mod credentials;
mod health;
mod landings;
mod lane;
mod observers;
mod open_stream;
mod pick;
mod plain;
mod retry;
mod streaming_call;
mod table;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ucrpc_transport::{Connection, ConnectionConfig, ConnectionInfo};

pub use self::attempts::ChannelCall;
pub use self::builder::ChannelBuilder;
pub(crate) use self::call::park_on;
pub use self::call::{Call, CallFuture, RawCall, RawCaller};
use self::connection::{Conn, Strays};
pub use self::health::ServerHealth;
use self::landings::Landings;
use self::lane::{Found, Lane};
pub use self::open_stream::OpenStream;
use self::pick::Lanes;
use self::retry::Budget;
pub use self::retry::{Backoff, BudgetConfig, RetryOn, RetryPolicy};
pub use self::streaming_call::StreamingCall;
use crate::alarm::Alarm;
use crate::counters::counters;
use crate::layer::ClientInterceptor;
use crate::place::{IntoAddress, Place};
use crate::streaming::StreamConfig;
use crate::wire::Limits;
use crate::{Code, Deadline, Status};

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

counters! {
    /// Counters of a channel.
    ChannelStats {
        /// Calls started.
        calls,
        /// Calls that failed.
        failed,
        /// Attempts after a failed one.
        retries,
        /// Second attempts while the first was slow.
        hedges,
        /// Retries and hedges that the budget did not allow.
        budget_refused,
        /// Connections opened.
        connects,
        /// Connections that could not be opened.
        failed_connects,
    } and {
        /// Attempts that wait for their answer.
        in_flight,
        /// Responses to calls that had ended or never existed.
        stray_responses,
        /// Other invalid frames.
        stray_frames,
    }
}

struct ChannelInner {
    place: Place,
    lanes: Lanes,
    connection: ConnectionConfig,
    limits: Limits,
    max_message: usize,
    max_streams: usize,
    /// The limits of methods that are declared with `stream`.
    streaming: StreamConfig,
    timeout: Option<Duration>,
    wait_for_ready: bool,
    backoff: Backoff,
    retry: RetryPolicy,
    hedge_after: Option<Duration>,
    credentials: credentials::Credentials,
    interceptors: Vec<Arc<dyn ClientInterceptor>>,
    budget: Budget,
    counters: Counters,
    strays: Arc<Strays>,
}

impl ChannelInner {
    fn new_conn(&self, lane: &Arc<Lane>, connection: &Connection, landings: Arc<Landings>) -> Arc<Conn> {
        Conn::new(lane, connection, self.limits, self.max_message, self.max_streams, landings, self.strays.clone())
    }

    /// The configuration of a new connection, and the buffers for the attachments that arrive on it.
    fn new_config(&self, tcp_first: bool) -> (ConnectionConfig, Arc<Landings>) {
        let landings = Landings::new(self.limits, self.connection.planner.clone());
        let mut config = self.connection.clone().tcp_first(tcp_first);
        config.planner = Some(landings.clone());
        (config, landings)
    }

    fn count_connect(&self, success: bool) {
        let counter = if success { &self.counters.connects } else { &self.counters.failed_connects };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for ChannelInner {
    fn drop(&mut self) {
        self.lanes.all.iter().for_each(|lane| lane.close());
    }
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

    /// Waits until a connection is open. With `lasting`, it is one that no faster one will replace.
    async fn open(&self, lasting: bool) -> Result<(), Status> {
        let inner = &self.inner;
        let deadline = inner.timeout.map_or(Deadline::NEVER, |t| Deadline::after(std::time::Instant::now(), t));
        let mut alarm = Alarm::default();
        std::future::poll_fn(|cx| {
            let mut down = None;
            for lane in &inner.lanes.all {
                match lane.find(inner, lasting, cx) {
                    Found::Open(_) | Found::Taken => return std::task::Poll::Ready(Ok(())),
                    Found::Opening => {
                        let late = alarm.poll(inner.place.home(), deadline.instant(), cx);
                        return late.map(|()| Err(Status::new(Code::ERPCTIMEDOUT, "no connection in time")));
                    }
                    Found::Down(status) => down = Some(status),
                }
            }
            std::task::Poll::Ready(Err(down.unwrap_or(Code::EHOSTDOWN.into())))
        })
        .await
    }

    /// Makes a raw call that opens a stream.
    pub fn open_raw(&self, call: RawCall, config: StreamConfig) -> OpenStream {
        OpenStream::new(ChannelCall::start(self.clone(), call, Some(config)))
    }

    /// The channel's counters.
    pub fn stats(&self) -> ChannelStats {
        let inner = &self.inner;
        let in_flight = |lane: &Arc<Lane>| lane.open().map_or(0, |conn| conn.calls().waiting() as u64);
        ChannelStats {
            in_flight: inner.lanes.all.iter().map(in_flight).sum(),
            stray_responses: inner.strays.responses.load(Ordering::Relaxed),
            stray_frames: inner.strays.frames.load(Ordering::Relaxed),
            ..inner.counters.snapshot()
        }
    }

    /// The health of the servers. There is one entry for each connection that the channel may open.
    pub fn health(&self) -> Vec<ServerHealth> {
        self.inner.lanes.all.iter().map(|lane| lane.health()).collect()
    }

    /// Describes each open connection: its transport, and why it does not use UCX.
    pub fn connection_infos(&self) -> Vec<ConnectionInfo> {
        let open = self.inner.lanes.all.iter().filter_map(|lane| lane.open());
        open.filter_map(|conn| conn.sender.info().cloned()).collect()
    }

    /// The transports of the open connections, named as in an address.
    pub fn transports(&self) -> Vec<&'static str> {
        self.inner.lanes.all.iter().filter_map(|lane| lane.open()).map(|conn| conn.transport).collect()
    }
}

impl RawCaller for Channel {
    type Future = ChannelCall;

    #[inline]
    fn call(&self, call: RawCall) -> ChannelCall {
        ChannelCall::start(self.clone(), call, None)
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
        let addresses: Vec<_> = self.inner.lanes.all.iter().map(|lane| lane.address.to_string()).collect();
        f.debug_struct("Channel").field("addresses", &addresses).finish_non_exhaustive()
    }
}
