//! Which dispatchers channels and servers use.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use ucrpc_transport::{
    Address, Connecting, ConnectionConfig, Dispatcher, DispatcherConfig, Dispatchers, ListenConfig, Listener,
    Placement, Result, WaitPolicy, lock::Mutex,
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
    /// If the operating system cannot start them. The next call tries again.
    pub fn process() -> Result<Self> {
        static SHARED: Shared<Dispatchers> = Shared::new(None);
        of_this_process(&SHARED, || default_set(0, DispatcherConfig::default().name("ucrpc"))).map(Self::from)
    }

    /// The same for channels. If they shared a thread with handlers, one that blocks would stop their calls and timeouts.
    ///
    /// # Errors
    ///
    /// As [`Self::process`].
    #[doc(hidden)]
    pub fn channels() -> Result<Self> {
        static SHARED: Shared<Dispatchers> = Shared::new(None);
        of_this_process(&SHARED, || lending_set(0, DispatcherConfig::default().name("ucrpc-client"))).map(Self::from)
    }

    /// The dispatcher for connections that can wait, such as those of HTTP. All servers of this process share it. It gives
    /// way to the others: the system grants it a tenth of a core if they need the rest.
    ///
    /// # Errors
    ///
    /// As [`Self::process`].
    pub(crate) fn background() -> Result<Dispatcher> {
        static SHARED: Shared<Dispatcher> = Shared::new(None);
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

/// Starts dispatchers that let other threads run their loops.
pub(crate) fn lending_set(count: usize, mut config: DispatcherConfig) -> Result<Dispatchers> {
    config.lends = true;
    default_set(count, config)
}

fn default_set(count: usize, config: DispatcherConfig) -> Result<Dispatchers> {
    /// The process that has started the first set. Any other one was forked from it.
    static FIRST: AtomicU32 = AtomicU32::new(0);
    let process = std::process::id();
    let first = FIRST.compare_exchange(0, process, Ordering::Relaxed, Ordering::Relaxed).err().unwrap_or(process);
    Dispatchers::spawn(count, &config.ucx(first == process), Placement::RoundRobin)
}

/// What all of a process share, and the number of that process.
pub(crate) type Shared<T> = Mutex<Option<(u32, T)>>;

/// Starts what this process shares, unless it has that already.
pub(crate) fn of_this_process<T: Clone, E>(shared: &Shared<T>, spawn: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let mut shared = shared.lock();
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
