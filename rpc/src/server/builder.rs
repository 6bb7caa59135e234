//! Configuring and starting a server.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use ucrpc_transport::{Address, ConnectionConfig, ErrorKind, ListenConfig, Tls, WaitPolicy, framing::Framer};

use super::activity::History;
use super::called::MethodTable;
use super::handle::Server;
use super::handlers::Handlers;
use super::hosts::Hosts;
use super::identify::refused;
use super::latency::Latencies;
use super::protocol::{Protocol, Protocols};
use super::prpc::OnDemand;
use super::shared::ServerInner;
use super::spread::Spread;
use super::workers::Workers;
use super::{unpack, watchdog};
use crate::call::{Identity, Peer};
use crate::layer::ServerInterceptor;
use crate::place::{IntoAddress, Place};
use crate::service::{MethodId, RegisterError, ServiceDescriptor};
use crate::side::{SideDispatchers, Tokens};
use crate::streaming::StreamConfig;
use crate::streams::connection_config;
use crate::wire::Limits;
use crate::{Service, Status};

/// The default grace period.
const GRACE: Duration = Duration::from_secs(20);

/// Configures a server: its services, addresses and limits.
///
/// [`Self::start`] reports mistakes, such as an invalid address or a service that was added twice.
///
/// # Load shedding
///
/// A server counts as overloaded once a call has missed its deadline while more work was queued than fits into that call's
/// timeout, and while the threads of its handlers were at least half busy. The state ends about two timeouts after the load has
/// fallen. Each dispatcher, and each method on a pool of workers, is judged by itself. An overloaded server sheds load in two ways, for every
/// protocol and every choice of threads:
///
/// - It refuses a call with [`ELIMIT`](crate::Code::ELIMIT) if the call has waited, or would wait, for about half of its timeout.
///   The handler has not started then, so the channel can try another server. If handlers compute before their first `await`,
///   they hold up the dispatcher, and the refusal is sent only after that wait. A call without a deadline is never refused in
///   this way.
/// - It drops a handler that cannot finish in time and still has most of its work to do. The call fails with
///   [`ERPCTIMEDOUT`](crate::Code::ERPCTIMEDOUT).
///
/// A gRPC client queues the calls that exceed its connection's limit, and the server cannot see how long they have waited there.
/// For gRPC and JSON, the server therefore also counts as overloaded if callers keep cancelling a fifth of their calls while at
/// least 128 are running.
#[must_use = "nothing is served before `start` or `serve`"]
pub struct ServerBuilder {
    inner: ServerInner,
    failed: Option<ServeError>,
    addresses: Vec<Address>,
    /// Those of all services, including the fallback.
    descriptors: Vec<&'static ServiceDescriptor>,
    place: Option<Place>,
    /// The runtime that runs the whole server.
    runtime: Option<tokio::runtime::Handle>,
    /// The runtime that runs all handlers.
    handlers_on: Option<tokio::runtime::Handle>,
    is_concurrent: bool,
    max_workers: Option<usize>,
    are_all_blocking: bool,
    blocking: Vec<(&'static str, MethodId)>,
    wait_policy: Option<WaitPolicy>,
    listen: ListenConfig,
    protocols: Protocols,
    /// Those of the other protocols.
    framers: Vec<Arc<dyn Framer>>,
    grace: Duration,
    measure_latency: bool,
}

/// Why a server cannot be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// An address cannot be used, or the dispatchers cannot be started.
    #[error(transparent)]
    Transport(#[from] ucrpc_transport::Error),
    /// A service cannot be added.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// A setting names a method that no service has.
    #[error("no service has the method {0}: add the service before the settings of its methods")]
    NoSuchMethod(String),
}

impl Server {
    /// A server without services or addresses.
    pub fn builder() -> ServerBuilder {
        ServerBuilder {
            inner: ServerInner::new(),
            failed: None,
            addresses: Vec::new(),
            descriptors: Vec::new(),
            place: None,
            runtime: None,
            handlers_on: None,
            is_concurrent: false,
            max_workers: None,
            are_all_blocking: false,
            blocking: Vec::new(),
            wait_policy: None,
            listen: ListenConfig::default(),
            protocols: Vec::new(),
            framers: Vec::new(),
            grace: GRACE,
            measure_latency: false,
        }
    }
}

impl ServerBuilder {
    /// Adds a service.
    pub fn service(self, service: impl Service) -> Self {
        self.shared_service(Arc::new(service))
    }

