//! The servers of a cluster as calls see them: a snapshot that never changes, and that the [discovery task](super::discovery) replaces.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use fastrand::Rng;
use rustc_hash::FxHashMap;

use super::choice::{Choice, Load};
use super::endpoint::{Endpoint, ResolveError};
use super::events::DiscoveryEvents;
use super::health::ServerState;
use super::policy::Balance;
use super::ring::Ring;
use crate::call::{Among, RoutingHint};
use crate::client::connection::Conn;
use crate::client::subchannel::{Connector, Found, Picked};
use crate::client::subchannels::{Search, Subchannels};
use crate::{Code, Status};

/// A server, for as long as the list has it.
pub(crate) struct SharedEndpoint {
    pub(crate) entry: Endpoint,
    pub(crate) partition: Option<(u32, u32)>,
    pub(crate) subchannels: Subchannels,
    pub(crate) load: Arc<Load>,
    /// In a long list, a call waits for a connection to it. Each snapshot clears this, and wakes the call.
    pub(crate) is_wanted: AtomicBool,
}

/// A server as it was when the snapshot was made.
#[derive(Clone)]
pub(crate) struct EndpointSnapshot {
    pub(crate) id: u32,
    pub(crate) shared: Arc<SharedEndpoint>,
    /// Its connection, if all calls share one. Calls take it without the subchannel's lock.
    pub(crate) only: Option<Arc<Conn>>,
    pub(crate) state: ServerState,
    /// It is about to open, and worth waiting for.
    pub(crate) is_due: bool,
    /// Its process does not answer. It gets calls only if no other server is open.
    pub(crate) is_paused: bool,
    pub(crate) weight: u32,
    /// Why it is near.
    pub(crate) near: Option<&'static str>,
}

impl EndpointSnapshot {
    pub(crate) fn new(id: u32, shared: Arc<SharedEndpoint>) -> Self {
        Self { id, shared, only: None, state: ServerState::Idle, is_due: true, is_paused: false, weight: 1, near: None }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state == ServerState::Open
    }

    pub(crate) fn subchannels(&self) -> &Subchannels {
        &self.shared.subchannels
    }
}

/// All servers, or those of a partition.
pub(crate) struct View {
    pub(crate) listed: Vec<EndpointSnapshot>,
    pub(crate) open: Choice<EndpointSnapshot>,
    /// Its servers are places in `listed`.
    pub(crate) ring: Arc<Ring>,
    /// Why calls fail, if no server is open or connecting.
    pub(crate) down: Option<Status>,
}

pub(crate) struct Snapshot {
    pub(crate) whole: View,
    /// By the number of partitions, and the partition.
    pub(crate) parts: BTreeMap<(u32, u32), View>,
    /// For each number of partitions that the list has completely, the open weight of the weakest one.
    pub(crate) schemes: Vec<(u32, u64)>,
    /// The place of each id in `whole.listed`.
    pub(crate) places: Arc<FxHashMap<u32, usize>>,
    /// Servers that the list has dropped, and that still have calls.
    pub(crate) leaving: Vec<EndpointSnapshot>,
    /// Why the latest list was not taken.
    pub(crate) refusal: Option<ResolveError>,
    /// The most servers with a connection, if the list is [long](super::limit). Calls then leave it to the discovery task to connect.
    pub(crate) limit: Option<usize>,
}

impl Snapshot {
    pub(crate) fn empty(down: Option<Status>) -> Self {
        let open = Choice::new(Vec::new(), &mut Rng::new());
        Self {
            whole: View { listed: Vec::new(), open, ring: Arc::default(), down },
            parts: BTreeMap::new(),
            schemes: Vec::new(),
            places: Arc::default(),
            leaving: Vec::new(),
            refusal: None,
            limit: None,
        }
    }

    pub(crate) fn view(&self, among: Among) -> Option<&View> {
        match among {
            Among::Partition { index, of } if !self.whole.listed.is_empty() => self.parts.get(&(of, index)),
            _ => Some(&self.whole),
        }
    }

    /// The server of a call that [is addressed](RoutingHint::is_addressed). Of several with its address, those with its scheme come
    /// first, and among them an open one.
    fn addressed(&self, routing: &RoutingHint) -> Option<&EndpointSnapshot> {
        match (routing.server.as_deref(), routing.among) {
            (Some(Ok(address)), _) => {
                let there = self.whole.listed.iter().filter(|server| server.shared.entry.is_at(address));
                there.min_by_key(|server| (server.shared.entry.address.scheme() != address.scheme(), !server.is_open()))
            }
            (None, Among::Server(id)) => self.places.get(&id).map(|place| &self.whole.listed[*place]),
            _ => None,
        }
    }
}

pub(crate) struct EndpointSet {
    /// Held only to read or swap the pointer, or to draw two servers. `arc-swap` takes more instructions.
    snapshot: RwLock<Arc<Snapshot>>,
    pub(crate) balance: Balance,
    pub(crate) events: Arc<DiscoveryEvents>,
}

