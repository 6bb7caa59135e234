//! Configuring and starting a server.

mod connections;
mod limits;
mod threads;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use ucrpc_transport::{ConnectionConfig, ErrorKind, ListenConfig, WaitPolicy, framing::Framer};

use super::auth::identify::refused;
use super::bind::Bind;
use super::execution::dispatchers::Spread;
use super::execution::watchdog;
use super::handle::Server;
use super::method_id::MethodTable;
use super::metrics::activity::History;
use super::metrics::latency::Latencies;
use super::protocol::Protocols;
use super::prpc::OnDemand;
use super::shared::ServerInner;
use crate::call::{Identity, Peer};
use crate::layer::ServerInterceptor;
use crate::mux::connection_config;
use crate::place::Place;
use crate::service::{MethodId, RegisterError, ServiceDescriptor};
use crate::side::{SideDispatchers, Tokens};
use crate::{Service, Status};

/// The default grace period.
const GRACE: Duration = Duration::from_secs(20);

/// Configures a server: its services, addresses and limits.
///
/// [`Self::start`] reports mistakes, such as an invalid address or a service that was added twice.
///
/// # Examples
///
/// `ucrpc-build` generates the trait `Greeter`, `GreeterServer` and `GreeterClient` from a `.proto` file.
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use ucrpc_rpc::{CallContext, Server, Status};
/// struct Hello;
///
/// impl Greeter for Hello {
///     async fn greet(&self, _cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
///         Ok(HelloReply { greeting: format!("Hello, {}!", request.name) })
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let server = Server::builder()
///     .service(GreeterServer::new(Hello))
///     .concurrent(true)
///     .max_concurrency(1000)
///     .listen("auto://127.0.0.1:0") // The system chooses the port.
///     .start()?;
///
/// let client = GreeterClient::connect(server.address()).await?;
/// let reply = client.greet(HelloRequest { name: "Ada".into() }).await?;
/// assert_eq!(reply.greeting, "Hello, Ada!");
/// # Ok(()) }
/// ```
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
///
/// Calls with long timeouts or none are not shed for the sake of others, and can crowd those out. If you know how many
/// handlers a blocking resource serves at a time, set [`Self::max_method_concurrency`] to that. The server otherwise
/// has to find out, which can cost a few timeouts' worth of calls, and works badly if one handler needs more than a
/// fifth of its timeout.
#[must_use = "nothing is served before `start` or `serve`"]
pub struct ServerBuilder {
    inner: ServerInner,
    failed: Option<ServeError>,
    binds: Vec<Bind>,
    reuse_port: bool,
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
    /// The tasks of `runtime` may spin.
    waits_as_caller: bool,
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
            binds: Vec::new(),
            reuse_port: false,
            descriptors: Vec::new(),
            place: None,
            runtime: None,
            handlers_on: None,
            is_concurrent: false,
            max_workers: None,
            are_all_blocking: false,
            blocking: Vec::new(),
            wait_policy: None,
            waits_as_caller: false,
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

    /// Adds an interceptor for all services. [`Service::with_interceptor`] adds one for a single service.
    pub fn interceptor(mut self, interceptor: impl ServerInterceptor) -> Self {
        self.inner.interceptors.push(Arc::new(interceptor));
        self
    }

