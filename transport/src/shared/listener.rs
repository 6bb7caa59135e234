//! The state that a listener's handle shares with its dispatchers.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    fmt,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, MutexGuard, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering, fence},
        mpsc::SyncSender,
    },
    task::Waker,
    time::Instant,
};

use atomic_waker::AtomicWaker;
use bytes::Bytes;
use crossbeam_queue::SegQueue;

use crate::{
    Address, Error, ErrorKind, Result,
    config::ListenConfig,
    growing::Growing,
    lock::Mutex,
    memory::fork,
    proto::{
        hello::{INVITE, OpeningId},
        negotiate::Policy,
    },
    shared::{
        command::Command,
        connection::AppHalf,
        dispatcher::{self, Placement},
        info::TcpAddresses,
        panics::guard,
        placed::{Placed, Staying},
    },
    tcp::{self, Stream},
    tls::{Established, Proof},
    ucx,
};

/// The socket, or its equivalent, on which a listener listens.
pub(crate) enum ListenSocket {
    Stream(tcp::Listener),
    /// The Unix socket of an `auto://` listener, next to its TCP socket.
    Shm(tcp::Listener),
    /// UCX's connection manager.
    Cm(ucx::CmListener),
    /// The application accepts TCP sockets, and [queues](ListenerShared::adopt) them.
    Adopted,
    Mem,
}

/// The random name of the Unix socket on which an `auto://` listener takes processes of this host that share memory. It
/// is in the abstract namespace, so there is no file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShmInvite(pub(crate) [u8; INVITE]);

impl ShmInvite {
    /// # Errors
    /// The system provides no random numbers.
    pub(crate) fn new() -> Result<Self> {
        let mut name = [0; INVITE];
        getrandom::fill(&mut name).map_err(|error| Error::new(ErrorKind::System, error.to_string()))?;
        Ok(Self(name))
    }

    pub(crate) fn path(self) -> PathBuf {
        format!("\0ucrpc-{:032x}", u128::from_be_bytes(self.0)).into()
    }
}

/// Returns the dispatcher with this index, if a listener may have so many.
pub(crate) type MorePlaces = Box<dyn Fn(usize) -> Option<Arc<dispatcher::Shared>> + Send + Sync>;

/// Returns the dispatcher for the next side connection.
pub(crate) type SidePlace = Box<dyn Fn() -> Option<Arc<dispatcher::Shared>> + Send + Sync>;

/// The state that a listener's handle shares with its dispatchers.
pub(crate) struct ListenerShared {
    pub(crate) address: Address,
    pub(crate) invite: Option<ShmInvite>,
    invited: Mutex<HashMap<Proof, Arc<Established>>>,
    /// The TCP connections whose clients are on their way to shared memory. Each is in a handshake.
    pub(crate) origins: Mutex<HashMap<OpeningId, TcpAddresses>>,
    /// Takes the place of the kernel's accept queue, if the application accepts.
    adopted: Mutex<VecDeque<Stream>>,
    pub(crate) config: ListenConfig,
    places: Growing<Arc<dispatcher::Shared>>,
    /// How many of the listener's connections stay on each of them.
    staying: Growing<Staying>,
    pub(crate) more_places: OnceLock<MorePlaces>,
    /// The dispatcher for connections that can wait.
    pub(crate) background: OnceLock<Arc<dispatcher::Shared>>,
    pub(crate) choose_side_place: OnceLock<SidePlace>,
    /// It takes side connections on its own dispatchers instead.
    pub(crate) keeps_sides: AtomicBool,
    /// The dispatchers that have got side connections.
    side_places: Mutex<Vec<Arc<dispatcher::Shared>>>,
    placement: Placement,
    turn: AtomicUsize,
    accepted: SegQueue<AppHalf>,
    /// How many connections `accepted` holds.
    waiting: AtomicUsize,
    pub(crate) handshakes: AtomicUsize,
    /// Clients that are in their handshake or parked, and one more for the sockets until a drain has closed them.
    pending: AtomicUsize,
    drains_since: OnceLock<Instant>,
    /// True if other listeners may have the same socket or port.
    pub(crate) is_shared: AtomicBool,
    /// Whether accepting has stopped for lack of room. Whoever makes room must then tell the dispatcher.
    pub(crate) paused: AtomicBool,
    acceptor: AtomicWaker,
    end: OnceLock<Error>,
}

