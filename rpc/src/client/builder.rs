//! Configuring a channel.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ucrpc_transport::{Address, ConnectionConfig, Error, ErrorKind};

use super::credentials::Credentials;
use super::lane::Lane;
use super::pick::{Lanes, Line};
use super::retry::Budget;
use super::{Backoff, BudgetConfig, Channel, ChannelInner, ConnectionType, Counters, RetryPolicy};
use crate::Status;
use crate::codec::MAX_MESSAGE_SIZE;
use crate::layer::ClientInterceptor;
use crate::place::{IntoAddress, Place};
use crate::protocol::prpc;
use crate::streaming::StreamConfig;
use crate::wire::Limits;

/// Configures a channel: its servers, credentials, retries and hedges.
///
/// [`Self::connect`] and [`Self::connect_lazy`] report mistakes, such as an invalid address.
#[must_use = "no channel before `connect` or `connect_lazy`"]
pub struct ChannelBuilder {
    addresses: Vec<Address>,
    failed: Option<Error>,
    place: Option<Place>,
    connections: ConnectionType,
    transport: ConnectionConfig,
    limits: Limits,
    max_message: usize,
    max_streams: usize,
    streaming: StreamConfig,
    timeout: Option<Duration>,
    wait_for_ready: bool,
    backoff: Backoff,
    retry: RetryPolicy,
    budget: BudgetConfig,
    hedge_after: Option<Duration>,
    credentials: Option<Bytes>,
    interceptors: Vec<Arc<dyn ClientInterceptor>>,
}

impl ChannelBuilder {
    pub(super) fn new() -> Self {
        Self {
            addresses: Vec::new(),
            failed: None,
            place: None,
            connections: ConnectionType::Shared(1),
            transport: ConnectionConfig::default(),
            limits: Limits::DEFAULT,
            max_message: MAX_MESSAGE_SIZE,
            max_streams: 1024,
            streaming: StreamConfig::default(),
            timeout: Some(Duration::from_secs(5)),
            wait_for_ready: false,
            backoff: Backoff { first: Duration::from_millis(20), max: Duration::from_secs(3), jitter: 0.5 },
            retry: RetryPolicy::default(),
            budget: BudgetConfig::default(),
            hedge_after: None,
            credentials: None,
            interceptors: Vec::new(),
        }
    }

    /// Adds the address of another replica. Calls go to all replicas in turn. Retries and hedges prefer a replica that
    /// the call has not tried.
    pub fn address(mut self, address: impl IntoAddress) -> Self {
        match address.into_address() {
            Ok(address) => self.addresses.push(address),
            Err(error) => drop(self.failed.get_or_insert(error)),
        }
        self
    }

    /// Connects on these dispatchers. Default: [`Place::process`].
    pub fn on(mut self, place: impl Into<Place>) -> Self {
        self.place = Some(place.into());
        self
    }

    /// Sets how calls use connections. Default: they all share one.
    pub fn connections(mut self, connections: ConnectionType) -> Self {
        self.connections = connections;
        self
    }

    /// Configures the transport: windows, keepalive, the time to connect. [`Self::limits`] overrides its sizes and its
    /// framer.
    pub fn transport(mut self, config: ConnectionConfig) -> Self {
        self.transport = config;
        self
    }

    /// Limits what servers may send. Default: [`Limits::DEFAULT`].
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Limits the length of a decompressed message, in bytes. Default: 64 MiB.
    ///
    /// If this is more than the default, frames may be as long, so that no other setting is needed. It also limits the
    /// messages of a [`Streaming`](crate::Streaming), in both directions, but never below 16 MiB, which is their default.
    pub fn max_message(mut self, bytes: usize) -> Self {
        self.max_message = bytes;
        self.streaming = StreamConfig::for_messages(bytes);
        self
    }

    /// Limits the open streams of each connection. Default: 1024.
    pub fn max_streams(mut self, max: usize) -> Self {
        self.max_streams = max;
        self
    }

    /// Limits calls that have no deadline, including connecting and retries. `None` means no limit. Default: 5 s.
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into();
        self
    }

    /// What calls do while the server cannot be reached: wait until their deadline (`true`), or fail immediately
    /// (`false`, the default). Calls always wait for the first attempt to connect.
    pub fn wait_for_ready(mut self, wait: bool) -> Self {
        self.wait_for_ready = wait;
        self
    }

    /// How long to wait between attempts to connect while a server cannot be reached. Default: 20 ms doubling up to 3
    /// s, half of it random.
    pub fn reconnect(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// Sets when and how calls are repeated.
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.retry = policy;
        self
    }

    /// Limits the load that retries and hedges add.
    pub fn budget(mut self, budget: BudgetConfig) -> Self {
        self.budget = budget;
        self
    }

    /// Sends a second request over another connection if there is no answer this long after the first request was sent.
    /// The first answer counts, and the other request is cancelled. Only for methods that may run twice. Default: never.
    pub fn hedge_after(mut self, after: Duration) -> Self {
        self.hedge_after = Some(after);
        self
    }

    /// Credentials for the first requests of each connection. [`Channel::set_credentials`] replaces them.
    pub fn credentials(mut self, credentials: impl Into<Bytes>) -> Self {
        self.credentials = Some(credentials.into());
        self
    }

    /// Adds an interceptor.
    pub fn interceptor(mut self, interceptor: impl ClientInterceptor) -> Self {
        self.interceptors.push(Arc::new(interceptor));
        self
    }

    /// Builds the channel. The first call connects it.
    ///
    /// # Errors
    ///
    /// If the configuration has a mistake, or no dispatcher can be started.
    pub fn connect_lazy(self) -> Result<Channel, Error> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let place = self.place.map_or_else(Place::process, Ok)?;
        let (each, is_pooled) = match self.connections {
            ConnectionType::Shared(count) => (count, false),
            ConnectionType::Pooled(count) => (count, true),
        };
        if self.addresses.is_empty() || each == 0 {
            return Err(Error::new(ErrorKind::Invalid, "a channel needs an address and at least one connection"));
        }
        // The addresses alternate, so that the next lane leads to another server.
        let addresses = (0..each).flat_map(|_| &self.addresses).cloned();
        let line = is_pooled.then(Arc::<Line>::default);
        let lanes = addresses.enumerate().map(|(number, address)| Lane::new(address, number, line.clone())).collect();
        let limits = self.limits.with_room_for(self.max_message);
        let inner = ChannelInner {
            place,
            lanes: Lanes::new(lanes, line),
            connection: prpc::connection_config(&self.transport, &limits),
            limits,
            max_message: self.max_message,
            max_streams: self.max_streams,
            streaming: self.streaming,
            timeout: self.timeout,
            wait_for_ready: self.wait_for_ready,
            backoff: self.backoff,
            retry: self.retry,
            hedge_after: self.hedge_after,
            credentials: Credentials::new(self.credentials),
            interceptors: self.interceptors,
            budget: Budget::new(self.budget),
            counters: Counters::default(),
            strays: Arc::default(),
        };
        Ok(Channel { inner: Arc::new(inner) })
    }

    /// Builds the channel and opens its first connection, within the channel's timeout.
    ///
    /// On `auto://`, this is a connection over TCP. If something faster is possible, another connection replaces it a
    /// moment later. [`Channel::connected`] waits for that.
    ///
    /// # Errors
    ///
    /// As [`Self::connect_lazy`], or the reason why no connection could be opened.
    pub async fn connect(self) -> Result<Channel, Status> {
        let channel = self.connect_lazy()?;
        channel.open(false).await?;
        Ok(channel)
    }
}

impl fmt::Debug for ChannelBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelBuilder").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}
