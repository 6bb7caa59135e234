//! The agent: it runs on each host, and carries out the orders of one coordinator at a time.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use measure::Worker;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::watch;
use ucrpc::{Address, CallContext, Code, Server, Status, transport::ClusterKey};

use super::{
    counters::Counters,
    finding::Cause,
    guard::{self, Guard},
    inventory::Inventory,
    protocol::{
        Access, Challenge, Control, ControlServer, Greeting, MAX_MESSAGE, Order, Purpose, Settings, Setup, SignedOrder,
        SignedReply, Step, Task, Ucx, random,
    },
    remote::Remote,
    roster::Roster,
    trial::{Fault, Figures},
};
use crate::{
    doctor::machine::Machine,
    exit::{Exit, Failure},
};

/// How many threads a probe has at most, unless the user chooses.
const DEFAULT_THREADS: usize = 4;

/// A running agent. It stops listening when this is dropped.
pub(super) struct Agent {
    _server: Server,
    shared: Arc<Shared>,
    pub(super) address: SocketAddr,
}

impl Agent {
    /// The first rank of a job has a `roster`, in which the others sign up.
    pub(super) fn start(
        name: &str,
        listen: SocketAddr,
        key: &ClusterKey,
        roster: Option<Arc<Roster>>,
    ) -> Result<Self, Failure> {
        let id = random();
        let shared = Arc::new(Shared {
            id,
            name: name.to_owned(),
            ip: listen.ip(),
            key: key.clone(),
            machine: Machine::new(None),
            started: Instant::now(),
            guard: Mutex::new(Guard::new(id)),
            roster,
            run: watch::Sender::new(None),
        });

        let server = Server::builder()
            .service(ControlServer::new(Service(shared.clone())))
            .max_message(MAX_MESSAGE)
            .listen(Address::Tcp(listen.into()))
            .start()
            .map_err(|error| {
                Failure::new(Exit::Unreachable, error.to_string()).hint("--listen chooses another address")
            })?;

        let port = server.address().host_port().map_or(0, |at| at.port);
        Ok(Self { _server: server, shared, address: SocketAddr::new(listen.ip(), port) })
    }

    /// Resolves when the next run has ended, or to false if none has begun within `limit`.
    pub(super) fn next_run(&self, limit: Duration) -> impl Future<Output = bool> + use<> {
        let mut run = self.shared.run.subscribe();
        async move {
            tokio::time::timeout(limit, run.changed()).await.is_ok() && run.wait_for(Option::is_none).await.is_ok()
        }
    }
}

struct Service(Arc<Shared>);

impl Control for Service {
    async fn greet(&self, _: &mut CallContext, _: Greeting) -> Result<Challenge, Status> {
        Ok(lock(&self.0.guard).challenge(self.0.started.elapsed()))
    }

    async fn execute(&self, context: &mut CallContext, signed: SignedOrder) -> Result<SignedReply, Status> {
        let agent = &self.0;
        let peer =
            context.peer().address().ok_or_else(|| Status::internal("the caller has no address"))?.ip().to_canonical();

        let admitted = lock(&agent.guard).admit(&agent.key, &signed, agent.started.elapsed());
        if let Err(status) = admitted {
            if let Some(roster) = agent.roster.as_ref().filter(|_| status.code() == Code::ERPCAUTH) {
                roster.note_refusal(&signed.json);
            }
            return Err(status);
        }

        let order = serde_json::from_slice(&signed.json)
            .map_err(|error| Status::invalid_argument(format!("the agent is another version of ucrpc: {error}")))?;
        let reply = match order {
            Order::Join(join) => {
                let roster =
                    agent.roster.as_ref().ok_or_else(|| Status::invalid_argument("this agent is no first rank"))?;
                roster.join(join, peer)?;
                json(&())
            }
            Order::Begin(id, settings) => json(&agent.begin(id, settings)?),
            Order::Step(id, step) => agent.step(id, step).await,
        };
        Ok(guard::sign_reply(&agent.key, &signed, reply?))
    }
}

struct Shared {
    /// What its challenges call this agent.
    id: u64,
    name: String,
    ip: IpAddr,
    key: ClusterKey,
    machine: Machine,
    started: Instant,
    guard: Mutex<Guard>,
    roster: Option<Arc<Roster>>,
    run: watch::Sender<Option<Arc<Run>>>,
}

struct Run {
    id: u64,
    settings: Settings,
    expires: Mutex<Instant>,
    ucx: OnceLock<Ucx>,
    probe: Mutex<Option<Arc<Probe>>>,
}

struct Probe {
    port: Option<String>,
    access: Access,
    process: Mutex<Worker>,
}

