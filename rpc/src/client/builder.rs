//! Configuring a channel.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ucrpc_transport::__private::Mutex;
use ucrpc_transport::__private::{PAUSE_WITHOUT_TCP, for_outages, outage, requires_rdma};
use ucrpc_transport::{Address, ConnectionConfig, Error, ErrorKind, Tls, WaitPolicy};

use super::attempts::Starts;
use super::balance::{DiscoveryTask, EndpointSet, Policy, Source, needs_tls, source};
use super::channel::{Channel, ConnectionType};
use super::inner::{ChannelInner, Settings};
use super::interceptor::ClientInterceptor;
use super::retry::{Backoff, Budget, BudgetConfig, RetryOn, RetryPolicy};
use super::subchannels::Subchannels;
use super::wait_queue::WaitQueue;
use crate::Deadline;
use crate::Status;
use crate::cluster::{Balance, Endpoint, ResolveError, Resolver};
use crate::codec::MAX_MESSAGE_SIZE;
use crate::mux::connection_config;
use crate::place::{IntoAddress, Place};
use crate::testing::PausedClock;
use crate::wire::Limits;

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
    /// An empty or broken list never replaces a good one. Channels to one name share its watch. The crate `ucrpc-names`
    /// adds etcd, Consul and Nacos. `docs/cluster.md` is the manual.
    ///
    /// # Connections
    ///
    /// Calls go only to servers with an open connection. After the first call, the channel connects to all servers. It dials 32
    /// at a time, and while none of them is open, it dials 32 more every 0.1 s.
    ///
    /// - If several calls are waiting when the first connection opens, that server should not get them all. So they wait up to
    ///   0.15 s longer, until half of the servers that are being dialled have connected.
    /// - When a cluster or a partition loses its last open connection, the channel immediately redials the servers that were
    ///   down. Calls wait up to a second for the result.
    /// - A channel with more than 32 servers stops dialling those that are down when it has had no calls for 2 s. The next call
    ///   dials them again.
    ///
    /// # Long lists
    ///
    /// The clusters of a process share half of its file descriptors (`ulimit -n`), in proportion to the length of their lists.
    /// Each may connect to at least 32 servers. If a list is longer than its share, the channel logs a warning and opens
    /// connections on demand:
    ///
    /// - It connects to half of its share in advance, [near](ChannelBuilder::near) servers first, and balances calls among the
    ///   open servers. Every 3 s it connects to a few others, so that every server eventually gets calls.
    /// - A call that needs a certain server waits until there is a connection to it. That applies to a ring, to [`Self::all`] and
    ///   to partitions, which therefore reach every server. `all` connects anew for each call, so give it a longer timeout.
    /// - To stay within its share, the channel closes the connections that have been idle longest. After 2 s without calls, it
    ///   keeps half of its share.
    /// - If calls and streams keep all connections busy for a second, the channel may take 1.5 times its share, or as many
    ///   connections as its streams need. Further calls wait until a connection is idle.
    #[doc(alias("naming_service", "load_balancing", "service_discovery"))]
    pub fn cluster(name: impl AsRef<str>) -> ChannelBuilder {
        ChannelBuilder { needs_tls: needs_tls(name.as_ref()), ..ChannelBuilder::of_cluster(source(name.as_ref())) }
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
}

/// Configures a channel: its servers, credentials, retries and hedges.
///
/// [`Self::connect`] and [`Self::connect_lazy`] report mistakes, such as an invalid address.
///
/// # Examples
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use std::time::Duration;
/// # use ucrpc_rpc::{Channel, client::RetryPolicy};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = start(GreeterServer::new(Hello));
/// # let address = server.address();
/// let channel = Channel::builder(address) // For example, "auto://node7:8000".
///     .timeout(Duration::from_secs(30))
///     .retry(RetryPolicy::default().max_attempts(2))
///     .connect()
///     .await?;
///
/// let reply = GreeterClient::new(channel).greet(HelloRequest { name: "Ada".into() }).await?;
/// assert_eq!(reply.greeting, "Hello, Ada!");
/// # Ok(()) }
/// ```
#[must_use = "no channel before `connect` or `connect_lazy`"]
pub struct ChannelBuilder {
    addresses: Vec<Address>,
    /// The lock makes the builder `Sync`, which a resolver need not be.
    cluster: Mutex<Option<Source>>,
    /// The name of the cluster begins with `https://`.
    needs_tls: bool,
    policy: Policy,
    failed: Option<Error>,
    place: Option<Place>,
    wait_policy: Option<WaitPolicy>,
    connections: Option<ConnectionType>,
    budget: BudgetConfig,
    /// The program has called [`Self::reconnect`].
    has_backoff: bool,
    settings: Settings,
}