    /// Adds a service that is also used elsewhere.
    pub fn shared_service(mut self, service: Arc<dyn Service>) -> Self {
        self.descriptors.push(service.descriptor());
        let result = self.inner.registry.add(service);
        self.note(result)
    }

    /// Handles calls to unregistered services, for example in a gateway.
    pub fn fallback(mut self, service: impl Service) -> Self {
        self.descriptors.push(service.descriptor());
        let result = self.inner.registry.set_fallback(Arc::new(service));
        self.note(result)
    }

    fn note<E: Into<ServeError>>(mut self, result: Result<(), E>) -> Self {
        if let Err(error) = result {
            self.failed.get_or_insert(error.into());
        }
        self
    }

    /// Listens on `address`, given as text or as an [`Address`]: `auto://`, `ucx://`, `tcp://`, `unix://`, `mem://`.
    /// May be called several times.
    ///
    /// One port serves clients of brpc and of ucrpc. Each client chooses between TCP and UCX, except on `tcp://`, which
    /// never uses UCX.
    pub fn listen(mut self, address: impl IntoAddress) -> Self {
        let result = address.into_address().map(|address| self.addresses.push(address));
        self.note(result)
    }

    /// Declares that this server's calls are independent: their handlers may run in any order, at the same time, and on any
    /// thread, as with tonic and brpc. A slow handler then delays no other call, and the server uses all cores. Default: off, so
    /// that the handlers of a connection start in order and run on its dispatcher.
    ///
    /// Quick methods still run on the dispatcher, which saves two thread switches. A method runs on a pool of worker threads for its
    /// first calls, and while it spends most of its time computing or blocking for more than 50 us at a time. It returns by
    /// itself. If a method that has long been quick turns slow, two of its calls, or 5 ms of them, still hold the dispatcher.
    ///
    /// - **A handler that blocks until another call or task makes progress must be [declared blocking](Self::blocking_method).**
    /// - Workers start on demand: eight more than there are cores, and one for each that sleeps in a handler, up to [`Self::max_workers`].
    /// - Handlers may use the tokio runtime in which the server was started. They cannot rely on thread-locals,
    ///   [`Dispatcher::current`](ucrpc_transport::Dispatcher::current) or [`spawn_local`](ucrpc_transport::spawn_local).
    /// - Interceptors see a request on the dispatcher, so they must not block. They see the reply on the handler's thread.
    /// - Only handlers that await cause a refusal by [`Self::max_concurrency`] and the other limits. A call waits for the others.
    /// - With [`Self::handlers_on`], that runtime is the pool, and all handlers run there.
    /// - Without [`Self::on`] and [`Self::on_runtime`], further dispatchers start as clients connect, up to one for each core.
    ///
    /// # Side connections
    ///
    /// Without those two, the server also offers ucrpc's clients a side connection for frames of 128 KiB or more. A stream moves there
    /// when its frames of 32 KiB or more add up to that, which costs it one round trip, and stays until the side connection closes.
    ///
    /// Frames of up to about 1 MiB stay on the main connection while it carries nothing else and they come one at a time, because
    /// that saves two thread switches. So the first small call after a second of such traffic may wait for one of them.
    ///
    /// A side connection does not count in [`ServerStats::connections`](super::ServerStats::connections) or in the lists of
    /// connections, and its bytes count as those of the main one. `mem://` and `ucx+cm://` have none.
    pub fn concurrent(mut self, concurrent: bool) -> Self {
        self.is_concurrent = concurrent;
        self
    }

    /// Declares that a method's handlers may block, so that a [concurrent](Self::concurrent) server never runs them on a dispatcher.
    /// Each of its calls then pays for a thread switch. Add its service first.
    ///
    /// A handler needs this if it blocks until another call or task makes progress, with or without `block_in_place`: for example on a
    /// lock that is held across an `await`, on its own stream, or on a call to a server of this process.
    ///
    /// [`Self::start`] fails if there is no such method, or if the server has neither `concurrent(true)` nor [`Self::handlers_on`].
    pub fn blocking_method(mut self, service: &str, method: &str) -> Self {
        if let Some(method) = self.find(service, method) {
            self.blocking.push(method);
        }
        self
    }

