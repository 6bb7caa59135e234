//! The two processes and their network. One thread gives them turns, and moves the clock to the next timer when all are idle.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use testkit::echo::{EchoClient, EchoRequest, EchoServer};
use ucrpc::transport::{ConnectionConfig, ListenConfig, PoolConfig, spawn_local};
use ucrpc::{
    Backoff, BudgetConfig, Channel, DispatcherConfig, LocalDispatcher, Relay, RetryOn, RetryPolicy, Server,
    ServerBuilder,
};

use crate::clock;
use crate::history::{FOR_EVER, Harm, SLACK};
use crate::network::Network;
use crate::script::{REGION, Script};
use crate::service::{Handler, Refuser, Witness, index_of};
use crate::settings::{Act, RelayAt, Settings};

/// A timeout that only a fault lets a call reach.
pub(crate) const AMPLE: Duration = Duration::from_secs(40);
pub(crate) const GRACE: Duration = Duration::from_secs(5);
/// `docs/overload.md` allows this much time after the grace period, for closing the connections.
const CLOSING: Duration = Duration::from_secs(5);
/// It allows this too, before closing begins, if a client reads no responses.
const UNREAD: Duration = Duration::from_secs(2);
/// `docs/deploying.md` asks for four times the largest frame.
const SMALL_QUOTA: u64 = 2_500_000;

pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) witness: Arc<Witness>,
    pub(crate) network: RefCell<Network>,
    /// The servers get no turn before this time.
    pub(crate) paused_until: Cell<Duration>,
    server: RefCell<Option<Server>>,
    /// With a relay, the server that no fault hits.
    sheltered: RefCell<Option<Server>>,
    /// The servers that are stopping.
    stopping: Rc<Cell<usize>>,
    clients: LocalDispatcher,
    servers: LocalDispatcher,
}

pub(crate) fn simulate(seed: u64) {
    clock::start(seed);
    // Helper threads sleep until absolute times, which must not have passed on the kernel's clock.
    clock::advance(Duration::from_secs(1 << 28));
    let world = Rc::new(World::new(Settings::draw()));
    std::mem::forget(world.clone());
    println!("{:?}", world.settings);

    let port = world.restart(false);
    if world.settings.is_concurrent {
        world.leave_workers(port);
    }
    world.network.borrow_mut().server = port;
    fastrand::seed(!seed);
    if world.settings.max_age_grace.is_some() {
        world.witness.history().note(Harm::Break, FOR_EVER);
    }

    let script = Script::new(world.clone(), world.channel());
    std::mem::forget(script.clone());
    world.clients.enter(|| script.spawn(script.clone().run()));
    world.run(100 * AMPLE, || script.tasks.get() == 0);
    assert_eq!(script.tasks.get(), 0, "guarantee 5: a call or stream hangs");
    world.run(AMPLE, || false);

    world.witness.history().check(&world.settings);
    // The channel and the last server are still open.
    assert_eq!(world.stopping.get(), 0, "guarantee 5: a graceful stop has not ended");
    assert_eq!(Arc::strong_count(&world.witness.held), 1, "guarantee 5: attachments or handlers are left");
    assert!(script.region.try_alloc(REGION).is_ok(), "guarantee 5: a buffer of `receive_into` has not returned");
    assert_eq!(ucrpc::raw::__private::file_bytes_held(), 0, "guarantee 5: blocks of files are left");
    for stats in world.server.borrow().iter().chain(&*world.sheltered.borrow()).map(Server::stats) {
        assert_eq!((stats.running, stats.running_bytes), (0, 0), "guarantee 5: a server still counts calls");
    }
}

impl World {
    fn new(settings: Settings) -> Self {
        ucrpc::raw::__private::force_flows(settings.flows);
        ucrpc::raw::__private::run_file_jobs_with(crate::typed::run_on_disk);
        let config = DispatcherConfig::default().ucx(false).shared_memory(settings.has_faster);
        let pool = PoolConfig::default();
        let pool = if settings.has_small_quota { pool.receive_quota(SMALL_QUOTA) } else { pool };
        let [clients, servers] =
            [config.clone(), config.pool(pool)].map(|config| LocalDispatcher::new(config).unwrap());
        let (witness, network, paused_until, server, sheltered, stopping) = Default::default();
        Self { settings, witness, network, paused_until, server, sheltered, stopping, clients, servers }
    }

    fn connection(&self) -> ConnectionConfig {
        let config = ConnectionConfig::default();
        if self.settings.has_short_send_queue { config.send_queue_bytes(64 << 10) } else { config }
    }

    /// The channel whose connections cross the network.
    fn channel(&self) -> Channel {
        let settings = &self.settings;
        let mut policy = RetryPolicy::default();
        policy.backoff = Backoff { first: settings.first_backoff, max: Duration::from_secs(1), jitter: 0.5 };
        let policy = if settings.has_retries { policy } else { policy.on(RetryOn::Never) };

        let scheme = if settings.has_handshake { "auto" } else { "tcp" };
        let mut channel = Channel::builder(format!("{scheme}://127.0.0.1:{}", self.network.borrow().port()));
        channel = channel.on(self.clients.handle()).transport(self.connection()).retry(policy).timeout(AMPLE);
        channel = settings.outage_timeout.into_iter().fold(channel, |channel, time| channel.outage_timeout(time));
        channel.budget(BudgetConfig { per_call: 1.0, burst: 1000 }).connect_lazy().unwrap()
    }