impl ChannelBuilder {
    fn new() -> Self {
        Self {
            addresses: Vec::new(),
            cluster: Mutex::new(None),
            needs_tls: false,
            policy: Policy::new(Balance::Turns),
            failed: None,
            place: None,
            wait_policy: None,
            connections: None,
            budget: BudgetConfig::default(),
            has_backoff: false,
            settings: Settings {
                max_message: MAX_MESSAGE_SIZE,
                max_streams: crate::mux::MAX_STREAMS,
                timeout: Some(Duration::from_secs(5)),
                backoff: Backoff { first: Duration::from_millis(20), max: Duration::from_secs(3), jitter: 0.5 },
                ..Settings::default()
            },
        }
    }

    fn of_cluster(source: Result<Source, ResolveError>) -> Self {
        let failed = source.as_ref().err().map(invalid);
        Self { cluster: Mutex::new(source.ok()), failed, ..Self::new() }.balance(Balance::P2c)
    }

    /// Adds the address of another replica. Calls go to all replicas in turn, unless [`Self::balance`] says otherwise.
    /// Retries and hedges prefer a replica that the call has not tried.
    pub fn address(mut self, address: impl IntoAddress) -> Self {
        match address.into_address() {
            Ok(address) => self.addresses.push(address),
            Err(error) => drop(self.failed.get_or_insert(error)),
        }
        self
    }

    /// Sets how the server for a call is chosen. Default: [`Balance::P2c`] for a [cluster](Channel::cluster), and
    /// [`Balance::Turns`] for fixed addresses.
    #[doc(alias = "load_balancer_name")]
    pub fn balance(mut self, balance: Balance) -> Self {
        self.policy.balance = balance;
        self
    }

    /// Sets the points of each server on a [ring](Balance::Ring), from 1 to 1000. More points make the servers' parts more
    /// even. All clients need the same number. Default: 100, as in brpc.
    #[doc(alias("replicas", "chash_num_replicas"))]
    pub fn ring_points(mut self, points: u32) -> Self {
        self.policy.ring_points = points;
        self
    }

    /// Says which servers are near, for example those of one zone. [`Balance::P2c`] prefers them until they are loaded.
    /// Default: those on this host.
    ///
    /// Servers at `unix://` and `mem://` addresses count as being on this host. A server at a `tcp://` address does not, because
    /// a proxy may listen there.
    pub fn near(mut self, is_near: impl Fn(&Endpoint) -> bool + Send + Sync + 'static) -> Self {
        self.policy.near = Some(Box::new(is_near));
        self
    }

    /// Lets an empty list replace a good one, as in brpc. Default: the channel keeps its servers.
    pub fn allow_empty(mut self, allow: bool) -> Self {
        self.policy.allow_empty = allow;
        self
    }

    /// Uses only so many servers of the list, or of each partition, to save connections. The channel chooses them at
    /// random, and keeps most of them when the list changes. Default: all.
    ///
    /// When a server of the subset is down, is paused, or takes more than a second to connect, the channel uses another server of
    /// the list until the first is back. [`Channel::all`] reaches only the servers of the subset. A ring cannot use a subset.
    pub fn subset(mut self, servers: usize) -> Self {
        self.policy.subset = Some(servers);
        self
    }

    /// Chooses the [subset](Self::subset) as client `index` of so many, counted from 0. Servers then differ by one client at
    /// most.
    pub fn client(mut self, index: u32, of: u32) -> Self {
        self.policy.client = Some((index, of));
        self
    }

    /// Connects on these dispatchers. Default: dispatchers that all channels of this process share, one for each core and at most
    /// 4. They are not those of [`Place::process`], so calls and their timeouts go on while a handler blocks.
    pub fn on(mut self, place: impl Into<Place>) -> Self {
        self.place = Some(place.into());
        self
    }