    /// Declares all methods as [blocking](Self::blocking_method). Default: off.
    pub fn all_methods_blocking(mut self, blocking: bool) -> Self {
        self.are_all_blocking = blocking;
        self
    }

    /// Limits the threads in the pool of a [concurrent](Self::concurrent) server. It must not be 0. Default: 512, and more on a machine
    /// with over 248 cores.
    ///
    /// An eighth of them is kept for handlers that resume after an `await`, and each method leaves a fifth of what it could take to the
    /// others. Both are rounded down. So by default, one method can start 359 handlers that block, and its further calls wait.
    pub fn max_workers(mut self, max: usize) -> Self {
        self.max_workers = Some(max);
        self
    }

    /// Serves on these dispatchers. Default: [`Place::process`].
    pub fn on(mut self, place: impl Into<Place>) -> Self {
        self.place = Some(place.into());
        self
    }

    /// Sets how the server's dispatchers wait for work when the server starts. That also affects other servers that use them, as
    /// all do by default. It has no effect with [`Self::on_runtime`], which never spins. Default: they keep their policy. For those
    /// of [`Place::process`], the variable `UCRPC_WAIT` chooses it.
    pub fn wait_policy(mut self, policy: WaitPolicy) -> Self {
        self.wait_policy = Some(policy);
        self
    }

