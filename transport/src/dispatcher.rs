//! Dispatchers as the application holds them: threads that drive sockets, UCX and local tasks.

use std::{
    fmt,
    future::Future,
    net::TcpListener,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use crate::{
    Address, Error, ErrorKind, Pool, Result,
    config::{ConnectionConfig, DispatcherConfig, ListenConfig, WaitPolicy},
    connection::connecting::Connecting,
    driver::{current, current as driver, run::Runner},
    listener::Listener,
    resolve,
    shared::{
        command::Command,
        connection,
        dispatcher::{ARMED, DROPPED, Placement, Shared, SleepState, encode},
        load::Meter,
        tasks,
    },
    stats::DispatcherStats,
};

/// A thread that drives connections, and runs the handlers of their calls. Clones of this handle share it, and any thread
/// may use them.
///
/// Dropping the handles does not stop the dispatcher, because connections and listeners go on without them. Call
/// [`Dispatcher::shutdown`] for that.
///
/// # Starting UCX
///
/// A dispatcher starts UCX when its first connection needs it, on a separate thread.
///
/// | connection | how long each side waits for its UCX |
/// |---|---|
/// | `auto://`, with the defaults of channels and servers | 15 s |
/// | `auto://`, if you have set `connect_timeout` or a `Keepalive`, or use connections without RPC | up to half of `connect_timeout`, which is 5 s by default |
/// | `ucx://`, which has no fallback | until the attempt to connect times out |
///
/// Two steps do block the dispatcher's thread:
///
/// - If the process first needs UCX for `ucx://` or with `Lanes::All`, the dispatcher loads the library itself. That happens only
///   once.
/// - If one of the dispatcher's own tasks listens on `ucx+cm://`, `listen` blocks until UCX has started.
///
/// From UCX 1.21 on, ucrpc passes most of its defaults for UCX's settings directly to its own UCX contexts. The defaults for
/// signals and logging become environment variables of the process instead, because UCX reads them while it is
/// being loaded. With an older UCX, the defaults for single transports become variables too. Child processes inherit these
/// variables, and ucrpc can set them even while other threads read the environment.
///
/// # Ports that come and go
///
/// If the RDMA ports have changed, a new connection gets another UCX context and worker.
///
/// - A worker stays, with its locked memory, for as long as it has connections. If another worker does not fit under the limit on
///   locked memory, new connections cannot use a port that has come up, and they use TCP after a port has gone down.
/// - The pool's regions and each `MemoryRegion` are registered once more for each context that transfers them.
/// - A process keeps at most 16 contexts, one for each set of ports that it has seen, and 64 for the paths that `auto://` has chosen.
#[derive(Clone)]
pub struct Dispatcher {
    pub(crate) shared: Arc<Shared>,
}

impl Dispatcher {
    /// Starts a dispatcher on a thread of its own.
    ///
    /// # Errors
    /// If descriptors or threads have run out, or if the CPU to pin to does not exist.
    pub fn spawn(config: DispatcherConfig) -> Result<Self> {
        Self::spawn_with(config, None)
    }

    /// Without a `pool`, the dispatcher gets one of its own.
    pub(crate) fn spawn_with(config: DispatcherConfig, pool: Option<Pool>) -> Result<Self> {
        let (tell, hear) = std::sync::mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name(config.name.clone()).stack_size(config.stack_size);
        let body = move || match Runner::new(config, pool).and_then(|runner| Ok((runner.lender()?, runner))) {
            Ok((lender, runner)) => {
                let _ = tell.send(Ok(Self { shared: runner.shared().clone() }));
                runner.run(lender);
            }
            Err(error) => {
                let _ = tell.send(Err(error));
            }
        };
        let thread = thread.spawn(body).map_err(|e| Error::from_io("dispatcher thread", &e))?;
        let dispatcher: Self =
            hear.recv().map_err(|_| Error::new(ErrorKind::Stopped, "the dispatcher thread ended at once"))??;
        *dispatcher.shared.thread.lock() = Some(thread);
        Ok(dispatcher)
    }

    /// Starts to open a connection. Await the result, or take the connection while it opens.
    ///
    /// Another thread looks up host names.
    pub fn connect(&self, address: impl TryInto<Address, Error: Into<Error>>, config: ConnectionConfig) -> Connecting {
        let (connection, half) = connection::pair(self.shared.clone(), config);
        match address.try_into() {
            Ok(address) => resolve::connect(&self.shared, address, half),
            Err(error) => half.shared.finish(error.into()),
        }
        Connecting::new(connection.into())
    }

    /// Listens on an address. One TCP port serves `tcp://`, `ucx://` and `auto://` clients, but a listener on `tcp://`
    /// does not offer UCX.
    ///
    /// For `ucx+cm://`, this call waits up to 10 s for the dispatcher's thread, which must make the listener.
    ///
    /// # Errors
    /// If the address can't be bound.
    pub fn listen(&self, address: impl TryInto<Address, Error: Into<Error>>, config: ListenConfig) -> Result<Listener> {
        Listener::bind(vec![self.clone()], Placement::RoundRobin, address.try_into().map_err(Into::into)?, None, config)
    }

    /// Listens at `auto://` on a TCP socket that listens already, for example one from systemd.
    ///
    /// # Errors
    /// Of the operating system.
    pub fn listen_on(&self, socket: TcpListener, config: ListenConfig) -> Result<Listener> {
        Listener::on(vec![self.clone()], Placement::RoundRobin, socket, config)
    }

    /// Runs a task on the dispatcher's thread. `make` is called there, so that its future need not be `Send`.
    ///
    /// The task must not block, because everything on this dispatcher would wait for it. A panic ends only this task.
    /// It is logged, and counted in [`DispatcherStats::panics`].
    pub fn spawn_task<F, Fut>(&self, make: F)
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        self.shared.command(Command::Spawn(Box::new(move || Box::pin(make()))));
    }

    /// Returns a future that runs this dispatcher's loop in place of its thread, as far as that [lends](DispatcherConfig::lends) it.
    /// Call this once, inside a tokio runtime, and spawn the future there. It ends with the runtime.
    ///
    /// # Errors
    /// If the dispatcher does not lend its loop or has stopped, or if tokio cannot watch its descriptor.
    ///
    /// # Panics
    /// Outside a tokio runtime with I/O enabled.
    #[doc(hidden)]
    pub fn host(&self) -> Result<impl Future<Output = ()> + Send + use<>> {
        crate::driver::host::host(self.shared.clone(), None)
    }

    /// Returns a future that is ready at `at`. Any thread may poll it.
    pub fn sleep_until(&self, at: Instant) -> Sleep {
        Sleep { dispatcher: self.shared.clone(), at, state: None, registered: None }
    }

    /// The dispatcher that runs on this thread, if there is one.
    pub fn current() -> Option<Self> {
        current::current_shared().map(|shared| Self { shared })
    }

    /// Whether the dispatcher runs on this thread.
    #[inline]
    pub fn is_current(&self) -> bool {
        tasks::is_current(self.shared.id)
    }

    /// Changes how the dispatcher waits for work. Any thread may call this at any time.
    pub fn set_wait_policy(&self, policy: WaitPolicy) {
        self.shared.wait.store(encode(policy), Ordering::Relaxed);
        self.shared.nudge();
    }

    /// How the dispatcher waits for work.
    pub fn wait_policy(&self) -> WaitPolicy {
        self.shared.wait_policy()
    }

    /// The dispatcher's counters.
    pub fn stats(&self) -> DispatcherStats {
        self.shared.counters.snapshot()
    }

    /// Measures [`busy_time`](Self::busy_time) from now on. The dispatcher then reads the clock in each turn of its loop, and
    /// polls its sockets at least after each 100 us of work.
    pub fn measure_load(&self) {
        self.shared.load.get_or_init(|| Box::new(Meter::new(Instant::now())));
        self.shared.nudge();
    }

    /// How long the dispatcher has had work since [`measure_load`](Self::measure_load), or `None` without it. A task that blocks
    /// counts as work. Spinning and sleeping do not.
    pub fn busy_time(&self) -> Option<Duration> {
        self.shared.load.get().map(|meter| meter.busy(Instant::now()))
    }

    /// The dispatcher's buffer pool.
    pub fn pool(&self) -> &Pool {
        &self.shared.pool
    }

    /// A number that identifies the dispatcher within this process.
    pub fn id(&self) -> u64 {
        self.shared.id
    }

    /// The dispatcher's name.
    pub fn name(&self) -> &str {
        &self.shared.config.name
    }

    /// Stops the dispatcher. Its connections end with [`ErrorKind::Stopped`], and frames in their queues are lost, so
    /// close the connections before. Only [streams of bytes](crate::Connection::into_bytes) are closed first, and still send
    /// what was written, unless their peers take nothing for 10 s. Waits for the dispatcher's thread, unless this is that
    /// thread.
    pub fn shutdown(&self) {
        self.shared.stop();
        let thread = self.shared.thread.lock().take();
        if let Some(thread) = thread
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            log!(error, dispatcher = self.shared.id, "the dispatcher thread panicked");
        }
    }
}