impl EndpointSet {
    pub(crate) fn new(balance: Balance) -> Self {
        let snapshot = RwLock::new(Arc::new(Snapshot::empty(None)));
        Self { snapshot, balance, events: Arc::default() }
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn publish(&self, snapshot: Snapshot) {
        let snapshot = Arc::new(snapshot);
        let _before = std::mem::replace(&mut *self.snapshot.write().unwrap_or_else(PoisonError::into_inner), snapshot);
    }

    /// The snapshot, for a call. Calls keep the discovery task awake.
    #[inline]
    pub(crate) fn snapshot_for_call(&self) -> Arc<Snapshot> {
        self.events.notify_call();
        self.snapshot()
    }

    /// Returns true if a server that the snapshot lists as connected can take a call now.
    #[inline]
    fn is_free(&self, server: &EndpointSnapshot) -> bool {
        let is_open = server.only.as_ref().map_or_else(|| server.subchannels().any_open(), |conn| conn.takes_calls());
        if !is_open {
            self.events.notify_change();
        }
        is_open && (server.only.is_some() || server.subchannels().any_free())
    }

    /// Asks for a connection to a server of a long list. Returns false if it has one, is opening one, or is down.
    fn want(&self, snapshot: &Snapshot, server: &EndpointSnapshot) -> bool {
        let lacks =
            snapshot.limit.is_some() && server.subchannels().best().is_some_and(|best| best.state.wants_connection());
        if lacks {
            server.shared.is_wanted.store(true, Ordering::Relaxed);
            self.events.notify_change();
        }
        lacks
    }

    /// Returns true if a server that the call has not tried is about to open. In a long list, this asks for one.
    fn expects_one(&self, snapshot: &Snapshot, view: &View, search: &Search) -> bool {
        let (before, after) = view.listed.split_at(fastrand::usize(..=view.listed.len()));
        let due = || after.iter().chain(before).filter(|server| server.is_due && !search.has_tried(server.id));
        let server =
            due().find(|server| snapshot.limit.is_none() || !server.state.wants_connection()).or_else(|| due().next());
        server.inspect(|server| _ = self.want(snapshot, server)).is_some()
    }

    /// Returns true if a call can go to a server that is open and not paused.
    #[cold]
    pub(crate) fn has_running_server(&self, routing: &RoutingHint) -> bool {
        let runs = |server: &EndpointSnapshot| server.is_open() && !server.subchannels().is_paused();
        !routing.is_addressed() && self.snapshot().view(routing.among).is_some_and(|view| view.listed.iter().any(runs))
    }

    /// Picks an open connection for the first attempt of a call.
    #[inline]
    pub(crate) fn pick_first(&self, inner: &dyn Connector, for_stream: bool, routing: &RoutingHint) -> Option<Picked> {
        let is_usual =
            matches!((self.balance, routing.among, &routing.server), (Balance::P2c, Among::All, None)) && !for_stream;
        match if is_usual { self.pick_usual() } else { None } {
            None => self.pick(inner, &mut Search::new(for_stream), routing),
            picked => picked,
        }
    }

    /// The connection to the better of two servers. `benches/instructions` counts this.
    #[inline(never)]
    fn pick_usual(&self) -> Option<Picked> {
        self.events.notify_call();
        let snapshot = self.snapshot.read().ok()?;
        let better = snapshot.whole.open.better_of_any_two(fastrand::u64(..))?;
        let conn = better.server.only.as_ref().filter(|conn| conn.takes_calls() && !better.load.is_outlier())?;
        let mut picked = Picked::new(conn.clone(), better.server.id);
        picked.is_timed = Some(better.load.begin());
        Some(picked)
    }

    /// Picks an open connection to a server that the call has not tried.
    #[inline(never)]
    pub(crate) fn pick(&self, inner: &dyn Connector, search: &mut Search, routing: &RoutingHint) -> Option<Picked> {
        let snapshot = self.snapshot_for_call();
        let server = if routing.is_addressed() {
            snapshot.addressed(routing).filter(|server| !search.has_tried(server.id))
        } else {
            self.choose(inner, snapshot.view(routing.among)?, search, routing.code)
        };
        let server = server?;
        if !server.is_open() || !self.is_free(server) {
            self.want(&snapshot, server);
            return None;
        }
        let picked = match &server.only {
            Some(conn) if !search.for_stream => Picked::new(conn.clone(), server.id),
            _ => server.subchannels().pick_next(inner, &mut search.anew())?,
        };
        Some(self.begin(picked, server, search, routing))
    }

    /// Counts an attempt as in flight at its server.
    fn begin(&self, mut picked: Picked, server: &EndpointSnapshot, search: &mut Search, hint: &RoutingHint) -> Picked {
        search.add(server.id);
        (picked.tried, picked.is_timed) = (server.id, Some(server.shared.load.begin()));
        picked.is_addressed = hint.is_addressed();
        if let (Balance::Ring(_), Some(code)) = (self.balance, hint.code) {
            picked.key = (code % u32::from(u16::MAX)) as u16 + 1;
        }
        if search.for_stream {
            picked.conn.subchannel.has_streamed.store(true, Ordering::Relaxed);
        }
        picked
    }

    /// Chooses a server that the call has not tried. On a ring, the call may have to wait for it.
    fn choose<'a>(
        &self,
        inner: &dyn Connector,
        view: &'a View,
        search: &Search,
        code: Option<u32>,
    ) -> Option<&'a EndpointSnapshot> {
        let is_untried = |server: &EndpointSnapshot| !search.has_tried(server.id);
        if let Balance::Ring(_) = self.balance {
            let code = code.filter(|_| !view.open.all().is_empty())?;
            let fits = |server: &&EndpointSnapshot| is_untried(server) && (server.is_due || server.is_open());
            let along = || view.ring.from(code).map(|place| &view.listed[place]).filter(fits);
            let running = || along().filter(|server| !server.is_paused);
            let usual = running().find(|server| !server.shared.load.is_ejected());
            return usual.or_else(|| running().next()).or_else(|| along().next());
        }
        let choose = |needs_capacity: bool| {
            let is_full = |all: &Subchannels| all.streams() / all.all.len() >= inner.max_streams();
            let is_free = |server: &EndpointSnapshot| {
                is_untried(server) && self.is_free(server) && !(needs_capacity && is_full(server.subchannels()))
            };
            match self.balance {
                Balance::P2c => view.open.better_of_two(&mut Rng::new(), is_free),
                // Only new calls advance the turn. If hedges did too, each call would start with the same server.
                Balance::Turns if search.is_new() => view.open.in_turn(&mut Rng::new(), is_free),
                _ => view.open.by_weight(&mut Rng::new(), is_free),
            }
        };
        // If all servers have their most streams, opening another one fails with the reason.
        choose(search.for_stream).or_else(|| search.for_stream.then(|| choose(false))?).map(|chosen| &chosen.server)
    }

    /// A connection for one more attempt, or why there is none. Servers that the call has not tried come first.
    pub(crate) fn find(&self, inner: &dyn Connector, search: &mut Search, routing: &RoutingHint, waiter: u64) -> Found {
        let snapshot = &*self.snapshot_for_call();
        let ask = |server: &EndpointSnapshot, search: &mut Search| {
            if self.want(snapshot, server) {
                return Found::Opening;
            }
            let found = server.subchannels().find(inner, &mut search.anew(), waiter);
            if let Found::Open(open) = found { Found::Open(self.begin(open, server, search, routing)) } else { found }
        };
        if routing.is_addressed() {
            return match snapshot.addressed(routing) {
                Some(server) => ask(server, search),
                None if routing.server.is_none() => {
                    Found::Down(Status::new(Code::ENODATA, "the server has left the list"))
                }
                // The first list may still be on its way.
                None if snapshot.whole.listed.is_empty() => without_server(inner, snapshot.whole.down.as_ref()),
                None => Found::Down(not_listed()),
            };
        }
        if matches!(self.balance, Balance::Ring(_)) && routing.code.is_none() {
            return Found::Down(Status::new(Code::EINVAL, "a call over a ring needs a `key` or a `request_code`"));
        }
        let Some(view) = snapshot.view(routing.among) else {
            let missing = Status::new(Code::ENODATA, "the list has no server of this partition");
            return without_server(inner, Some(&missing));
        };
        if view.open.all().is_empty() {
            if snapshot.limit.is_some() && !matches!(routing.among, Among::All) {
                self.expects_one(snapshot, view, &search.anew());
            }
            return without_server(inner, view.down.as_ref());
        }
        let server = match self.choose(inner, view, search, routing.code) {
            None if search.is_new() => None,
            None if self.expects_one(snapshot, view, search) => return Found::Opening,
            None => self.choose(inner, view, &search.anew(), routing.code),
            untried => untried,
        };
        // If the snapshot is out of date, the next one wakes the call.
        match server.filter(|server| server.is_due || self.is_free(server)).map(|server| ask(server, search)) {
            None | Some(Found::Down(_)) => Found::Taken,
            Some(found) => found,
        }
    }
}

/// The error of a call that has chosen a server which its channel does not have.
pub(super) fn not_listed() -> Status {
    Status::new(Code::ENODATA, "the channel has no server with the call's address: choose one that it lists")
}

/// What a call finds in a cluster without an open server. `down` says why none is about to open.
pub(crate) fn without_server(inner: &dyn Connector, down: Option<&Status>) -> Found {
    let ends_call = |status: &&Status| !inner.waits_for_ready() || status.code() == Code::ECLOSE;
    down.filter(ends_call).cloned().map_or(Found::Opening, Found::Down)
}

impl Drop for EndpointSet {
    fn drop(&mut self) {
        self.events.wake();
    }
}