    /// Serves on the workers of a tokio runtime, multi-thread or current-thread. The worker that reads a request runs its handler
    /// and writes the response, so a handler that awaits another task of the runtime crosses no thread. It does not spin, so
    /// handlers that never wait are quicker without this. It excludes [`Self::on`] and [`Self::handlers_on`].
    ///
    /// Handlers must not block, not even with `block_in_place`, and cannot use [`spawn_local`](ucrpc_transport::spawn_local).
    /// [Other protocols](Self::protocol) still run on threads of the server. The server stops at once when the runtime does.
    ///
    /// # Panics
    ///
    /// [`Self::start`] panics if the runtime was built without I/O, as tokio's own sockets do.
    pub fn on_runtime(mut self, runtime: tokio::runtime::Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    pub(crate) fn has_place(&self) -> bool {
        self.place.is_some() || self.runtime.is_some()
    }

    /// Runs handlers on the threads of a tokio runtime instead of the dispatcher. [`Self::concurrent`] also lets handlers block,
    /// and costs quick methods nothing.
    ///
    /// Without this, handlers run on the dispatcher, and may use the tokio runtime in which the server was started:
    /// timers, sockets, `spawn` and `spawn_blocking`.
    pub fn handlers_on(mut self, runtime: tokio::runtime::Handle) -> Self {
        self.handlers_on = Some(runtime);
        self
    }

    /// Limits how many calls run at the same time. The server refuses further calls immediately, with
    /// [`ELIMIT`](crate::Code::ELIMIT). Default: 131,072. A waiting call takes about 1 kB in addition to its request.
    /// On a [concurrent](Self::concurrent) server, a call waits instead while handlers that compute or block hold the places.
    ///
    /// The default does not protect the first server that returns after an outage, which gets the calls of all. Set it to
    /// what the memory allows.
    pub fn max_concurrency(mut self, max: usize) -> Self {
        self.inner.admission.max_calls = max;
        self
    }

    /// Limits the memory of the requests whose calls are running: decompressed messages and attachments. The server
    /// refuses a call that would exceed it immediately, with [`ELIMIT`](crate::Code::ELIMIT). Default: 1 GiB. Without
    /// this limit, a few megabytes of compressed messages to waiting handlers could fill the memory.
    ///
    /// The responses that clients have not read yet have another limit of the same size. A connection may have as much as
    /// is left of it, so one alone has half. Beyond that, its handlers are not polled until the client has read more. If
    /// the client reads no response for 2 s, they go on, and it gets [`ELIMIT`](crate::Code::ELIMIT) instead of theirs.
    pub fn max_running_bytes(mut self, bytes: u64) -> Self {
        self.inner.admission.max_bytes = bytes;
        self
    }

    /// Limits how many calls of one method run at the same time, like [`Self::max_concurrency`]. Add its service first.
    pub fn max_method_concurrency(mut self, service: &str, method: &str, max: usize) -> Self {
        if let Some((service, id)) = self.find(service, method) {
            self.inner.admission.limit_method(service, id, max);
        }
        self
    }

    /// Leaves large attachments of this method's requests at the client until the handler calls
    /// [`receive_attachment`](crate::CallContext::receive_attachment), so that they come straight into its buffer. Add
    /// the service first.
    ///
    /// Handlers of the method must not use `attachment` and `take_attachment`, which need the bytes at once.
    ///
    /// Over TCP and shared memory, all later frames of a connection are behind such an attachment, and over UCX they are behind 48
    /// of them. So the server moves the attachment out of their way if its handler awaits something else first, or has not asked
    /// for it within 50 ms, or if the server cannot send responses without the client's flow-control messages. Over shared
    /// memory, the attachment then usually stays in the client's buffer, which costs nothing. Otherwise it goes into the server's
    /// pool, counts against the [`receive_quota`](ucrpc_transport::PoolConfig::receive_quota), and is copied once more.
    ///
    /// While that would fill more than three quarters of the quota, the connection waits for the handler, and so does the
    /// cancellation of its call. Only for the sake of flow control is the rest of the quota used. If that has no room either for 2 s,
    /// and the handler cannot start before responses have left, the attachment is dropped, and `receive_attachment` fails with [`Code::ELIMIT`](crate::Code::ELIMIT).
    pub fn attachments_on_demand(mut self, service: &str, method: &str) -> Self {
        if let Some((service, id)) = self.find(service, method) {
            self.inner.on_demand.insert((service, id));
        }
        self
    }

    /// Finds a method of a service that was added.
    fn find(&mut self, service: &str, method: &str) -> Option<(&'static str, MethodId)> {
        match self.inner.registry.resolve(service, method) {
            Ok((found, id)) => Some((found.descriptor().name, id)),
            Err(_) => {
                self.failed.get_or_insert(ServeError::NoSuchMethod(format!("{service}/{method}")));
                None
            }
        }
    }

    /// Limits what clients may send. Default: [`Limits::DEFAULT`].
    pub fn limits(mut self, limits: Limits) -> Self {
        self.inner.limits = limits;
        self
    }

    /// Limits the length of a decompressed message, in bytes. Default: 64 MiB, the same as brpc's `max_body_size`.
    ///
    /// If strangers can call the service, lower this to what the service needs. Parsing 64 MiB of tiny fields occupies
    /// the dispatcher for a second, and repeated fields take twelve times their bytes in memory.
    ///
    /// If this is more than the default, frames may be as long, so that no other setting is needed. It also limits the
    /// messages of a [`Streaming`](crate::Streaming), in both directions, but never below 16 MiB, which is their default.
    ///
    /// # Compressed requests
    ///
    /// If a request exceeds 64 KiB before or after decompression, a helper thread of its dispatcher decompresses it, so that only
    /// its own connection waits. Decoding the result still occupies the dispatcher, so such requests may take only half of its
    /// time. For example, if one took 100 ms to decode, the dispatcher serves only other calls for the next 100 ms.
    ///
    /// A [concurrent server](Self::concurrent) does both on its workers, and goes on reading the connection. It decompresses one
    /// such request on each core, but only as many as fit into half of `max_running_bytes` at the size of `max_message`.
    pub fn max_message(mut self, bytes: usize) -> Self {
        self.inner.max_message = bytes;
        self.inner.streaming = StreamConfig::for_messages(bytes);
        self
    }

    /// Limits the open streams of each connection. Default: 1024.
    pub fn max_streams(mut self, max: usize) -> Self {
        self.inner.max_streams = max;
        self
    }

    /// Adds an interceptor for all services. [`Service::with_interceptor`] adds one for a single service.
    pub fn interceptor(mut self, interceptor: impl ServerInterceptor) -> Self {
        self.inner.interceptors.push(Arc::new(interceptor));
        self
    }

    /// Verifies the credentials in the first call of each connection, and returns who the client is. They are empty if
    /// the client sent none. After an error or a panic the server refuses the call with
    /// [`ERPCAUTH`](crate::Code::ERPCAUTH), and closes the connection.
    ///
    /// Every call of the connection carries the identity:
    ///
    /// ```
    /// # use ucrpc_rpc::{CallContext, Server, Status};
    /// struct Tenant(&'static str);
    ///
    /// let server = Server::builder().authenticate(|token| match token {
    ///     b"token of a" => Ok(Tenant("a")),
    ///     _ => Err(Status::unauthenticated("unknown token")),
    /// });
    ///
    /// fn tenant(cx: &CallContext) -> Option<&Tenant> {
    ///     cx.peer().identity()
    /// }
    /// # let _ = (server, tenant);
    /// ```
    pub fn authenticate<I: Send + Sync + 'static>(
        self,
        verify: impl Fn(&[u8]) -> Result<I, Status> + Send + Sync + 'static,
    ) -> Self {
        self.identify(move |credentials, _| std::future::ready(verify(&credentials).map_err(|status| refused(&status))))
    }