    /// Sets how the channel's dispatchers wait for work when the channel is built. That also affects other channels that use them,
    /// as all do by default. Default: they keep their policy. For the default ones, the variable `UCRPC_WAIT` chooses it.
    pub fn wait_policy(mut self, policy: WaitPolicy) -> Self {
        self.wait_policy = Some(policy);
        self
    }

    pub(crate) fn follow_leader(mut self) -> Self {
        self.settings.follows_leader = true;
        // All calls wait for this one server, which may return at the same address.
        self.settings.backoff.max = Duration::from_millis(500);
        self.allow_empty(true).wait_for_ready(true)
    }

    pub(crate) fn expect_streams(mut self) -> Self {
        self.settings.expects_streams = true;
        self
    }

    pub(crate) fn tunnel(mut self, config: crate::tunnel::config::TunnelConfig) -> Self {
        self.settings.tunnel = Some(Arc::new(config));
        self
    }

    pub(crate) fn has_place(&self) -> bool {
        self.place.is_some()
    }

    /// Lets the timers of calls follow the paused clock of a test.
    pub(crate) fn follow(mut self, clock: Weak<PausedClock>) -> Self {
        self.settings.paused = Some(clock);
        self
    }

    /// Sets how calls use connections. Default: they all share one, to which a
    /// [concurrent](crate::server::ServerBuilder::concurrent) server may add side connections for large messages. A channel that calls
    /// this or [`Self::on`] opens none of those.
    pub fn connections(mut self, connections: ConnectionType) -> Self {
        self.connections = Some(connections);
        self
    }

    /// Configures the transport: windows, keepalive, the time to connect. [`Self::limits`] overrides its sizes and its
    /// framer.
    ///
    /// The channel waits for a server that is paused or busy, unless this sets a keepalive: see
    /// [`ConnectionConfig::pause_timeout`].
    pub fn transport(mut self, config: ConnectionConfig) -> Self {
        let tls = config.tls.clone().or(self.settings.connection.tls);
        let require_rdma = config.require_rdma.or(self.settings.connection.require_rdma);
        self.settings.connection = config.tls(tls).require_rdma(require_rdma);
        self
    }

    /// Keeps all calls off TCP. They wait for RDMA or shared memory, and fail with `ERDMA` and the reason if the server's connection
    /// gets neither. A cluster uses only the servers that satisfy this. Default: no, unless the address is `auto://` and the
    /// variable `UCRPC_REQUIRE` is `rdma`.
    pub fn require_rdma(mut self, is_required: bool) -> Self {
        self.settings.connection.require_rdma = Some(is_required);
        self
    }

