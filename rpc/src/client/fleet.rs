//! The servers of a cluster as calls see them: a table that never changes, and that the [keeper](super::keeper) replaces.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};

use fastrand::Rng;
use rustc_hash::FxHashMap;

use super::connection::Conn;
use super::health::ServerState;
use super::inner::ChannelInner;
use super::lane::Found;
use super::news::News;
use super::pick::{Lanes, Picked, Search};
use crate::call::{Aim, Among};
use crate::cluster::balance::{Choice, Load};
use crate::cluster::published::{Published, Seen};
use crate::cluster::ring::Ring;
use crate::cluster::{Balance, Endpoint, ResolveError, lock};
use crate::{Code, Status};

thread_local!(static TABLES: Seen<Table> = const { RefCell::new(Vec::new()) });

/// A server, for as long as the list has it.
pub(super) struct Member {
    pub(super) endpoint: Endpoint,
    pub(super) partition: Option<(u32, u32)>,
    pub(super) lanes: Lanes,
    pub(super) load: Arc<Load>,
}

/// A server as it was when the table was made.
#[derive(Clone)]
pub(super) struct Seat {
    pub(super) id: u32,
    pub(super) member: Arc<Member>,
    /// Its connection, if all calls share one. Calls take it without the lane's lock.
    pub(super) only: Option<Arc<Conn>>,
    pub(super) state: ServerState,
    /// It is about to open, and worth waiting for.
    pub(super) is_due: bool,
    /// Its process does not answer. It gets calls only if no other server is open.
    pub(super) is_paused: bool,
    pub(super) weight: u32,
    /// Why it is near.
    pub(super) near: Option<&'static str>,
}

/// All servers, or those of a partition.
pub(super) struct View {
    pub(super) listed: Vec<Seat>,
    pub(super) open: Choice<Seat>,
    /// Its servers are places in `listed`.
    pub(super) ring: Arc<Ring>,
    /// Why calls fail, if no server is open or connecting.
    pub(super) down: Option<Status>,
}

pub(super) struct Table {
    pub(super) whole: View,
    /// By the number of partitions, and the partition.
    pub(super) parts: BTreeMap<(u32, u32), View>,
    /// For each number of partitions that the list has completely, the open weight of the weakest one.
    pub(super) schemes: Vec<(u32, u64)>,
    /// The place of each id in `whole.listed`.
    pub(super) places: Arc<FxHashMap<u32, usize>>,
    /// Servers that the list has dropped, and that still have calls.
    pub(super) leaving: Vec<Seat>,
    /// Why the latest list was not taken.
    pub(super) refusal: Option<ResolveError>,
}

impl Table {
    pub(super) fn empty(down: Option<Status>) -> Self {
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

    fn seat(&self, id: u32) -> Option<&Seat> {
        self.places.get(&id).map(|place| &self.whole.listed[*place])
    }
}

pub(super) struct Fleet {
    table: Published<Table>,
    balance: Balance,
    pub(super) news: Arc<News>,
    /// Who waits for the next table, by the number of the call.
    waiters: Mutex<BTreeMap<u64, Waker>>,
}

impl Fleet {
    pub(super) fn new(balance: Balance) -> Self {
        Self { table: Published::new(Table::empty(None)), balance, news: Arc::default(), waiters: Mutex::default() }
    }

    #[inline(always)]
    pub(super) fn table(&self) -> Arc<Table> {
        self.table.get(&TABLES)
    }

    pub(super) fn publish(&self, table: Table) {
        self.table.replace(table);
        let waiters = std::mem::take(&mut *lock(&self.waiters));
        waiters.into_values().for_each(Waker::wake);
    }

    /// The table. The next one wakes the call, unless it [stops waiting](Self::stop_waiting).
    pub(super) fn watch(&self, call: u64, cx: &Context<'_>) -> Arc<Table> {
        self.news.tell_call();
        // Dropped outside the lock, because a waker may be the last owner of a task.
        let before = lock(&self.waiters).insert(call, cx.waker().clone());
        drop(before);
        self.table()
    }

    pub(super) fn stop_waiting(&self, call: u64) {
        let waker = lock(&self.waiters).remove(&call);
        drop(waker);
    }

    /// Whether a server that was open can take a call now.
    #[inline]
    fn is_free(&self, seat: &Seat) -> bool {
        let is_open = seat.only.as_ref().map_or_else(|| seat.member.lanes.any_open(), |conn| conn.takes_calls());
        if !is_open {
            self.news.tell_change();
        }
        is_open && (seat.only.is_some() || seat.member.lanes.any_free())
    }

    /// Returns true if a call can go to a server that is open and not paused.
    #[cold]
    pub(super) fn has_running_server(&self, aim: &Aim) -> bool {
        let runs = |seat: &Seat| seat.state == ServerState::Open && !seat.member.lanes.is_paused();
        !matches!(aim.among, Among::Server(_))
            && self.table().view(aim.among).is_some_and(|view| view.listed.iter().any(runs))
    }

