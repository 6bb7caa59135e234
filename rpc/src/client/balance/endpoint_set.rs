//! The servers of a cluster as calls see them: a snapshot that never changes, and that the [discovery task](super::discovery) replaces.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};

use fastrand::Rng;
use rustc_hash::FxHashMap;

use super::choice::{Choice, Load};
use super::endpoint::{Endpoint, ResolveError};
use super::events::DiscoveryEvents;
use super::health::ServerState;
use super::policy::Balance;
use super::published::{Published, Seen};
use super::ring::Ring;
use super::subchannel::{Connector, Found, Picked};
use super::subchannels::{Search, Subchannels};
use crate::call::{Among, RoutingHint};
use crate::client::connection::Conn;
use crate::cluster::lock;
use crate::{Code, Status};

thread_local!(static TABLES: Seen<Snapshot> = const { RefCell::new(Vec::new()) });

/// A server, for as long as the list has it.
pub(crate) struct SharedEndpoint {
    pub(crate) endpoint: Endpoint,
    pub(crate) partition: Option<(u32, u32)>,
    pub(crate) subchannels: Subchannels,
    pub(crate) load: Arc<Load>,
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
        }
    }

    fn view(&self, among: Among) -> Option<&View> {
        match among {
            Among::Partition { index, of } if !self.whole.listed.is_empty() => self.parts.get(&(of, index)),
            _ => Some(&self.whole),
        }
    }

    fn endpoint(&self, id: u32) -> Option<&EndpointSnapshot> {
        self.places.get(&id).map(|place| &self.whole.listed[*place])
    }
}

pub(crate) struct EndpointSet {
    snapshot: Published<Snapshot>,
    balance: Balance,
    pub(crate) events: Arc<DiscoveryEvents>,
    /// Who waits for the next snapshot, by the number of the call.
    waiters: Mutex<BTreeMap<u64, Waker>>,
}

impl EndpointSet {
    pub(crate) fn new(balance: Balance) -> Self {
        Self {
            snapshot: Published::new(Snapshot::empty(None)),
            balance,
            events: Arc::default(),
            waiters: Mutex::default(),
        }
    }