    /// Connects with TLS, and never without. Each server's certificate must have the host name in its address, or the name
    /// that [`Tls::expect`] sets.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.settings.connection.tls = Some(tls);
        self
    }

    /// Limits what servers may send. Default: [`Limits::DEFAULT`].
    pub fn limits(mut self, limits: Limits) -> Self {
        self.settings.limits = limits;
        self
    }

    /// Limits the length of a decompressed message, in bytes. Default: 64 MiB.
    ///
    /// If this is more than the default, frames may be as long, so that no other setting is needed. It also limits the
    /// messages of a [`Streaming`](crate::Streaming), in both directions, but never below 16 MiB, which is their default.
    pub fn max_message(mut self, bytes: usize) -> Self {
        self.settings.max_message = bytes;
        self.settings.streaming.allow_messages(bytes);
        self
    }

    /// Sets the window of each [`Streaming`](crate::Streaming), in bytes. Default: 2 MiB. A larger one applies only as far as the
    /// server has it too: see [`ServerBuilder::stream_window`](crate::server::ServerBuilder::stream_window).
    pub fn stream_window(mut self, bytes: u64) -> Self {
        self.settings.streaming.offer_window(bytes);
        self
    }

    /// Limits the open streams of each connection. Default: 10,000.
    pub fn max_streams(mut self, max: usize) -> Self {
        self.settings.max_streams = max;
        self
    }

    /// Limits calls that have no deadline, including connecting and retries. `None` means no limit. Default: 5 s.
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        (self.settings.timeout, self.settings.has_timeout) = (timeout.into(), true);
        self
    }

    /// Sets the [`idle_timeout`](super::Call::idle_timeout) of streams that have none of their own. Default: `None`, which is no limit.
    pub fn idle_timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.settings.idle_timeout = timeout.into();
        self
    }

    /// What calls do while the server cannot be reached: wait until their deadline (`true`), or fail immediately
    /// (`false`, the default). Calls always wait for the first attempt to connect, and for the leader of an election.
    pub fn wait_for_ready(mut self, wait: bool) -> Self {
        self.settings.wait_for_ready = wait || self.settings.follows_leader;
        self
    }

    /// Lets calls and streams wait for so long while the server's host cannot be reached, at most 10 minutes. They then fail with
    /// `ETIMEDOUT`. By default, calls fail at the keepalive deadline, which is 2.3 s, or about 3 s on `tcp://`. A connection to a single
    /// address that carries only streams waits for 30 s. With zero, nothing waits.
    ///
    /// Calls still end at their own [timeout](Self::timeout), so raise that too. TCP doubles the time between its retransmissions, so
    /// allow twice the longest outage. An RDMA card gives up after about 7 s.
    ///
    /// New calls queue behind those that wait, so they keep their order, and no handler runs twice. In return, it takes this long to
    /// reach a host that has replaced a lost one. A cluster sends new calls to its other servers. If it moves a
    /// [repeatable](super::Call::repeatable) call that was sent, everything else on that connection fails.
    ///
    /// The server needs no setting. One that has set a keepalive does not wait, and nor does `ucx+cm://`.
    ///
    /// # When only RDMA fails
    ///
    /// A connection over RDMA waits only while the card retries. If TCP still works, new calls take it as soon as no earlier request
    /// can run after them.
    ///
    /// An end of a connection is in mid-transfer while one of its sends or reads is unfinished, or while the peer has not confirmed
    /// more than 64 KiB. An end that is not in that state gives up at its keepalive deadline, which the other end sees as
    /// `ECONNRESET`. Otherwise the deadline fails nothing, and a channel on `auto://` does this:
    ///
    /// | what waits on the connection | at the deadline |
    /// |---|---|
    /// | only [repeatable](super::Call::repeatable) calls that the retry policy and its budget would repeat, without `receive_into` or this setting | The server confirms that it has dropped them, and they are sent again over TCP, in any order. That counts as an attempt. |
    /// | only typed streams | They wait for the card, and new calls take TCP. |
    /// | anything else | It waits for the card. New calls queue behind it, but those of a cluster or of tonic's tunnel take TCP. |
    ///
    /// If the connection breaks before the server has confirmed, the retry policy applies as after any broken connection. A connection
    /// always waits for the card while messages of a byte stream may be under way, so that no call passes them.
    ///
    /// Heavy load can look like a broken path. So the channel also waits for the card if the client and the server both still receive
    /// from other peers over RDMA, and may do so during an RDMA read of 8 MiB or more.
    pub fn outage_timeout(mut self, timeout: Duration) -> Self {
        self.settings.outage_timeout = Some(timeout.min(outage::MAX_PATIENCE));
        self
    }

    /// How long to wait between attempts to connect while a server cannot be reached. Default: 20 ms doubling up to 3
    /// s, or up to 750 ms if the channel [requires RDMA](Self::require_rdma), half of it random.
    pub fn reconnect(mut self, backoff: Backoff) -> Self {
        (self.settings.backoff, self.has_backoff) = (backoff, true);
        self
    }

    /// Sets when and how calls are repeated.
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.settings.retry = policy;
        self
    }

    /// Limits the load that retries and hedges add.
    ///
    /// If a server dies or stops, each call that was in flight there gets one retry even when the budget is used up, provided that
    /// the retry policy allows it.
    pub fn budget(mut self, budget: BudgetConfig) -> Self {
        self.budget = budget;
        self
    }

    /// Hedges calls that [may run twice](super::Call::repeatable): sends a second request to another server if there is no
    /// answer this long after the first was sent. The first answer counts, and the other request is cancelled. A channel to
    /// one address needs a second connection for that. Default: never.
    ///
    /// If one of the two servers is unreachable or returns `unavailable`, the call waits for the other one. If no other connection
    /// is open when the hedge is due, the call looks again each time that its age has doubled.
    ///
    /// A call is hedged at most once. That may happen during its last attempt, so it can send one request more than
    /// [`RetryPolicy::max_attempts`].
    #[doc(alias = "backup_request_ms")]
    pub fn hedge(mut self, after: Duration) -> Self {
        self.settings.hedge = Some(after);
        self
    }

    /// Credentials for the first requests of each connection. [`Channel::set_credentials`] replaces them.
    ///
    /// Beyond loopback, calls with credentials fail unless the channel has TLS or [trusts the network](Self::trust_network).
    pub fn credentials(self, credentials: impl Into<Bytes>) -> Self {
        self.settings.credentials.set(credentials.into());
        self
    }

    /// Lets credentials travel without TLS to any address. Default: only to loopback, and to the networks of `UCRPC_TRUST`.
    pub fn trust_network(mut self, trust: bool) -> Self {
        self.settings.trusts_network = trust;
        self
    }

    /// Adds an interceptor.
    pub fn interceptor(mut self, interceptor: impl ClientInterceptor) -> Self {
        self.settings.interceptors.push(interceptor);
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
        let source = self.source()?;
        let has_sides = self.connections.is_none();
        let has_own_place = self.place.is_some();
        let place = self.place.map_or_else(Place::channels, Ok)?;
        if let Some(policy) = self.wait_policy {
            place.set_wait_policy(policy);
        }
        let (each, is_pooled) = match self.connections.unwrap_or(ConnectionType::Shared(1)) {
            ConnectionType::Shared(count) => (count, false),
            ConnectionType::Pooled(count) => (count, true),
        };
        if each == 0 {
            return Err(Error::new(ErrorKind::Invalid, "a channel needs at least one connection"));
        }
        let queue = Arc::new(WaitQueue::new(is_pooled));
        let (subchannels, endpoints) = match self.addresses.as_slice() {
            [only] => (Subchannels::new(&Endpoint::new(only.clone()), each, &queue, None), None),
            _ => (Subchannels::none(is_pooled), Some(EndpointSet::new(self.policy.balance))),
        };
        let (mut settings, now) = (self.settings, Instant::now());
        if !self.has_backoff && requires_rdma(&settings.connection) {
            settings.backoff.max = settings.backoff.max.min(PAUSE_WITHOUT_TCP);
        }
        settings.limits = settings.limits.with_room_for(settings.max_message);
        settings.connection = connection_config(&settings.connection, &settings.limits).for_calls();
        settings.connection = for_outages(settings.connection, settings.outage_timeout.unwrap_or_default());
        settings.side_config = has_sides.then(|| Arc::new(settings.connection.clone()));
        settings.has_own_place = has_own_place;
        let orders_retries =
            subchannels.all.len() == 1 && !is_pooled && matches!(settings.retry.on, RetryOn::NotStarted);
        let inner = Arc::new(ChannelInner {
            starts: orders_retries.then(Starts::new),
            timeout_ms: settings.timeout.and_then(|timeout| Deadline::after(now, timeout).to_wire(now).ok()?),
            is_plain: settings.is_plain(),
            settings,
            place,
            subchannels,
            endpoints,
            queue,
            budget: Budget::new(self.budget),
            counters: Arc::default(),
            calls: Default::default(),
        });
        if let Some(endpoints) = &inner.endpoints {
            DiscoveryTask::start(&inner, endpoints, source, self.policy, each);
        }
        Ok(Channel { inner })
    }

    fn source(&self) -> Result<Source, Error> {
        self.policy.check()?;
        if self.needs_tls && self.settings.connection.tls.is_none() {
            return Err(invalid("a cluster at https:// needs TLS: call `tls`, or write dns://"));
        }
        let admit = |list| self.policy.admit(list).map(Source::Fixed).map_err(invalid);
        let added: Vec<_> = self.addresses.iter().cloned().map(Endpoint::new).collect();
        match self.cluster.lock().take() {
            Some(_) if !added.is_empty() => Err(invalid("a cluster's name gives all its servers: leave out `address`")),
            Some(Source::Fixed(list)) => admit(list),
            Some(changing) => Ok(changing),
            None if self.policy.subset.is_some() => admit(added),
            None => Ok(Source::Fixed(added)),
        }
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
        channel.inner.open(Deadline::NEVER, false).await?;
        Ok(channel)
    }
}

fn invalid(mistake: impl fmt::Display) -> Error {
    Error::new(ErrorKind::Invalid, mistake.to_string())
}

debug!(ChannelBuilder, |this| addresses: this.addresses);
