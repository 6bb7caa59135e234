//! Which dispatchers channels and servers use.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ucrpc_transport::__private::{PerProcess, listen_for_adopted, spawn_with_pool};
use ucrpc_transport::{
    __private::Mutex, Address, Connecting, ConnectionConfig, Dispatcher, DispatcherConfig, Dispatchers, Error,
    ErrorKind, ListenConfig, Listener, Placement, Result, WaitPolicy,
};

/// Which dispatchers run the connections: one, a set, or those of the process.
#[derive(Debug, Clone)]
pub struct Place(Dispatchers);

impl Place {
    /// The dispatchers that all servers of this process share by default: one for each core, at most 4.
    /// The first use starts them. A forked child gets dispatchers of its own, which do not use UCX, because UCX does not
    /// survive a fork.
    ///
    /// # Errors
    ///
    /// If the operating system cannot start them, or the variable `UCRPC_WAIT` is not `adaptive`, `busy` or `event`. The next call
    /// tries again.
    pub fn process() -> Result<Self> {
        static SHARED: Shared<Dispatchers> = Shared::new(Mutex::default);
        of_this_process(&SHARED, || default_set(0, default_config("ucrpc")?)).map(Self::from)
    }

    /// A dispatcher for concurrent servers, whose `index` counts those of [`Self::process`] too. The first use starts it.
    pub(crate) fn additional(index: usize) -> Result<Dispatcher> {
        let first = Self::process()?;
        let additional = additional_dispatchers();
        let mut additional = additional.lock();
        while first.all().len() + additional.len() <= index {
            let next = first.all().len() + additional.len();
            let lender = &first.all()[next % first.all().len()];
            let config = DispatcherConfig::default().name(format!("ucrpc-{next}")).wait(lender.wait_policy());
            let dispatcher = spawn_with_pool(config.ucx(may_use_ucx()), lender.pool())?;
            additional.push(Additional { dispatcher, lender: lender.clone() });
        }
        let mut all = first.all().iter().chain(additional.iter().map(|one| &one.dispatcher));
        Ok(all.nth(index).expect("it has started").clone())
    }

    /// Changes the policy of these dispatchers, and of the additional ones that share their pools.
    pub(crate) fn set_wait_policy(&self, policy: WaitPolicy) {
        self.all().iter().for_each(|dispatcher| dispatcher.set_wait_policy(policy));
        for Additional { dispatcher, lender } in additional_dispatchers().lock().iter() {
            dispatcher.set_wait_policy(lender.wait_policy());
        }
    }

    /// The dispatchers that all channels share by default. If they shared a thread with handlers, one that blocks would stop their calls and timeouts.
    ///
    /// # Errors
    ///
    /// As [`Self::process`].
    #[doc(hidden)]
    pub fn channels() -> Result<Self> {
        static SHARED: Shared<Dispatchers> = Shared::new(Mutex::default);
        of_this_process(&SHARED, || lending_set(0, default_config("ucrpc-client")?)).map(Self::from)
    }

    /// The dispatcher for connections that can wait, such as those of HTTP. All servers of this process share it. It gives
    /// way to the others: the system grants it a tenth of a core if they need the rest.
    ///
    /// # Errors
    ///
    /// As [`Self::process`].
    pub(crate) fn background() -> Result<Dispatcher> {
        static SHARED: Shared<Dispatcher> = Shared::new(Mutex::default);
        of_this_process(&SHARED, || {
            Dispatcher::spawn(
                DispatcherConfig::default().name("ucrpc-http").wait(WaitPolicy::Event).ucx(false).nice(10),
            )
        })
    }

    pub(crate) fn connect(&self, address: &Address, config: ConnectionConfig) -> Connecting {
        self.0.connect(address, config)
    }

    pub(crate) fn listen(&self, address: &Address, config: ListenConfig) -> Result<Listener> {
        self.0.listen(address, config)
    }

    pub(crate) fn listen_on(&self, socket: TcpListener, config: ListenConfig) -> Result<Listener> {
        self.0.listen_on(socket, config)
    }

    pub(crate) fn listen_for_adopted(&self, address: Address, config: ListenConfig) -> Result<Listener> {
        listen_for_adopted(&self.0, address, config)
    }

    /// One of the dispatchers, at random.
    pub fn any(&self) -> &Dispatcher {
        &self.all()[fastrand::usize(..self.all().len())]
    }

    /// Runs a future that needs these dispatchers to its end, and parks this thread between polls.
    ///
    /// # Panics
    ///
    /// On the thread of one of them, because it would wait for itself.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        crate::load::note_blocking();
        assert!(!self.is_current(), "a blocking call on the dispatcher's own thread would wait for itself: use .await");
        ucrpc_transport::park_on(future)
    }

    pub(crate) fn all(&self) -> &[Dispatcher] {
        self.0.all()
    }

    /// The dispatcher for work that belongs to no connection, such as timers and accepting.
    pub(crate) fn home(&self) -> &Dispatcher {
        &self.all()[0]
    }

    /// Whether this thread runs one of the dispatchers.
    pub(crate) fn is_current(&self) -> bool {
        self.all().iter().any(Dispatcher::is_current)
    }
}