    /// Like [`Self::authenticate`], but `verify` may wait for another service, and also gets the [`Peer`] with its address and
    /// its certificate. A server has one authenticator: the one that was set last.
    ///
    /// The client's calls wait until the future is ready, for at most 10 s. Other clients do not wait. The future runs on the
    /// dispatcher, so it must not block. It may use tokio as a handler does.
    ///
    /// After a timeout or an error that [is retryable](crate::Code::is_retryable), such as [`Status::unavailable`], the calls
    /// fail with [`EAGAIN`](crate::Code::EAGAIN), so that the client does not take its credentials for wrong. Every other error
    /// refuses the client. The client sees the text of the error.
    ///
    /// ```
    /// # use ucrpc_rpc::{Server, Status};
    /// # async fn ask_directory(_: &[u8]) -> Result<String, Status> { Ok(String::new()) }
    /// let server = Server::builder().identify(|token, peer| async move {
    ///     let user = ask_directory(&token).await?;
    ///     println!("{user} calls from {:?}", peer.address());
    ///     Ok(user)
    /// });
    /// # let _ = server;
    /// ```
    pub fn identify<I, F>(mut self, verify: impl Fn(Bytes, Peer) -> F + Send + Sync + 'static) -> Self
    where
        I: Send + Sync + 'static,
        F: Future<Output = Result<I, Status>> + Send + 'static,
    {
        self.inner.authenticator = Some(Arc::new(move |credentials, peer| {
            let verdict = verify(credentials, peer);
            Box::pin(async move { Ok(Arc::new(verdict.await?) as Identity) })
        }));
        self
    }

    /// Serves another protocol on the same ports, such as HTTP with `ucrpc-http`. The first bytes that a client sends
    /// decide.
    pub fn protocol(mut self, protocol: impl Protocol) -> Self {
        let protocol: Arc<dyn Protocol> = Arc::new(protocol);
        for framer in protocol.framers() {
            self.protocols.push((framer.name(), protocol.clone()));
            self.framers.push(framer);
        }
        self
    }

    /// Says what the page `/connections` calls a client whose identity has the type `I`. Without this, identities are not shown,
    /// because they may contain secrets.
    ///
    /// ```
    /// # struct Tenant(String);
    /// let server = ucrpc_rpc::Server::builder().name_clients(|tenant: &Tenant| tenant.0.clone());
    /// # let _ = server;
    /// ```
    pub fn name_clients<I: 'static>(mut self, name: impl Fn(&I) -> String + Send + Sync + 'static) -> Self {
        self.inner.naming = Some(Box::new(move |identity| identity.downcast_ref().map(&name)));
        self
    }

    /// Measures how long calls wait and take, how they fail, and how busy the dispatchers are: see
    /// [`Monitor::recent_activity`](super::Monitor::recent_activity). This reads the clock twice for each call, and once in each
    /// turn of a dispatcher. Default: off.
    pub fn measure_latency(mut self, measure: bool) -> Self {
        self.measure_latency = measure;
        self
    }