impl AsRef<Shared> for Dispatcher {
    fn as_ref(&self) -> &Shared {
        &self.shared
    }
}

impl fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatcher").field("id", &self.id()).field("name", &self.name()).finish_non_exhaustive()
    }
}

/// Several dispatchers, for programs that need more than one core. They share the connections.
#[derive(Debug, Clone)]
pub struct Dispatchers {
    all: Arc<[Dispatcher]>,
    placement: Placement,
    turn: Arc<AtomicUsize>,
}

impl Dispatchers {
    /// Starts `count` dispatchers (0: the number of cores, at most 4) with threads of their own.
    ///
    /// With [`DispatcherConfig::pin`] set to `n`, they are pinned to the CPUs `n`, `n + 1` and so on.
    ///
    /// # Errors
    /// The same as [`Dispatcher::spawn`]. Dispatchers that were already started are stopped again.
    pub fn spawn(count: usize, config: &DispatcherConfig, placement: Placement) -> Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, |n| n.get());
        let count = if count == 0 { cores.min(4) } else { count };
        let mut all = Vec::new();
        for i in 0..count {
            let mut config = config.clone();
            config.pin = config.pin.map(|first| first + i);
            config.name = format!("{}-{i}", config.name);
            match Dispatcher::spawn(config) {
                Ok(dispatcher) => all.push(dispatcher),
                Err(error) => {
                    all.iter().for_each(Dispatcher::shutdown);
                    return Err(error);
                }
            }
        }
        Ok(Self { all: all.into(), placement, turn: Arc::default() })
    }

    /// A set that has only this dispatcher.
    #[doc(hidden)]
    pub fn of_one(dispatcher: Dispatcher) -> Self {
        Self { all: [dispatcher].into(), placement: Placement::RoundRobin, turn: Arc::default() }
    }

    /// Opens a connection on the dispatcher that the placement chooses.
    pub fn connect(&self, address: impl TryInto<Address, Error: Into<Error>>, config: ConnectionConfig) -> Connecting {
        self.all[self.placement.choose(&self.all, &[], &self.turn)].connect(address, config)
    }

    /// Listens on the first dispatcher. The placement distributes the accepted connections, except those of
    /// `ucx+cm://`, which stay with the first dispatcher.
    ///
    /// # Errors
    /// As [`Dispatcher::listen`].
    pub fn listen(&self, address: impl TryInto<Address, Error: Into<Error>>, config: ListenConfig) -> Result<Listener> {
        Listener::bind(self.all.to_vec(), self.placement, address.try_into().map_err(Into::into)?, None, config)
    }

    /// As [`Dispatcher::listen_on`]. Accepted connections go where the placement says.
    ///
    /// # Errors
    /// As `Dispatcher::listen_on`.
    pub fn listen_on(&self, socket: TcpListener, config: ListenConfig) -> Result<Listener> {
        Listener::on(self.all.to_vec(), self.placement, socket, config)
    }

    /// See [`crate::__private::listen_for_adopted`].
    pub(crate) fn listen_for_adopted(&self, address: Address, config: ListenConfig) -> Result<Listener> {
        Listener::adopting(&self.all, self.placement, address, config)
    }

    /// The dispatchers.
    pub fn all(&self) -> &[Dispatcher] {
        &self.all
    }

    /// Stops all dispatchers.
    pub fn shutdown(&self) {
        self.all.iter().for_each(|d| d.shared.stop());
        self.all.iter().for_each(Dispatcher::shutdown);
    }
}