/// How many cores this process may use. It follows the CPU affinity and the quota of a container.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Starts dispatchers that let other threads run their loops.
pub(crate) fn lending_set(count: usize, mut config: DispatcherConfig) -> Result<Dispatchers> {
    config.lends = true;
    default_set(count, config)
}

fn default_set(count: usize, config: DispatcherConfig) -> Result<Dispatchers> {
    Dispatchers::spawn(count, &config.ucx(may_use_ucx()), Placement::RoundRobin)
}

/// Returns true in the process that has started the first set. Any other one was forked from it.
pub(crate) fn may_use_ucx() -> bool {
    static FIRST: AtomicU32 = AtomicU32::new(0);
    let process = std::process::id();
    FIRST.compare_exchange(0, process, Ordering::Relaxed, Ordering::Relaxed).err().unwrap_or(process) == process
}

/// The configuration of a default set, with the wait policy that `UCRPC_WAIT` names.
fn default_config(name: &str) -> Result<DispatcherConfig> {
    Ok(DispatcherConfig::default().name(name).wait(default_wait_policy()?))
}

pub(crate) fn default_wait_policy() -> Result<WaitPolicy> {
    Ok(match std::env::var_os("UCRPC_WAIT").unwrap_or_default() {
        text if text.is_empty() || text == "adaptive" => WaitPolicy::default(),
        text if text == "busy" => WaitPolicy::Busy,
        text if text == "event" => WaitPolicy::Event,
        text => {
            let mistake = format!("UCRPC_WAIT must be adaptive, busy or event, not {text:?}");
            return Err(Error::new(ErrorKind::Invalid, mistake));
        }
    })
}

/// A dispatcher for concurrent servers, and the one of [`Place::process`] whose pool and wait policy it has.
struct Additional {
    dispatcher: Dispatcher,
    lender: Dispatcher,
}

fn additional_dispatchers() -> Arc<Mutex<Vec<Additional>>> {
    static SHARED: Shared<Arc<Mutex<Vec<Additional>>>> = Shared::new(Mutex::default);
    let Ok(all) = of_this_process(&SHARED, || Ok::<_, !>(Arc::default()));
    all
}

/// What all of a process share, and the number of that process, which also tells a child that no fork handler has seen.
pub(crate) type Shared<T> = PerProcess<Mutex<Option<(u32, T)>>>;

/// Starts what this process shares, unless it has that already.
pub(crate) fn of_this_process<T: Clone + Send, E>(
    shared: &'static Shared<T>,
    spawn: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let mut shared = shared.get().lock();
    let process = std::process::id();
    if let Some((_, running)) = shared.as_ref().filter(|(of, _)| *of == process) {
        return Ok(running.clone());
    }
    let spawned = spawn()?;
    // A forked child leaves alone what belongs to its parent.
    std::mem::forget(shared.replace((process, spawned.clone())));
    Ok(spawned)
}

/// Types that name an address.
pub trait IntoAddress {
    /// Converts into an address, and applies `UCRPC_TRANSPORT` to `auto://`.
    ///
    /// # Errors
    ///
    /// If it cannot be parsed.
    fn into_address(self) -> Result<Address>;

    /// The address as the program wrote it, for channels that know further schemes.
    #[doc(hidden)]
    fn address_text(&self) -> Option<&str> {
        None
    }
}

impl IntoAddress for Address {
    fn into_address(self) -> Result<Address> {
        self.with_override()
    }
}

impl IntoAddress for &Address {
    fn into_address(self) -> Result<Address> {
        self.clone().with_override()
    }
}

impl IntoAddress for &str {
    fn into_address(self) -> Result<Address> {
        self.parse::<Address>()?.with_override()
    }

    fn address_text(&self) -> Option<&str> {
        Some(self)
    }
}

impl IntoAddress for &String {
    fn into_address(self) -> Result<Address> {
        self.as_str().into_address()
    }

    fn address_text(&self) -> Option<&str> {
        Some(self.as_str())
    }
}

impl IntoAddress for String {
    fn into_address(self) -> Result<Address> {
        self.as_str().into_address()
    }

    fn address_text(&self) -> Option<&str> {
        Some(self.as_str())
    }
}

/// `auto://` with this address.
impl IntoAddress for SocketAddr {
    fn into_address(self) -> Result<Address> {
        Address::Auto(self.into()).with_override()
    }
}

impl From<Dispatcher> for Place {
    fn from(dispatcher: Dispatcher) -> Self {
        Self(Dispatchers::of_one(dispatcher))
    }
}

impl From<&Dispatcher> for Place {
    fn from(dispatcher: &Dispatcher) -> Self {
        dispatcher.clone().into()
    }
}

impl From<Dispatchers> for Place {
    fn from(set: Dispatchers) -> Self {
        Self(set)
    }
}