    /// Opens the `tracing` span of every handler at the level `info`, so that its log lines name the call. Default: off. The span
    /// is then at `info` only for a call that carries a trace, and otherwise at `debug`. Its target is `ucrpc::call`.
    ///
    /// A subscriber formats a span even if the handler logs nothing, and that costs more than a small call: about 12,000 instructions.
    pub fn info_spans(mut self, on: bool) -> Self {
        self.inner.info_spans = on;
        self
    }

    /// Serves all addresses and protocols over TLS, and refuses clients without it. [`Peer::certificate`] tells handlers who
    /// calls. Clients on this host still move to shared memory. RDMA needs [`Tls::trust_rdma`].
    pub fn tls(mut self, tls: Tls) -> Self {
        self.inner.tls = Some(tls);
        self
    }

    /// Configures the transport: windows, keepalive, backlog. [`Self::limits`] overrides its sizes and its framers.
    ///
    /// The server waits for clients that are paused or busy, unless this sets a keepalive: see [`ConnectionConfig::pause_timeout`].
    pub fn transport(mut self, config: ListenConfig) -> Self {
        self.listen = config;
        self
    }

    /// How long running calls and open streams may take to end after the future of [`Self::serve_until`] is ready.
    /// Default: 20 s. Kubernetes ends a container after 30 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Starts the server and returns. Inside a tokio runtime, the handlers may use that runtime.
    ///
    /// # Errors
    ///
    /// If an address cannot be bound, or the configuration has a mistake.
    pub fn start(mut self) -> Result<Server, ServeError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        if self.addresses.is_empty() {
            return Err(invalid("a server needs an address to listen on"));
        }
        self.inner.methods = MethodTable::new(&self.inner.registry);
        self.prepare_handlers()?;
        let spreads = self.is_concurrent && self.place.is_none();
        let place = self.place.map_or_else(Place::process, Ok)?;
        self.inner.tokens = spreads.then(SideDispatchers::of_servers).transpose()?.map(Tokens::new);
        self.inner.linger = self.listen.connection.linger;
        let sides = self.inner.tokens.as_ref().map(|tokens| tokens.dispatchers.clone());
        let spread = sides.map(|sides| Spread::new(&place, sides, self.measure_latency));
        self.inner.spread.clone_from(&spread);
        if let Some(policy) = self.wait_policy.filter(|_| self.runtime.is_none()) {
            place.set_wait_policy(policy);
        }
        self.inner.latencies = self.measure_latency.then(|| Latencies::new(&self.inner.methods));
        self.inner.history = History::new(if self.measure_latency { place.all() } else { &[] });
        self.inner.limits = self.inner.limits.with_room_for(self.inner.max_message);
        self.inner.tls = self.inner.tls.or(self.listen.connection.tls.take());
        let inner = Arc::new(self.inner);
        let mut connection: ConnectionConfig = connection_config(&self.listen.connection, &inner.limits).for_calls();
        connection.framers.extend(self.framers);
        if !inner.on_demand.is_empty() {
            connection.planner = Some(Arc::new(OnDemand::new(&inner, connection.planner.take())));
        }
        let can_wait = connection.framers.iter().any(|framer| framer.is_background());
        let background = if can_wait || self.measure_latency { Some(Place::background()?) } else { None };
        let config = self.listen.connection(connection.tls(inner.tls.clone()));
        // Bind all addresses before serving any.
        let bind = |address| place.listen(address, config.clone());
        let listeners = self.addresses.iter().map(bind).collect::<Result<Vec<_>, _>>()?;
        if let Some(background) = &background {
            listeners.iter().for_each(|listener| listener.set_background(background));
        }
        if let Some(spread) = &spread {
            listeners.iter().for_each(|listener| spread.include(listener));
        }
        crate::nested::prepare();
        watchdog::include(self.descriptors);
        let server = Server::accept_on(listeners, &self.protocols, inner, place);
        if let Some(background) = background {
            let (monitor, on) = (server.own_monitor(), background.clone());
            background.spawn_task(move || monitor.keep_history(on));
        }
        Ok(server)
    }

