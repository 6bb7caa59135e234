//! What the clones and the calls of a channel share.

use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::outage::{ClientRules, Role};
use ucrpc_transport::__private::{has_own_keepalive, peer, requires_rdma};
use ucrpc_transport::{__private::check_secrecy, Sender};
use ucrpc_transport::{Address, Connection, ConnectionConfig};

use super::attempts::Starts;
use super::balance::EndpointSet;
use super::connection::Conn;
use super::credentials::{Credentials, Newest};
use super::detour::Detours;
use super::interceptor::Interceptors;
use super::receive_buffers::ReceiveBuffers;
use super::renewal::AllConns;
use super::retry::{Backoff, Budget, RetryPolicy};
use super::stats::Counters;
use super::subchannel::{Picked, Redial, Subchannel};
use super::subchannels::Subchannels;
use super::wait_queue::WaitQueue;
use crate::Status;
use crate::call::{CallOptions, Deadline, Inherited};
use crate::mux::{Streams, transport_name};
use crate::place::Place;
use crate::shard::ShardedCounter;
use crate::side::Blocks;
use crate::streaming::StreamConfig;
use crate::testing::{PausedClock, PausedTimer};
use crate::tunnel::config::TunnelConfig;
use crate::wire::Limits;

/// A process may have thousands of channels, so their counters have few shards.
const CALL_SHARDS: usize = 4;

/// Each call changes the count of its `Arc`, and reads most fields. The alignment keeps them in different cache lines.
#[repr(align(128))]
pub(super) struct ChannelInner {
    pub(super) settings: Settings,
    pub(super) place: Place,
    /// The connections of a channel to one address. A cluster has none here.
    pub(super) subchannels: Subchannels,
    pub(super) endpoints: Option<EndpointSet>,
    pub(super) queue: Arc<WaitQueue<Picked>>,
    /// The timeout as it goes on the wire, unless it is zero or endless.
    pub(super) timeout_ms: Option<i32>,
    /// A copy of [`Settings::is_plain`], which saves each call four checks.
    pub(super) is_plain: bool,
    pub(super) budget: Budget,
    /// Set if retries keep the order of each task's calls.
    pub(super) starts: Option<Starts>,
    /// Counts what is rare. `calls` is the only counter that every call changes.
    pub(super) counters: Arc<Counters>,
    pub(super) calls: ShardedCounter<CALL_SHARDS>,
}

/// What the builder has set.
#[derive(Default)]
pub(super) struct Settings {
    pub(super) connection: ConnectionConfig,
    /// The same for side connections. `None` if the program has chosen its connections itself.
    pub(super) side_config: Option<Arc<ConnectionConfig>>,
    /// The program has chosen the dispatchers, so side connections use those too.
    pub(super) has_own_place: bool,
    pub(super) limits: Limits,
    pub(super) max_message: usize,
    pub(super) max_streams: usize,
    /// The limits of methods that are declared with `stream`.
    pub(super) streaming: StreamConfig,
    pub(super) timeout: Option<Duration>,
    pub(super) idle_timeout: Option<Duration>,
    /// The program has set it. On a paused clock, the default would end a handler that waits for a real thread or socket at once.
    pub(super) has_timeout: bool,
    /// The clock that timers follow in a test, besides the real one.
    pub(super) paused: Option<Weak<PausedClock>>,
    pub(super) wait_for_ready: bool,
    pub(super) outage_timeout: Option<Duration>,
    /// The list has only the leader of an election, and calls wait while that changes.
    pub(super) follows_leader: bool,
    /// Any call may turn into a stream, so connections are dialled as for one.
    pub(super) expects_streams: bool,
    pub(super) tunnel: Option<Arc<TunnelConfig>>,
    pub(super) backoff: Backoff,
    pub(super) retry: RetryPolicy,
    /// When to hedge calls that may run twice.
    pub(super) hedge: Option<Duration>,
    pub(super) credentials: Newest,
    pub(super) detours: Detours,
    /// The connections that may need new credentials.
    pub(super) all_conns: AllConns,
    /// Credentials may travel without TLS.
    pub(super) trusts_network: bool,
    pub(super) interceptors: Interceptors,
}

impl Settings {
    /// Returns true if a call without options of its own needs nothing but the channel's timeout.
    pub(super) fn is_plain(&self) -> bool {
        self.interceptors.is_empty() && self.paused.is_none() && self.hedge.is_none()
    }
}

impl Deref for ChannelInner {
    type Target = Settings;

    #[inline]
    fn deref(&self) -> &Settings {
        &self.settings
    }
}