    /// Picks an open connection for the first attempt of a call.
    #[inline(always)]
    pub(super) fn pick_first(&self, inner: &Arc<ChannelInner>, for_stream: bool, aim: &Aim) -> Option<Picked> {
        let is_usual = matches!((self.balance, aim.among), (Balance::P2c, Among::All)) && !for_stream;
        match if is_usual { self.pick_usual() } else { None } {
            None => self.pick(inner, &mut Search::new(for_stream), aim),
            picked => picked,
        }
    }

    /// The connection to the better of two servers. `benches/instructions` counts this.
    #[inline(never)]
    fn pick_usual(&self) -> Option<Picked> {
        self.news.tell_call();
        let table = self.table();
        let better = table.whole.open.better_of_any_two(fastrand::u64(..))?;
        let conn = better.server.only.as_ref().filter(|conn| conn.takes_calls())?.clone();
        Some(Picked { conn, tried: better.server.id, is_timed: Some(better.load.begin()) })
    }

    /// Picks an open connection to a server that the call has not tried.
    #[inline(never)]
    pub(super) fn pick(&self, inner: &Arc<ChannelInner>, search: &mut Search, aim: &Aim) -> Option<Picked> {
        self.news.tell_call();
        let table = self.table();
        let seat = match aim.among {
            Among::Server(id) => table.seat(id).filter(|_| !search.has_tried(id)),
            among => self.choose(table.view(among)?, search, aim.code),
        };
        take(seat.filter(|seat| seat.state == ServerState::Open && self.is_free(seat))?, inner, search)
    }

    /// Chooses a server that the call has not tried. On a ring, the call may have to wait for it.
    fn choose<'a>(&self, view: &'a View, search: &Search, code: Option<u32>) -> Option<&'a Seat> {
        let (is_free, rng) = (|seat: &Seat| !search.has_tried(seat.id) && self.is_free(seat), &mut Rng::new());
        let chosen = match self.balance {
            Balance::P2c => view.open.better_of_two(rng, is_free),
            // Only new calls advance the turn. If hedges did too, each call would start with the same server.
            Balance::Turns if search.is_new() => view.open.in_turn(rng, is_free),
            Balance::Turns | Balance::Random => view.open.by_weight(rng, is_free),
            Balance::Ring(_) => {
                let code = code.filter(|_| !view.open.all().is_empty())?;
                let fits =
                    |seat: &&Seat| !search.has_tried(seat.id) && (seat.is_due || seat.state == ServerState::Open);
                let along = || view.ring.from(code).map(|place| &view.listed[place]).filter(fits);
                let running = || along().filter(|seat| !seat.is_paused);
                let usual = running().find(|seat| !seat.member.load.is_outlier());
                return usual.or_else(|| running().next()).or_else(|| along().next());
            }
        };
        chosen.map(|chosen| &chosen.server)
    }

    /// A connection for one more attempt, or why there is none. Servers that the call has not tried come first.
    pub(super) fn find(
        &self,
        inner: &Arc<ChannelInner>,
        table: &Table,
        search: &mut Search,
        aim: &Aim,
        cx: &Context<'_>,
    ) -> Found {
        let ask = |seat: &Seat, search: &mut Search| match seat.member.lanes.find(inner, &mut search.anew(), cx) {
            Found::Open(picked) => Found::Open(count(picked, seat, search)),
            other => other,
        };
        if let Among::Server(id) = aim.among {
            let gone = || Found::Down(Status::new(Code::ENODATA, "the server has left the list"));
            return table.seat(id).map_or_else(gone, |seat| ask(seat, search));
        }
        if matches!(self.balance, Balance::Ring(_)) && aim.code.is_none() {
            return Found::Down(Status::new(Code::EINVAL, "a call over a ring needs a `key` or a `request_code`"));
        }
        let Some(view) = table.view(aim.among) else {
            return inner.without_server(Some(&Status::new(Code::ENODATA, "the list has no server of this partition")));
        };
        if view.open.all().is_empty() {
            return inner.without_server(view.down.as_ref());
        }
        let is_coming = |seat: &Seat| seat.is_due && !search.has_tried(seat.id);
        let seat = match self.choose(view, search, aim.code) {
            None if search.is_new() => None,
            None if view.listed.iter().any(is_coming) => return Found::Opening,
            None => self.choose(view, &search.anew(), aim.code),
            untried => untried,
        };
        // If the table is out of date, the next one wakes the call.
        match seat.filter(|seat| seat.is_due || self.is_free(seat)).map(|seat| ask(seat, search)) {
            None | Some(Found::Down(_)) => Found::Taken,
            Some(found) => found,
        }
    }
}

fn take(seat: &Seat, inner: &Arc<ChannelInner>, search: &mut Search) -> Option<Picked> {
    let picked = match &seat.only {
        Some(conn) if !search.for_stream => Picked { conn: conn.clone(), tried: seat.id, is_timed: None },
        _ => seat.member.lanes.pick_next(inner, &mut search.anew())?,
    };
    Some(count(picked, seat, search))
}

fn count(mut picked: Picked, seat: &Seat, search: &mut Search) -> Picked {
    search.add(seat.id);
    (picked.tried, picked.is_timed) = (seat.id, Some(seat.member.load.begin()));
    picked
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.news.wake();
    }
}