    /// Decides where handlers run, and starts the threads that this needs.
    fn prepare_handlers(&mut self) -> Result<(), ServeError> {
        let named = self.runtime.as_ref().or(self.handlers_on.as_ref()).cloned();
        let mut handlers =
            Handlers::new(named.or_else(|| tokio::runtime::Handle::try_current().ok()), self.is_concurrent);
        if let Some(runtime) = &self.runtime {
            if self.place.is_some() || self.handlers_on.is_some() {
                return Err(invalid("`on_runtime` says where the whole server runs: leave out `on` and `handlers_on`"));
            }
            let hosts = Hosts::start(runtime, &self.inner.life)?;
            self.place = Some(hosts.dispatchers.clone().into());
            handlers.use_hosts(hosts);
        }
        if let Some(runtime) = self.handlers_on.take() {
            handlers.use_runtime(runtime, &self.inner.methods);
        } else if self.is_concurrent {
            self.start_workers(&mut handlers)?;
        } else if self.are_all_blocking || !self.blocking.is_empty() {
            return Err(invalid("blocking methods need a pool of workers: add `concurrent(true)`"));
        }
        self.inner.handlers = handlers;
        Ok(())
    }

    fn start_workers(&mut self, handlers: &mut Handlers) -> Result<(), ServeError> {
        if self.max_workers == Some(0) {
            return Err(invalid("`max_workers` must be at least 1"));
        }

        let no_thread =
            |error| ucrpc_transport::Error::new(ErrorKind::System, format!("cannot start a worker: {error}"));
        let workers = Workers::start(self.max_workers).map_err(no_thread)?;
        let methods = &self.inner.methods;
        handlers.use_workers(workers, methods, &self.inner.admission);

        if self.are_all_blocking {
            (0..methods.len()).for_each(|index| handlers.pin(index));
        }
        for (service, method) in &self.blocking {
            handlers.pin(methods.index(service, *method) as usize);
        }

        self.inner.unpacking = Some(unpack::permits(&self.inner));
        Ok(())
    }

    /// Serves until the future is dropped.
    ///
    /// # Errors
    ///
    /// As [`Self::start`].
    pub async fn serve(self) -> Result<(), ServeError> {
        self.serve_until(std::future::pending::<()>()).await
    }

    /// Serves until `stop` is ready, whatever its output is. Then the server takes no new calls, lets running calls end
    /// within [`Self::grace`], and returns: see [`Server::shutdown`]. A handler that blocks beyond the grace period delays that by
    /// up to 2 s, and then keeps its service until it returns.
    ///
    /// ```no_run
    /// # use ucrpc_rpc::Server;
    /// # async fn serve() -> Result<(), Box<dyn std::error::Error>> {
    /// Server::builder().listen("auto://0.0.0.0:8000").serve_until(tokio::signal::ctrl_c()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Clients that are just connecting
    ///
    /// A server that stops gracefully still serves the connections in its accept queue, and gives handshakes two seconds to
    /// finish. A new client has 100 ms to send its first bytes, or two seconds with TLS.
    ///
    /// After that, the server closes the connections that have never sent anything. A client may send its first request at that
    /// very moment. The server's host then does not acknowledge the request, so the channel knows that the call has not run, and
    /// retries it. A TCP proxy acknowledges the request itself, so behind one, such a call fails unless it is idempotent. Clients
    /// on `auto://` are not affected, because they send a hello as soon as they connect.
    ///
    /// # Errors
    ///
    /// As [`Self::start`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the server immediately.
    pub async fn serve_until(self, stop: impl Future) -> Result<(), ServeError> {
        let grace = self.grace;
        let server = self.start()?;
        // All listeners may have ended.
        let (mut stop, mut ended) = (pin!(stop), pin!(server.stopped()));
        poll_fn(|cx| if stop.as_mut().poll(cx).is_ready() { Poll::Ready(()) } else { ended.as_mut().poll(cx) }).await;
        server.shutdown(grace).await;
        Ok(())
    }
}

fn invalid(mistake: &'static str) -> ServeError {
    ucrpc_transport::Error::new(ErrorKind::Invalid, mistake).into()
}

debug!(ServerBuilder, |this| services: this.inner.registry, addresses: this.addresses);