/// The future that [`Dispatcher::sleep_until`] returns.
///
/// If the dispatcher has stopped, it is ready at once.
///
/// # Cancel safety
/// Dropping it cancels the timer.
#[must_use = "futures do nothing unless awaited"]
pub struct Sleep {
    dispatcher: Arc<Shared>,
    at: Instant,
    state: Option<Arc<SleepState>>,
    /// The waker that `state` has. Comparing with it saves two atomic operations in each poll.
    registered: Option<std::task::Waker>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let state = match &this.state {
            Some(state) => state,
            None => {
                let state = this.state.insert(SleepState::new(this.at));
                state.waker.register(cx.waker());
                driver::sleep(&this.dispatcher, state, true);
                state
            }
        };
        if state.is_fired() {
            return Poll::Ready(());
        }
        if !this.registered.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
            state.waker.register(this.registered.insert(cx.waker().clone()));
        }
        if state.is_fired() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(state) = &self.state {
            drop(state.waker.take());
            // A command that is still on its way finds out by itself.
            if state.stage.swap(DROPPED, Ordering::AcqRel) == ARMED {
                driver::sleep(&self.dispatcher, state, false);
            }
        }
    }
}

impl fmt::Debug for Sleep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sleep").field("at", &self.at).finish_non_exhaustive()
    }
}