    /// The client with which the script reaches the servers of `channel`.
    pub(crate) fn client(&self, channel: Channel) -> EchoClient {
        if self.settings.relay != Some(RelayAt::Client) {
            return EchoClient::new(channel);
        }
        EchoClient::new(self.shelter(&self.clients, Server::builder().fallback(Relay::new(channel))))
    }

    /// Returns a channel to the sheltered server, which the first call starts.
    fn shelter(&self, on: &LocalDispatcher, server: ServerBuilder) -> Channel {
        let mut sheltered = self.sheltered.borrow_mut();
        let server =
            sheltered.get_or_insert_with(|| server.on(on.handle()).listen("tcp://127.0.0.1:0").start().unwrap());
        Channel::builder(server.address()).on(on.handle()).timeout(AMPLE).connect_lazy().unwrap()
    }

    /// Starts a server, stops the former one, and returns the new port.
    pub(crate) fn restart(self: &Rc<Self>, is_graceful: bool) -> u16 {
        let settings = &self.settings;
        let on = self.servers.handle();
        let mut server =
            Server::builder().on(on.clone()).service(EchoServer::new(Handler(self.witness.clone(), on.clone())));
        if settings.relay == Some(RelayAt::Server) {
            server = Server::builder().on(on).fallback(Relay::new(self.shelter(&self.servers, server)));
        }
        server =
            server.concurrent(settings.is_concurrent).transport(ListenConfig::default().connection(self.connection()));
        server = settings.max_age.into_iter().fold(server, |server, age| server.max_connection_age(age));
        server =
            settings.max_age_grace.into_iter().fold(server, |server, grace| server.max_connection_age_grace(grace));
        server = settings.max_concurrency.into_iter().fold(server, |server, most| server.max_concurrency(most));
        if settings.has_expiring_tokens {
            let witness = self.witness.clone();
            server = server.authenticate(move |token| witness.check_token(token));
            server = server.reauthenticate(Duration::from_millis(300)).grace(Duration::from_millis(100));
        } else if settings.acts.contains(&Act::Token) && settings.relay.is_none() {
            // Each token is another user's. A relay calls with its own, which it takes when a call arrives.
            server = server.authenticate(|token| Ok(index_of(token)));
        }
        if settings.acts.contains(&Act::Intercept) {
            server = server.interceptor(Refuser(self.witness.clone()));
        }
        if settings.has_small_quota {
            // The quota always leaves room for one message of this length.
            server = server.max_message(1 << 20);
        }
        let server = server.listen("auto://127.0.0.1:0").start().unwrap();
        let port = server.address().host_port().unwrap().port;

        if let Some(former) = self.server.replace(Some(server)).filter(|_| is_graceful) {
            let this = self.clone();
            this.stopping.update(|count| count + 1);
            let stop = async move {
                let began = clock::now();
                former.shutdown(GRACE).await;
                let was_paused = this.paused_until.get() > began;
                let is_silent = this.witness.history().has(Harm::Silence, &(began..clock::now()));
                let unread = if is_silent { UNREAD } else { Duration::ZERO };
                let is_late = clock::now() > began + GRACE + unread + CLOSING + SLACK;
                assert!(!is_late || was_paused, "guarantee 5: a graceful stop has outlasted its grace period");
                this.stopping.update(|count| count - 1);
            };
            spawn_local(stop).unwrap();
        }
        port
    }

    /// A concurrent server's methods begin on its workers, and run in place after some quick calls. The clock stands still meanwhile.
    fn leave_workers(&self, port: u16) {
        let channel = Channel::builder(format!("tcp://127.0.0.1:{port}")).on(self.clients.handle());
        let client = EchoClient::new(channel.connect_lazy().unwrap());
        let is_done = Rc::new(Cell::new(false));
        let done = is_done.clone();
        let calling = async move {
            for _ in 0..20 {
                client.echo(EchoRequest::default()).await.unwrap();
                client.list(EchoRequest::default()).await.unwrap().next().await;
            }
            done.set(true);
        };
        self.clients.enter(|| spawn_local(calling)).unwrap();
        while !is_done.get() {
            if !(self.clients.turn() | self.servers.turn()) {
                std::thread::yield_now();
            }
        }
    }

    fn run(&self, at_most: Duration, is_done: impl Fn() -> bool) {
        let end = clock::now() + at_most;
        while clock::now() < end && !is_done() {
            // One process may have written to another whose turn was earlier.
            let idle_for = Some(self.round()).filter(Duration::is_zero).unwrap_or_else(|| self.round());
            clock::advance(idle_for.clamp(Duration::from_micros(1), Duration::from_secs(1)));
        }
    }

    /// Gives each process one turn, and returns how long all of them may sleep.
    fn round(&self) -> Duration {
        let turn = |node: &LocalDispatcher| if node.turn() { Duration::ZERO } else { node.timeout() };
        let clients = || turn(&self.clients);
        let servers = || match self.paused_until.get().saturating_sub(clock::now()) {
            Duration::ZERO => turn(&self.servers),
            left => left,
        };
        let idle_for = if fastrand::bool() { clients().min(servers()) } else { servers().min(clients()) };
        idle_for.min(self.network.borrow_mut().step())
    }
}