impl ListenerShared {
    pub(crate) fn new(
        address: Address,
        invite: Option<ShmInvite>,
        config: ListenConfig,
        places: Vec<Arc<dispatcher::Shared>>,
        placement: Placement,
    ) -> Arc<Self> {
        Arc::new(Self {
            address,
            invite,
            invited: Mutex::default(),
            origins: Mutex::default(),
            adopted: Mutex::default(),
            config,
            staying: Growing::new(places.iter().map(|_| Staying::default()).collect::<Vec<_>>()),
            places: Growing::new(places),
            more_places: OnceLock::new(),
            background: OnceLock::new(),
            choose_side_place: OnceLock::new(),
            keeps_sides: AtomicBool::new(false),
            side_places: Mutex::default(),
            placement,
            turn: AtomicUsize::new(0),
            accepted: SegQueue::new(),
            waiting: AtomicUsize::new(0),
            handshakes: AtomicUsize::new(0),
            pending: AtomicUsize::new(1),
            drains_since: OnceLock::new(),
            is_shared: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            acceptor: AtomicWaker::new(),
            end: OnceLock::new(),
        })
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    /// The TLS sessions whose clients are on their way to shared memory, by the hashes of their proofs. Each is in a handshake.
    pub(crate) fn invited(&self) -> MutexGuard<'_, HashMap<Proof, Arc<Established>>> {
        self.invited.lock()
    }

    /// The dispatcher that owns the listening socket.
    pub(crate) fn home(&self) -> &Arc<dispatcher::Shared> {
        &self.places()[0]
    }

    /// The dispatcher for the next connection.
    pub(crate) fn place(&self) -> (&Arc<dispatcher::Shared>, Placed) {
        self.grow_if_all_are_used();
        // In this order, each dispatcher has its count.
        let (places, staying) = (self.places(), self.staying.all());
        // While the first dispatcher has no other connection, passing the socket on would only cost a wake-up.
        let index = if places[0].staying.get() == 0 { 0 } else { self.placement.choose(places, staying, &self.turn) };
        (&places[index], Placed::new(&places[index].staying, Some(&staying[index])))
    }

    fn grow_if_all_are_used(&self) {
        let Some(more) = self.more_places.get().filter(|_| self.drains_since().is_none()) else { return };
        let count = self.places().len();
        let all_are_used = self.staying.all().iter().all(|staying| staying.get() > 0);
        if let Some(place) = all_are_used.then(|| more(count)).flatten() {
            self.staying.add(count, Staying::default());
            self.places.add(count, place);
        }
    }

    /// The dispatcher for a side connection, if the listener takes those.
    pub(crate) fn side_place(&self) -> Option<Arc<dispatcher::Shared>> {
        let place = self.choose_side_place.get()?()?;
        let mut known = self.side_places.lock();
        if known.iter().all(|known| known.id != place.id) {
            known.push(place.clone());
        }
        Some(place)
    }

    /// Each of the dispatchers in turn.
    pub(crate) fn next_in_turn(&self) -> &Arc<dispatcher::Shared> {
        let places = self.places();
        &places[Placement::RoundRobin.choose(places, &[], &self.turn)]
    }

    pub(crate) fn register(&self, waker: &Waker) {
        self.acceptor.register(waker);
    }

    /// Takes a connection that has opened.
    pub(crate) fn take(self: &Arc<Self>) -> Result<Option<AppHalf>> {
        // A drain sets this after it has handed out the last connection.
        let end = self.end.get();
        if let Some(connection) = self.accepted.pop() {
            self.waiting.fetch_sub(1, Ordering::AcqRel);
            self.made_room();
            return Ok(Some(connection));
        }
        end.cloned().map_or(Ok(None), Err)
    }

    /// Tells all dispatchers that the listener takes no new clients.
    pub(crate) fn drain(self: &Arc<Self>) {
        if self.drains_since.set(Instant::now()).is_ok() {
            for place in self.places().iter().chain(&*self.side_places.lock()) {
                place.command(Command::Drain { listener: self.clone() });
            }
        }
    }

