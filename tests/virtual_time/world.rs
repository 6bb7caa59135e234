//! The scheduler. Each node is a `LocalDispatcher`. One thread gives them their turns in a seeded order, and moves the
//! clock to the next timer when all are idle.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ucrpc::transport::spawn_local;
use ucrpc::{Channel, ChannelBuilder, Dispatcher, DispatcherConfig, LocalDispatcher, Server, ServerBuilder};

use crate::clock;
use crate::relay::SimulatedRelay;
use crate::service::{EchoClient, EchoServer, Handler, Log, Pace};

/// The time that one turn of all nodes takes.
const ROUND: Duration = Duration::from_micros(1);

/// A task that takes longer than this hangs.
const HANG: Duration = Duration::from_secs(600);

/// How the client reaches the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Network {
    Unix,
    SharedMemory,
    Relayed,
}

/// A server's process.
pub(crate) struct Node {
    pub(crate) server: Option<Server>,
    pub(crate) relay: Option<SimulatedRelay>,
    /// Its loop gets no turn before this time.
    pub(crate) paused_until: Duration,
    /// Where clients connect.
    pub(crate) address: String,
    listen: String,
    local: LocalDispatcher,
}

pub(crate) struct World {
    pub(crate) network: Network,
    pub(crate) nodes: Vec<Node>,
    pub(crate) log: Arc<Log>,
    /// Adds settings to each server that starts.
    pub(crate) configure: fn(ServerBuilder) -> ServerBuilder,
    /// The client's loop gets no turn before this time.
    pub(crate) client_paused_until: Duration,
    client: LocalDispatcher,
}

/// What a task has returned, and after how long.
pub(crate) struct Task<T>(Rc<RefCell<Option<(T, Duration)>>>);

impl World {
    pub(crate) fn new(network: Network) -> Self {
        Self {
            network,
            nodes: Vec::new(),
            log: Arc::default(),
            configure: |server| server,
            client_paused_until: Duration::ZERO,
            client: dispatcher(),
        }
    }

    /// Adds a node whose server has not started, and returns its index.
    pub(crate) fn add_node(&mut self) -> usize {
        let index = self.nodes.len();
        let scheme = if self.network == Network::SharedMemory { "shm" } else { "unix" };
        // Addresses are hashed, so they must not name the folder of this run.
        let socket = format!("/proc/self/cwd/server-{index}");
        let listen = format!("{scheme}://{socket}");

        let mut address = listen.clone();
        let mut relay = None;
        if self.network == Network::Relayed {
            address += "-relay";
            relay = Some(SimulatedRelay::new(&format!("{socket}-relay"), &socket));
        }

        let local = dispatcher();
        self.nodes.push(Node { server: None, relay, paused_until: Duration::ZERO, address, listen, local });
        index
    }

    pub(crate) fn add_server(&mut self, pace: Pace) {
        let index = self.add_node();
        self.start(index, pace);
    }

    pub(crate) fn start(&mut self, index: usize, pace: Pace) {
        let node = &mut self.nodes[index];
        let service = EchoServer::new(Handler { server: index, pace, log: self.log.clone() });
        let server = Server::builder().on(node.local.handle()).service(service).listen(node.listen.as_str());
        node.server = Some((self.configure)(server).start().unwrap());
    }

    /// Stops a server gracefully, or at once if it gets no grace period.
    pub(crate) fn stop(&mut self, index: usize, grace: Option<Duration>) -> Task<()> {
        let node = &mut self.nodes[index];
        let server = node.server.take().expect("the server runs");
        spawn(&node.local, async move {
            if let Some(grace) = grace {
                server.shutdown(grace).await;
            }
            drop(server);
        })
    }

    /// A client of the only node, or of the cluster of all nodes.
    pub(crate) fn client(&self, configure: impl FnOnce(ChannelBuilder) -> ChannelBuilder) -> EchoClient {
        let addresses: Vec<&str> = self.nodes.iter().map(|node| node.address.as_str()).collect();
        let builder = match addresses[..] {
            [only] => Channel::builder(only),
            _ => Channel::cluster(format!("list://{}", addresses.join(","))),
        };
        EchoClient::new(configure(builder).on(self.client.handle()).connect_lazy().unwrap())
    }

    pub(crate) fn client_dispatcher(&self) -> Dispatcher {
        self.client.handle()
    }

    /// Starts a task in the client's process.
    pub(crate) fn spawn<T: 'static>(&self, task: impl IntoFuture<Output = T> + 'static) -> Task<T> {
        spawn(&self.client, task)
    }

    /// Runs until a task has ended, and returns its result and how long it took.
    pub(crate) fn join<T>(&mut self, task: Task<T>) -> (T, Duration) {
        self.run(HANG, || task.0.borrow().is_some());
        task.0.take().expect("the task hangs or has panicked")
    }

    pub(crate) fn block_on<T: 'static>(&mut self, task: impl IntoFuture<Output = T> + 'static) -> (T, Duration) {
        self.join(self.spawn(task))
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        self.run(time, || false);
    }

    fn run(&mut self, at_most: Duration, is_done: impl Fn() -> bool) {
        let end = clock::now() + at_most;
        while clock::now() < end && !is_done() {
            let mut idle_for = self.round();
            if !idle_for.is_zero() {
                // A node may have written to one whose turn was earlier.
                idle_for = self.round();
            }
            if !is_done() {
                clock::advance(idle_for.min(end.saturating_sub(clock::now())).max(ROUND));
            }
        }
    }

    /// Gives each process one turn, and returns how long all of them may sleep.
    fn round(&mut self) -> Duration {
        let mut order: Vec<usize> = (0..=self.nodes.len()).collect();
        fastrand::shuffle(&mut order);

        let mut idle_for = Duration::MAX;
        for index in order {
            idle_for = idle_for.min(match self.nodes.get(index) {
                Some(node) if node.paused_until > clock::now() => node.paused_until - clock::now(),
                Some(node) => turn(&node.local),
                None if self.client_paused_until > clock::now() => self.client_paused_until - clock::now(),
                None => turn(&self.client),
            });
        }
        for relay in self.nodes.iter_mut().filter_map(|node| node.relay.as_mut()) {
            idle_for = idle_for.min(relay.step());
        }
        idle_for
    }
}

fn dispatcher() -> LocalDispatcher {
    LocalDispatcher::new(DispatcherConfig::default().ucx(false)).unwrap()
}

fn turn(local: &LocalDispatcher) -> Duration {
    let has_worked = local.turn();
    let timeout = local.timeout();
    if has_worked { Duration::ZERO } else { timeout }
}

fn spawn<T: 'static>(local: &LocalDispatcher, task: impl IntoFuture<Output = T> + 'static) -> Task<T> {
    let result = Rc::new(RefCell::new(None));
    let of_task = result.clone();
    let timed = async move {
        let began = clock::now();
        let output = task.await;
        of_task.replace(Some((output, clock::now() - began)));
    };
    local.enter(|| spawn_local(timed)).unwrap();
    Task(result)
}