impl ChannelInner {
    /// Returns true if the channel has one address and one connection, and so keeps the order of its calls.
    pub(super) fn has_one_connection(&self) -> bool {
        self.subchannels.all.len() == 1
    }

    /// Returns true if that connection is shared, so that its reader sends the waiting calls.
    #[inline]
    pub(super) fn sends_in_order(&self) -> bool {
        self.has_one_connection() && !self.subchannels.is_pooled
    }

    pub(super) fn new_conn(
        self: &Arc<Self>,
        on: &Arc<Subchannel>,
        connection: &Connection,
        buffers: Arc<ReceiveBuffers>,
        is_interim: bool,
    ) -> Arc<Conn> {
        let sides = self.sides(on, connection, &buffers);
        let streams = Streams::new(
            connection.sender(),
            sides,
            self.limits,
            self.max_streams,
            self.streaming,
            self.tunnel.clone(),
        );
        let is_native = connection.info().is_some_and(|info| info.framing.is_none());
        let conn = Arc::new(Conn {
            subchannel: on.clone(),
            channel: Arc::downgrade(self) as Weak<dyn Redial>,
            sender: connection.sender(),
            transport: transport_name(connection.transport()),
            server: self.endpoints.is_some().then(|| on.name.clone()),
            dispatcher: connection.dispatcher(),
            calls: Default::default(),
            limits: streams.limits,
            blocks: Blocks::new(&connection.sender(), streams.sides.clone()),
            streams,
            max_message: self.max_message,
            linger: self.connection.linger,
            is_ucrpc: is_native.into(),
            settled: false.into(),
            retired: false.into(),
            is_only: self.has_one_connection(),
            is_interim,
            is_concurrent: self.tunnel.is_some().into(),
            pause_changes: 0.into(),
            searched_pause: 0.into(),
            receive_buffers: buffers,
            counters: self.counters.clone(),
        });
        self.all_conns.add(&conn);
        if !conn.is_only {
            conn.calls().gate.open();
        }

        let mut outage_rules = self.outage_rules(is_native);
        if !peer(&conn.sender).can_be_cut_off() || matches!(on.endpoint.address, Address::UcxCm(_)) {
            outage_rules.never_ask();
        }
        // No question can go ahead of the first request on `tcp://`.
        conn.calls().first_terms =
            outage_rules.first_terms().filter(|_| matches!(on.endpoint.address, Address::Tcp(_)));
        conn.update_rules(|rules| *rules = outage_rules);
        if matches!(on.endpoint.address, Address::Auto(_)) {
            peer(&conn.sender).watch_transfers();
        }

        if let Some(link) = &conn.streams.link {
            // Without the handshake, the server may be anything.
            if is_native {
                link.announce();
            }
            let conn = Arc::downgrade(&conn);
            link.keep_alive(move || conn.upgrade().is_some_and(|conn| conn.streams.len() + conn.calls().waiting() > 0));
        }
        conn
    }

    fn outage_rules(&self, is_native: bool) -> ClientRules {
        let role = match (&self.endpoints, &self.tunnel) {
            (Some(_), _) => Role::Cluster,
            (None, Some(_)) => Role::Tunnel,
            (None, None) => Role::Single,
        };

        let mut rules = ClientRules::new(role, self.outage_timeout, has_own_keepalive(&self.connection));
        if is_native {
            rules.on_hello();
        }
        rules
    }

    /// The configuration of a new connection, and the buffers for the attachments that arrive on it.
    pub(super) fn new_config(
        &self,
        subchannel: &Subchannel,
        tcp_first: bool,
    ) -> (ConnectionConfig, Arc<ReceiveBuffers>) {
        let receive_buffers = ReceiveBuffers::new(self.limits, self.connection.planner.clone());
        let mut config = self.connection.clone().tcp_first(tcp_first);
        config.planner = Some(receive_buffers.clone());
        config = ucrpc_transport::__private::for_channel(config, subchannel.retry(), self.timeout);
        if let Some(host) = &subchannel.endpoint.host {
            // A name service has replaced the name in the address.
            config.tls = config.tls.map(|tls| if tls.expected().is_some() { tls } else { tls.expect(&**host) });
        }
        (config, receive_buffers)
    }

    /// How long the first request of a call may take before another is sent.
    #[inline]
    pub(super) fn hedge_for(&self, options: &CallOptions) -> Option<Duration> {
        let after = match options.repeatable {
            Some(true) => options.hedge_after.or(self.hedge),
            Some(false) => None,
            None => options.hedge_after,
        };
        // A longer time would overflow the clock.
        after.filter(|after| after.as_secs() < u32::MAX.into() && options.max_attempts.is_none_or(|most| most > 1))
    }