    pub(crate) fn drains_since(&self) -> Option<Instant> {
        self.drains_since.get().copied()
    }

    /// Ends a listener that drains, if it waited for nothing else.
    pub(crate) fn one_less_pending(&self) {
        if self.pending.fetch_sub(1, Ordering::AcqRel) == 1 {
            let _ = self.end.set(Error::new(ErrorKind::Closed, "the listener has been drained"));
            guard(&self.home().counters, "a waker", || self.acceptor.wake());
        }
    }

    /// Closes the listener. It hands out no further connections.
    pub(crate) fn close(&self, error: Error) {
        let _ = self.end.set(error);
        // After a fork, the lock may belong to a thread that is not there.
        if !self.home().is_left_behind() {
            self.adopted.lock().clear();
        }
        while self.accepted.pop().is_some() {
            self.waiting.fetch_sub(1, Ordering::AcqRel);
        }
        guard(&self.home().counters, "a waker", || self.acceptor.wake());
    }

    pub(crate) fn hand_out(self: &Arc<Self>, connection: AppHalf) {
        if self.end.get().is_some() {
            return;
        }
        self.waiting.fetch_add(1, Ordering::AcqRel);
        self.accepted.push(connection);
        guard(&self.home().counters, "a waker", || self.acceptor.wake());
    }

    /// A listener that drains is never full: it takes the rest of the kernel's queue, which `backlog` limits.
    pub(crate) fn is_full(&self) -> bool {
        let is_waiting = self.waiting.load(Ordering::Acquire) >= self.config.accept_queue.max(1);
        (is_waiting || self.is_full_of_handshakes()) && self.drains_since().is_none()
    }

    /// Whether the listener is full because of handshakes.
    pub(crate) fn is_full_of_handshakes(&self) -> bool {
        self.handshakes.load(Ordering::Acquire) >= self.config.max_handshakes.max(1)
    }

    /// The dispatchers that serve the listener's connections.
    pub(crate) fn places(&self) -> &[Arc<dispatcher::Shared>] {
        self.places.all()
    }

    fn made_room(self: &Arc<Self>) {
        fence(Ordering::SeqCst);
        if self.paused.load(Ordering::Acquire) && self.paused.swap(false, Ordering::AcqRel) {
            self.home().command(Command::ResumeAccept { listener: self.clone() });
        }
    }

    /// Opens a connection within this process: a pair of sockets. One of them is treated like an accepted socket.
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if the listener is full. Only a kernel's queue could make the client wait.
    pub(crate) fn dial_mem(self: &Arc<Self>) -> Result<Stream> {
        if self.is_full() {
            let text = format!("the listener on {} is full: raise `accept_queue` or `max_handshakes`", self.address);
            return Err(Error::new(ErrorKind::Refused, text));
        }
        let (ours, theirs) = Stream::pair()?;
        self.handshake_begins();
        // In this order, a drain either waits for this client or is seen here.
        if self.drains_since().is_some() {
            self.handshake_over();
            return Err(Error::new(ErrorKind::Refused, format!("nobody listens on {}", self.address)));
        }
        let (place, placed) = self.place();
        place.command(Command::Adopt { listener: self.clone(), stream: theirs, ahead: Bytes::new(), placed });
        Ok(ours)
    }

    /// Queues a socket that the application has accepted.
    pub(crate) fn adopt(self: &Arc<Self>, stream: Stream) -> Result<()> {
        // Under the lock, a drain or a close either finds this socket or is seen here.
        let mut queue = self.adopted.lock();
        if self.drains_since().is_some() || self.end.get().is_some() {
            return Err(Error::new(ErrorKind::Closed, "the listener has stopped"));
        }
        if queue.len() >= self.config.backlog.max(1) as usize {
            return Err(Error::new(ErrorKind::Limit, "too many clients wait for their handshake: raise `backlog`"));
        }
        queue.push_back(stream);
        drop(queue);

        self.home().command(Command::ResumeAccept { listener: self.clone() });
        Ok(())
    }