impl Shared {
    fn begin(self: &Arc<Self>, id: u64, mut settings: Settings) -> Result<Inventory, Status> {
        settings.check().map_err(Status::invalid_argument)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = *settings.threads.get_or_insert(cores.min(DEFAULT_THREADS));

        let expires = Mutex::new(Instant::now() + settings.lease());
        let run = Arc::new(Run { id, settings, expires, ucx: OnceLock::new(), probe: Mutex::default() });
        if !self.run.send_if_modified(|current| Arc::ptr_eq(current.get_or_insert_with(|| run.clone()), &run)) {
            return Err(Status::already_exists("the agent already takes part in a run"));
        }

        let agent = self.clone();
        tokio::spawn(async move {
            while let Some(left) = run.time_left() {
                tokio::time::sleep(left).await;
            }
            agent.end(&run).await;
        });
        Ok(Inventory::read(&self.machine, &self.name, threads))
    }

    async fn end(&self, run: &Arc<Run>) {
        run.stop_probe().await;
        self.run.send_if_modified(|current| current.take_if(|current| Arc::ptr_eq(current, run)).is_some());
    }

    async fn step(&self, id: u64, step: Step) -> Result<Bytes, Status> {
        let run = self.run.borrow().clone().filter(|run| run.id == id);
        let run = run.ok_or_else(|| Status::not_found("the agent has left this run"))?;
        *lock(&run.expires) = Instant::now() + run.settings.lease();

        match step {
            Step::Renew => json(&()),
            Step::Open(port) => json(&self.open(&run, port).await),
            Step::Count => json(&match &run.probe()?.port {
                Some(port) => Counters::read(&self.machine, port),
                None => Counters::of_tcp(&self.machine),
            }),
            Step::Admit => json(&run.probe()?.access),
            Step::Check(peer, purpose) => json(&self.check(&run, &peer, purpose).await),
            Step::Measure => json(&run.ask_probe::<Figures>(Task::Measure).await),
            Step::End => {
                self.end(&run).await;
                json(&())
            }
        }
    }

    async fn open(&self, run: &Run, port: Option<String>) -> Result<Option<Ucx>, String> {
        run.stop_probe().await;

        let mut command = measure::this_program(&["fabric", "--probe"]);
        // The standard output is for answers, and an error is the last line on stderr.
        command
            .env("UCX_LOG_FILE", "stderr")
            .env_remove("RUST_LOG")
            .envs(port.iter().map(|port| ("UCX_NET_DEVICES", port)));
        let setup = Setup {
            key: self.key.to_hex(),
            listen: self.ip,
            uses_rdma: port.is_some(),
            describes_ucx: port.is_some() && run.ucx.get().is_none(),
            settings: run.settings,
        };

        let (probe, ucx) = blocking(move || {
            let mut process = Worker::start(&mut command)?;
            let (access, ucx) = process.ask(&setup, setup.settings.task_limit())?;
            Ok((Probe { port, access, process: Mutex::new(process) }, ucx))
        })
        .await?;
        *lock(&run.probe) = Some(Arc::new(probe));
        if let Some(ucx) = ucx {
            let _ = run.ucx.set(ucx);
        }
        Ok(run.ucx.get().cloned())
    }

    /// Traffic goes only to the host whose agent has just proved the key, and only to the port that it has named.
    async fn check(&self, run: &Run, address: &str, purpose: Purpose) -> Result<(), Fault> {
        let timeout = run.settings.timeout;
        let unreachable =
            |status| Fault::new(Cause::Unreachable, format!("the agents cannot reach each other over TCP: {status}"));
        let peer = Remote::connect(address, &self.key, timeout).await.map_err(unreachable)?;
        if peer.agent_id().await.map_err(unreachable)? == self.id {
            let text =
                format!("{address} leads other hosts to their own agent, so list the host under another address");
            return Err(Fault::new(Cause::Unreachable, text));
        }

        let Access { port, token } = peer.ask(&Order::Step(run.id, Step::Admit), timeout).await.map_err(unreachable)?;

        run.ask_probe(Task::Check { server: SocketAddr::new(peer.ip, port), token, purpose }).await
    }
}

impl Run {
    fn time_left(&self) -> Option<Duration> {
        lock(&self.expires).checked_duration_since(Instant::now())
    }

    fn probe(&self) -> Result<Arc<Probe>, Status> {
        lock(&self.probe).clone().ok_or_else(|| Status::not_found("the agent has no open port"))
    }

    async fn stop_probe(&self) {
        let probe = lock(&self.probe).take();
        let _ = tokio::task::spawn_blocking(move || drop(probe)).await;
    }

    async fn ask_probe<T: DeserializeOwned + Send + 'static>(&self, task: Task) -> Result<T, Fault> {
        let failed = |error: String| Fault::new(Cause::CallsFail, format!("the client's process failed: {error}"));
        let probe = self.probe().map_err(|status| failed(status.to_string()))?;
        let limit = self.settings.task_limit();
        blocking(move || lock(&probe.process).ask(&task, limit)).await.map_err(failed)?
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

fn json(reply: &impl Serialize) -> Result<Bytes, Status> {
    serde_json::to_vec(reply).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