    /// A timer on the paused clock of a test. Elsewhere it never fires.
    pub(super) fn paused_timer(&self, after: Duration) -> PausedTimer {
        self.paused.as_ref().map_or_else(PausedTimer::default, |clock| PausedTimer::new(clock, after))
    }

    /// The same for the deadline of a call, if it has its own. An inherited one ends the call that it comes from, and with it
    /// this one.
    pub(super) fn paused_deadline(&self, deadline: Deadline, started: Instant) -> Option<PausedTimer> {
        self.paused.as_ref().filter(|_| deadline != Inherited::current().deadline)?;
        deadline.remaining(started).map(|after| self.paused_timer(after))
    }

    /// The same for the channel's timeout.
    pub(super) fn paused_timeout(&self) -> Option<PausedTimer> {
        self.paused.as_ref().filter(|_| self.has_timeout)?;
        self.timeout.map(|after| self.paused_timer(after))
    }

    /// The token for a request on this connection. Fails if strangers could read it there.
    pub(super) fn token_for<'a>(&self, of: &'a Credentials, connection: &Sender) -> Result<Option<&'a [u8]>, Status> {
        of.token().map(|token| self.check_secrecy(connection).map(|()| token)).transpose()
    }

    /// Fails if strangers could read credentials on this connection.
    fn check_secrecy(&self, connection: &Sender) -> Result<(), Status> {
        let info = connection.info().filter(|_| !self.trusts_network);
        info.map_or(Ok(()), check_secrecy).map_err(|error| Status::from(error).unstarted(true))
    }

    /// Shows the `newest` credentials to the servers of these connections.
    pub(super) fn renew(&self, conns: &[Arc<Conn>], newest: impl Fn() -> Credentials) {
        conns.iter().filter(|conn| self.check_secrecy(&conn.sender).is_ok()).for_each(|conn| conn.renew(&newest));
    }

    /// The open connections to all servers.
    pub(super) fn conns(&self) -> Vec<Arc<Conn>> {
        self.of_subchannels(Subchannel::open)
    }

    /// The connection that the calls in the queue wait for, if it takes no more requests.
    pub(super) fn closing(&self) -> Option<Arc<Conn>> {
        self.subchannels.all.first()?.current().filter(|conn| conn.calls().gate.is_closing())
    }

    /// Ends the text of a timeout with what the channel is waiting for: a connection that is opening, or a leader.
    #[cold]
    pub(super) fn while_opening(&self) -> String {
        let only = self.subchannels.all.first().filter(|_| self.wait_for_ready);
        if let Some(cause) = only.and_then(|only| only.snapshot().cause) {
            return format!("; before: {cause}");
        }
        if let Some(step) = self.of_subchannels(Subchannel::opening_step).first() {
            return format!(", while {step}");
        }

        let Some(endpoints) = self.endpoints.as_ref().filter(|_| self.follows_leader) else { return String::new() };
        match &endpoints.snapshot().whole.down {
            Some(why) => format!("{}, while waiting for a leader: {}", self.without_leader(), why.message()),
            None => format!("{}, while waiting for a leader", self.without_leader()),
        }
    }

    /// Tells a call that has got no connection in time that the channel would take none over TCP.
    #[cold]
    pub(super) fn with_demand(&self) -> &'static str {
        let automatic = self.of_subchannels(|it| matches!(it.endpoint.address, Address::Auto(_)).then_some(()));
        if !automatic.is_empty() && requires_rdma(&self.connection) { "; the channel requires rdma" } else { "" }
    }

    /// Says why an election has no leader that can be called. The channel then keeps the last one, whose errors do not tell.
    #[cold]
    pub(super) fn without_leader(&self) -> String {
        let endpoints = self.endpoints.as_ref().filter(|_| self.follows_leader);
        let why = endpoints.and_then(|endpoints| endpoints.snapshot().refusal.clone());
        why.map_or_else(String::new, |why| format!(" (the election names no leader: {why})"))
    }

    fn of_subchannels<T>(&self, get: impl Fn(&Subchannel) -> Option<T>) -> Vec<T> {
        let table = self.endpoints.as_ref().map(EndpointSet::snapshot);
        let of_cluster =
            table.iter().flat_map(|table| &table.whole.listed).flat_map(|endpoint| &endpoint.shared.subchannels.all);
        self.subchannels.all.iter().chain(of_cluster).filter_map(|subchannel| get(subchannel)).collect()
    }

    pub(super) fn count_connect(&self, success: bool) {
        let counter = if success { &self.counters.connects } else { &self.counters.failed_connects };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for ChannelInner {
    fn drop(&mut self) {
        self.subchannels.shut_down();
    }
}