    #[inline(always)]
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.get(&TABLES)
    }

    pub(crate) fn publish(&self, snapshot: Snapshot) {
        self.snapshot.replace(snapshot);
        let waiters = std::mem::take(&mut *lock(&self.waiters));
        waiters.into_values().for_each(Waker::wake);
    }

    /// The snapshot. The next one wakes the call, unless it [stops waiting](Self::stop_waiting).
    pub(crate) fn watch(&self, call: u64, cx: &Context<'_>) -> Arc<Snapshot> {
        self.events.notify_call();
        // Dropped outside the lock, because a waker may be the last owner of a task.
        let before = lock(&self.waiters).insert(call, cx.waker().clone());
        drop(before);
        self.snapshot()
    }

    pub(crate) fn stop_waiting(&self, call: u64) {
        let waker = lock(&self.waiters).remove(&call);
        drop(waker);
    }

    /// Whether a server that was open can take a call now.
    #[inline]
    fn is_free(&self, endpoint: &EndpointSnapshot) -> bool {
        let is_open =
            endpoint.only.as_ref().map_or_else(|| endpoint.shared.subchannels.any_open(), |conn| conn.takes_calls());
        if !is_open {
            self.events.notify_change();
        }
        is_open && (endpoint.only.is_some() || endpoint.shared.subchannels.any_free())
    }

    /// Returns true if a call can go to a server that is open and not paused.
    #[cold]
    pub(crate) fn has_running_server(&self, routing: &RoutingHint) -> bool {
        let runs = |endpoint: &EndpointSnapshot| {
            endpoint.state == ServerState::Open && !endpoint.shared.subchannels.is_paused()
        };
        !matches!(routing.among, Among::Server(_))
            && self.snapshot().view(routing.among).is_some_and(|view| view.listed.iter().any(runs))
    }

    /// Picks an open connection for the first attempt of a call.
    #[inline(always)]
    pub(crate) fn pick_first(&self, inner: &dyn Connector, for_stream: bool, routing: &RoutingHint) -> Option<Picked> {
        let is_usual = matches!((self.balance, routing.among), (Balance::P2c, Among::All)) && !for_stream;
        match if is_usual { self.pick_usual() } else { None } {
            None => self.pick(inner, &mut Search::new(for_stream), routing),
            picked => picked,
        }
    }

    /// The connection to the better of two servers. `benches/instructions` counts this.
    #[inline(never)]
    fn pick_usual(&self) -> Option<Picked> {
        self.events.notify_call();
        let snapshot = self.snapshot();
        let better = snapshot.whole.open.better_of_any_two(fastrand::u64(..))?;
        let conn = better.server.only.as_ref().filter(|conn| conn.takes_calls())?.clone();
        Some(Picked { conn, tried: better.server.id, is_timed: Some(better.load.begin()) })
    }

    /// Picks an open connection to a server that the call has not tried.
    #[inline(never)]
    pub(crate) fn pick(&self, inner: &dyn Connector, search: &mut Search, routing: &RoutingHint) -> Option<Picked> {
        self.events.notify_call();
        let snapshot = self.snapshot();
        let endpoint = match routing.among {
            Among::Server(id) => snapshot.endpoint(id).filter(|_| !search.has_tried(id)),
            among => self.choose(snapshot.view(among)?, search, routing.code),
        };
        take(endpoint.filter(|endpoint| endpoint.state == ServerState::Open && self.is_free(endpoint))?, inner, search)
    }

    /// Chooses a server that the call has not tried. On a ring, the call may have to wait for it.
    fn choose<'a>(&self, view: &'a View, search: &Search, code: Option<u32>) -> Option<&'a EndpointSnapshot> {
        let (is_free, rng) =
            (|endpoint: &EndpointSnapshot| !search.has_tried(endpoint.id) && self.is_free(endpoint), &mut Rng::new());
        let chosen = match self.balance {
            Balance::P2c => view.open.better_of_two(rng, is_free),
            // Only new calls advance the turn. If hedges did too, each call would start with the same server.
            Balance::Turns if search.is_new() => view.open.in_turn(rng, is_free),
            Balance::Turns | Balance::Random => view.open.by_weight(rng, is_free),
            Balance::Ring(_) => {
                let code = code.filter(|_| !view.open.all().is_empty())?;
                let fits = |endpoint: &&EndpointSnapshot| {
                    !search.has_tried(endpoint.id) && (endpoint.is_due || endpoint.state == ServerState::Open)
                };
                let along = || view.ring.from(code).map(|place| &view.listed[place]).filter(fits);
                let running = || along().filter(|endpoint| !endpoint.is_paused);
                let usual = running().find(|endpoint| !endpoint.shared.load.is_outlier());
                return usual.or_else(|| running().next()).or_else(|| along().next());
            }
        };
        chosen.map(|chosen| &chosen.server)
    }

    /// A connection for one more attempt, or why there is none. Servers that the call has not tried come first.
    pub(crate) fn find(
        &self,
        inner: &dyn Connector,
        snapshot: &Snapshot,
        search: &mut Search,
        routing: &RoutingHint,
        cx: &Context<'_>,
    ) -> Found {
        let ask = |endpoint: &EndpointSnapshot, search: &mut Search| match endpoint.shared.subchannels.find(
            inner,
            &mut search.anew(),
            cx,
        ) {
            Found::Open(picked) => Found::Open(count(picked, endpoint, search)),
            other => other,
        };
        if let Among::Server(id) = routing.among {
            let gone = || Found::Down(Status::new(Code::ENODATA, "the server has left the list"));
            return snapshot.endpoint(id).map_or_else(gone, |endpoint| ask(endpoint, search));
        }
        if matches!(self.balance, Balance::Ring(_)) && routing.code.is_none() {
            return Found::Down(Status::new(Code::EINVAL, "a call over a ring needs a `key` or a `request_code`"));
        }
        let Some(view) = snapshot.view(routing.among) else {
            return without_server(
                inner,
                Some(&Status::new(Code::ENODATA, "the list has no server of this partition")),
            );
        };
        if view.open.all().is_empty() {
            return without_server(inner, view.down.as_ref());
        }
        let is_coming = |endpoint: &EndpointSnapshot| endpoint.is_due && !search.has_tried(endpoint.id);
        let endpoint = match self.choose(view, search, routing.code) {
            None if search.is_new() => None,
            None if view.listed.iter().any(is_coming) => return Found::Opening,
            None => self.choose(view, &search.anew(), routing.code),
            untried => untried,
        };
        // If the snapshot is out of date, the next one wakes the call.
        match endpoint
            .filter(|endpoint| endpoint.is_due || self.is_free(endpoint))
            .map(|endpoint| ask(endpoint, search))
        {
            None | Some(Found::Down(_)) => Found::Taken,
            Some(found) => found,
        }
    }
}

/// What a call finds in a cluster without an open server. `down` says why none is about to open.
pub(crate) fn without_server(inner: &dyn Connector, down: Option<&Status>) -> Found {
    let ends_call = |status: &&Status| !inner.waits_for_ready() || status.code() == Code::ECLOSE;
    down.filter(ends_call).cloned().map_or(Found::Opening, Found::Down)
}

fn take(endpoint: &EndpointSnapshot, inner: &dyn Connector, search: &mut Search) -> Option<Picked> {
    let picked = match &endpoint.only {
        Some(conn) if !search.for_stream => Picked { conn: conn.clone(), tried: endpoint.id, is_timed: None },
        _ => endpoint.shared.subchannels.pick_next(inner, &mut search.anew())?,
    };
    Some(count(picked, endpoint, search))
}

fn count(mut picked: Picked, endpoint: &EndpointSnapshot, search: &mut Search) -> Picked {
    search.add(endpoint.id);
    (picked.tried, picked.is_timed) = (endpoint.id, Some(endpoint.shared.load.begin()));
    picked
}

impl Drop for EndpointSet {
    fn drop(&mut self) {
        self.events.wake();
    }
}