    /// Verifies the credentials in the first call of each connection, and returns who the client is. They are empty if
    /// the client sent none. After an error or a panic the server refuses the connection's calls with
    /// [`ERPCAUTH`](crate::Code::ERPCAUTH), and closes it within 5 s. It [asks again](Self::reauthenticate) each minute.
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
    /// its certificate. A server has one authenticator, and a second one fails [`Self::start`].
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
        if self.inner.authenticator.is_some() {
            let text =
                "a server has one authenticator: join the checks of `authenticate` and `identify` in one function";
            self.failed.get_or_insert(invalid(text));
        }
        self.inner.authenticator = Some(Arc::new(move |credentials, peer| {
            let verdict = verify(credentials, peer);
            Box::pin(async move { Ok(Arc::new(verdict.await?) as Identity) })
        }));
        self
    }

    /// How often the server checks each connection's credentials and client certificate again, give or take 10%. Default: each
    /// minute. `None` suits tokens that work only once. gRPC and JSON show their credentials with each call instead.
    ///
    /// A refusal ends the connection. New calls do not run: ucrpc's clients repeat them on a new connection, where they show their
    /// current credentials. Running calls and open streams get the server's [`grace`](Self::grace) period. An authenticator that
    /// cannot decide changes nothing, and the identity that it returns replaces the former one.
    ///
    /// If the client has [renewed its credentials](crate::Channel::set_credentials), the server tries the new ones first. They take the
    /// place of the former ones if they prove [the same identity](Self::same_identity). If they arrive only during the grace period,
    /// they still keep the running calls and open streams alive.
    pub fn reauthenticate(mut self, every: impl Into<Option<Duration>>) -> Self {
        self.inner.rechecks.every = every.into();
        self
    }

    /// Says whether two identities of the type `I` stand for the same client with the same rights. Calls and streams then outlive
    /// their token if [the channel's next one](crate::Channel::set_credentials) has the same identity. Leave a token's expiry out of this.
    ///
    /// Strings, bytes, integers and `()` are compared without it. With another type and no comparison, a new token renews nothing.
    ///
    /// ```
    /// # struct User { name: String, is_admin: bool }
    /// let server = ucrpc_rpc::Server::builder()
    ///     .same_identity(|old: &User, new| old.name == new.name && old.is_admin == new.is_admin);
    /// # let _ = server;
    /// ```
    pub fn same_identity<I: 'static>(mut self, is_same: impl Fn(&I, &I) -> bool + Send + Sync + 'static) -> Self {
        self.inner.same_identity =
            Some(Box::new(move |old, new| Some(is_same(old.downcast_ref()?, new.downcast_ref()?))));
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

    /// How long running calls and open streams may take to end after the future of [`Self::serve_until`] is ready, or after their
    /// connection's credentials were [revoked](Self::reauthenticate).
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
        if self.binds.is_empty() {
            return Err(invalid("a server needs an address to listen on"));
        }
        if self.inner.max_age.age == Some(Duration::ZERO) {
            return Err(invalid("`max_connection_age` must not be 0: leave it out for no limit"));
        }
        if self.inner.rechecks.every == Some(Duration::ZERO) {
            return Err(invalid("`reauthenticate` must not be 0: write `None` to turn it off"));
        }
        self.inner.rechecks.grace = self.grace;
        self.inner.methods = MethodTable::new(&self.inner.registry);
        self.prepare_handlers()?;
        let spreads = self.is_concurrent && self.place.is_none();
        let place = self.place.map_or_else(Place::process, Ok)?;
        let sides = spreads.then(SideDispatchers::of_servers).transpose()?;
        let adopting = self.binds.iter().position(|bind| matches!(bind, Bind::Adopted(_)));
        // An application that accepts by itself would not recognise a side connection.
        let has_sides = spreads || (adopting.is_none() && self.inner.tunnel.is_none());
        self.inner.tokens = has_sides.then(|| Tokens::new(sides.clone(), self.is_concurrent));
        self.inner.linger = self.listen.connection.linger;
        let spread = sides.map(|sides| Spread::new(&place, sides, self.measure_latency));
        self.inner.spread.clone_from(&spread);
        if let Some(policy) = self.wait_policy.filter(|_| self.runtime.is_none()) {
            place.set_wait_policy(policy);
        }
        self.inner.latencies = self.measure_latency.then(|| Latencies::new(&self.inner.methods));
        self.inner.history = History::new(if self.measure_latency { place.all() } else { &[] });
        self.inner.limits = self.inner.limits.with_room_for(self.inner.max_message);
        self.inner.tls = self.inner.tls.or(self.listen.connection.tls.take());
        self.inner.has_own_keepalive = ucrpc_transport::__private::has_own_keepalive(&self.listen.connection);
        let inner = Arc::new(self.inner);
        let mut connection: ConnectionConfig = connection_config(&self.listen.connection, &inner.limits).for_calls();
        connection.framers.extend(self.framers);
        if !inner.on_demand.is_empty() {
            connection.planner = Some(Arc::new(OnDemand::new(&inner, connection.planner.take())));
        }
        let can_wait = connection.framers.iter().any(|framer| framer.is_background());
        let background = if can_wait || self.measure_latency { Some(Place::background()?) } else { None };
        self.listen.reuse_port |= self.reuse_port;
        let config = self.listen.connection(connection.tls(inner.tls.clone()));
        // Bind all addresses before serving any.
        let listen = |bind: Bind| bind.listen(&place, config.clone());
        let listeners = self.binds.into_iter().map(listen).collect::<Result<Vec<_>, _>>()?;
        if let Some(background) = &background {
            listeners.iter().for_each(|listener| listener.set_background(background));
        }
        if let Some(spread) = &spread {
            listeners.iter().for_each(|listener| spread.include(listener));
        } else if has_sides {
            listeners.iter().for_each(ucrpc_transport::__private::flows::keep_sides);
        }
        crate::nested::prepare();
        watchdog::include(self.descriptors);
        let server = Server::accept_on(listeners, adopting, &self.protocols, inner, place);
        if let Some(background) = background {
            let (monitor, on) = (server.own_monitor(), background.clone());
            background.spawn_task(move || monitor.keep_history(on));
        }
        Ok(server)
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
    /// finish. A new client has 100 ms to send its first bytes, or two seconds with TLS, [`Self::listen_on`] or [`Self::reuse_port`].
    ///
    /// After that, the server closes the connections that have never sent anything. A client may send its first request at that
    /// very moment. The server's host then does not acknowledge the request, so the channel knows that the call has not run, and
    /// retries it. A TCP proxy acknowledges the request itself, so behind one, such a call fails unless it is repeatable. Clients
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

debug!(ServerBuilder, |this| services: this.inner.registry, addresses: this.binds);