    /// Takes one adopted socket, as [`tcp::Listener::accept`] does with a budget of one.
    pub(crate) fn accept_adopted(&self, on_accept: impl FnOnce(Stream)) -> tcp::AcceptEnd {
        let Some(stream) = self.adopted.lock().pop_front() else { return tcp::AcceptEnd::Drained };
        on_accept(stream);
        tcp::AcceptEnd::Budget
    }

    pub(crate) fn handshake_begins(&self) {
        self.pending.fetch_add(1, Ordering::AcqRel);
        self.unpark();
    }

    /// Counts a handshake that has ended, whether it succeeded or not.
    pub(crate) fn handshake_over(self: &Arc<Self>) {
        self.park();
        self.one_less_pending();
    }

    /// Takes a silent client out of the number that `max_handshakes` limits.
    pub(crate) fn park(self: &Arc<Self>) {
        self.handshakes.fetch_sub(1, Ordering::AcqRel);
        self.made_room();
    }

    pub(crate) fn unpark(&self) {
        self.handshakes.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn policy(&self) -> Policy {
        match self.address {
            Address::Auto(_) if self.config.ucx => Policy::Auto,
            Address::Ucx(_) if self.config.ucx => Policy::UcxRequired,
            _ => Policy::TcpOnly,
        }
    }
}

impl fmt::Debug for ListenerShared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("address", &self.address).field("end", &self.end.get()).finish_non_exhaustive()
    }
}

/// While this lives, the listener expects a client with TLS on its Unix socket.
pub(crate) struct Expected {
    pub(crate) listener: Arc<ListenerShared>,
    pub(crate) digest: Proof,
}

impl Drop for Expected {
    fn drop(&mut self) {
        self.listener.invited().remove(&self.digest);
    }
}

/// While this lives, the listener knows the TCP addresses of a client that it has invited to its Unix socket.
pub(crate) struct KnownOrigin {
    listener: Arc<ListenerShared>,
    id: OpeningId,
}

impl KnownOrigin {
    pub(crate) fn new(listener: Arc<ListenerShared>, id: OpeningId, addresses: TcpAddresses) -> Self {
        listener.origins.lock().insert(id, addresses);
        Self { listener, id }
    }
}

impl Drop for KnownOrigin {
    fn drop(&mut self) {
        self.listener.origins.lock().remove(&self.id);
    }
}

/// A forked child may go on running a listener's dispatcher, so this is locked only under [`fork::delay`]. No listener is dropped
/// then, because that may need a delay of its own.
static MEM_LISTENERS: Mutex<BTreeMap<String, Weak<ListenerShared>>> = Mutex::new(BTreeMap::new());

/// Registers a `mem://` listener under its name.
pub(crate) fn register_mem(name: &str, listener: &Arc<ListenerShared>) -> Result<()> {
    // It is declared before the guards, so it is dropped after them.
    let holder;
    let _delay = fork::delay();
    let mut listeners = MEM_LISTENERS.lock();
    listeners.retain(|_, weak| weak.strong_count() > 0);
    holder = listeners.get(name).and_then(Weak::upgrade);
    if holder.as_ref().is_some_and(|holder| holder.end.get().is_none()) {
        return Err(Error::new(ErrorKind::Invalid, format!("somebody already listens on mem://{name}")));
    }
    listeners.insert(name.to_owned(), Arc::downgrade(listener));
    Ok(())
}

/// Finds the `mem://` listener with this name.
pub(crate) fn find_mem(name: &str) -> Result<Arc<ListenerShared>> {
    let found = {
        let _delay = fork::delay();
        MEM_LISTENERS.lock().get(name).and_then(Weak::upgrade)
    };
    found
        .filter(|l| l.end.get().is_none())
        .ok_or_else(|| Error::new(ErrorKind::Refused, format!("nobody listens on mem://{name}")))
}

/// Takes the result of a [`CmListen`] back to the thread that waits for it.
pub(crate) type ListenReply = SyncSender<Result<Arc<ListenerShared>>>;

/// The parameters of a listener that only its dispatcher's thread can make.
pub(crate) struct CmListen {
    pub(crate) address: Address,
    pub(crate) at: SocketAddr,
    pub(crate) config: ListenConfig,
    pub(crate) places: Vec<Arc<dispatcher::Shared>>,
    pub(crate) placement: Placement,
}
