//! Keeps a cluster up to date: takes new lists, opens connections, and makes the table that calls read.
//!
//! It is one task on the channel's home dispatcher. It opens nothing before the first call, and has no timer while there are
//! no calls.

use std::collections::{BTreeMap, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use fastrand::Rng;
use rustc_hash::FxHashMap;

use super::fleet::{Fleet, Member, Seat, Table, View};
use super::health::{ServerState, nearness};
use super::inner::ChannelInner;
use super::lane::GONE;
use super::news::{Membership, News};
use super::pick::Lanes;
use crate::alarm::Alarm;
use crate::cluster::balance::{Candidate, Choice, Load, TICK};
use crate::cluster::names::Source;
use crate::cluster::policy::Policy;
use crate::cluster::ring::{Ring, name_of};
use crate::cluster::{Balance, Endpoint, ResolveError, Resolver, lock};
use crate::{Code, Status};

/// The least time between two tables.
const PACE: Duration = Duration::from_millis(1);

/// Connections that are being opened at once.
const OPENING: usize = 32;

/// A connection that takes longer to open holds up neither other connections nor calls that can go elsewhere.
const PATIENCE: Duration = Duration::from_secs(1);

/// The keeper ticks for this long after the last call. By then, all latencies count as old.
const AWAKE: Duration = Duration::from_secs(2);

/// The pause after a server has said that it stops. It may still accept a connection, and would close that under a call.
const FAREWELL: Duration = Duration::from_millis(200);

/// The least time between two hints to the resolver.
const HINTS: Duration = Duration::from_secs(1);

/// What only the keeper knows of a server.
struct Kept {
    seat: Seat,
    /// The user's function calls it near.
    is_chosen: bool,
    transport: &'static str,
    /// When the keeper last began to connect.
    dialled: Option<Instant>,
    /// When its last connection ended in order.
    left: Option<Instant>,
    /// Connections in a row that ended soon after that. The next one waits, as after failures to connect.
    short_lives: u32,
}

pub(super) struct Keeper {
    inner: Weak<ChannelInner>,
    news: Arc<News>,
    policy: Policy,
    resolver: Option<Box<dyn Resolver>>,
    /// Lanes of each server.
    each: usize,
    /// The list in force. `None` before the first.
    list: Option<Vec<Endpoint>>,
    refusal: Option<ResolveError>,
    servers: Vec<Kept>,
    leaving: Vec<Seat>,
    last_id: u32,
    /// The servers are others than in the last table.
    is_relisted: bool,
    /// The next tick makes a table, because time alone changes the state of a server.
    is_unsettled: bool,
    wants_hint: bool,
    next_table: Instant,
    next_hint: Instant,
    ticked: Instant,
    awake_until: Instant,
    alarm: Alarm,
    rng: Rng,
}

impl Keeper {
    /// Makes the first table, and goes on as a task.
    pub(super) fn start(inner: &Arc<ChannelInner>, fleet: &Fleet, source: Source, policy: Policy, each: usize) {
        let now = Instant::now();
        let mut keeper = Self {
            inner: Arc::downgrade(inner),
            news: fleet.news.clone(),
            policy,
            resolver: None,
            each,
            list: None,
            refusal: None,
            servers: Vec::new(),
            leaving: Vec::new(),
            last_id: 0,
            is_relisted: false,
            is_unsettled: false,
            wants_hint: false,
            next_table: now,
            next_hint: now,
            ticked: now,
            awake_until: now,
            alarm: Alarm::default(),
            rng: Rng::new(),
        };
        match source {
            Source::Fixed(list) => keeper.relist(inner, list),
            Source::Changing(resolver) => keeper.resolver = Some(resolver),
        }
        keeper.renew(inner, fleet, now);
        inner.place.home().spawn_task(move || std::future::poll_fn(move |cx| keeper.poll(cx)));
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        *lock(&self.news.keeper) = Some(cx.waker().clone());
        let Some(inner) = self.inner.upgrade() else { return Poll::Ready(()) };
        let Some(fleet) = &inner.fleet else { return Poll::Ready(()) };
        let now = Instant::now();
        if self.news.used.load(Ordering::Relaxed) {
            if now >= self.awake_until {
                self.news.changed.store(true, Ordering::Relaxed);
            }
            self.awake_until = now + AWAKE;
        }
        let ticks = u32::try_from((now - self.ticked).as_nanos() / TICK.as_nanos()).unwrap_or(u32::MAX);
        if ticks > 0 {
            self.ticked += TICK * ticks;
            self.news.used.store(false, Ordering::Relaxed);
            self.news.changed.fetch_or(self.is_unsettled, Ordering::Relaxed);
            fleet.table().whole.open.upkeep(ticks);
        }
        if now >= self.next_table {
            let has_answer = self.ask_resolver(&inner, now, cx);
            if self.news.changed.swap(false, Ordering::AcqRel) || has_answer {
                self.renew(&inner, fleet, now);
                // Tables of many servers take at most a fifth of the dispatcher's time.
                self.next_table = now + (now.elapsed() * 5).clamp(PACE, TICK);
            }
        }
        let tick = (now < self.awake_until || self.is_unsettled).then(|| self.ticked + TICK);
        let at = if now < self.next_table { Some(self.next_table) } else { tick };
        if self.alarm.poll(inner.place.home(), at, cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Takes the resolver's next answer. Returns whether there was one.
    fn ask_resolver(&mut self, inner: &ChannelInner, now: Instant, cx: &mut Context<'_>) -> bool {
        let Some(resolver) = &mut self.resolver else { return false };
        let answer = catch_unwind(AssertUnwindSafe(|| {
            if now >= self.next_hint && std::mem::take(&mut self.wants_hint) {
                self.next_hint = now + HINTS;
                resolver.hint();
            }
            resolver.poll_next(cx)
        }));
        let list = match answer {
            Ok(Poll::Pending) => return false,
            Ok(Poll::Ready(list)) => list.and_then(|list| self.policy.admit(list)),
            Err(_) => {
                self.resolver = None;
                Err(ResolveError::new("the resolver has panicked"))
            }
        };
        let before = std::mem::replace(&mut self.refusal, list.as_ref().err().cloned());
        match list {
            Ok(list) => self.relist(inner, list),
            Err(error) => {
                inner.counters.lists_refused.fetch_add(1, Ordering::Relaxed);
                if before != self.refusal {
                    log!(warn, %error, servers = self.servers.len(), "no new list: the channel keeps its servers");
                }
            }
        }
        true
    }

    /// Puts a list in force. Servers that stay keep their connections and latencies.
    fn relist(&mut self, inner: &ChannelInner, list: Vec<Endpoint>) {
        if self.list.as_ref() == Some(&list) {
            return;
        }
        let key = |endpoint: &Endpoint| (endpoint.address.clone(), endpoint.tag.clone());
        let mut before: HashMap<_, _> = self.servers.drain(..).map(|at| (key(&at.seat.member.endpoint), at)).collect();
        for endpoint in &list {
            let mut kept = before.remove(&key(endpoint)).unwrap_or_else(|| self.welcome(inner, endpoint));
            kept.seat.weight = endpoint.weight;
            self.servers.push(kept);
        }
        log!(debug, servers = list.len(), left = before.len(), "a channel has a new list");
        for Kept { seat, .. } in before.into_values() {
            seat.member.lanes.close();
            self.leaving.push(Seat { only: None, ..seat });
        }
        inner.counters.lists.fetch_add(1, Ordering::Relaxed);
        (self.list, self.is_relisted) = (Some(list), true);
    }

    fn welcome(&mut self, inner: &ChannelInner, endpoint: &Endpoint) -> Kept {
        let load = Arc::<Load>::default();
        let membership = Membership { load: load.clone(), news: self.news.clone() };
        let lanes = Lanes::new(endpoint, self.each, inner.lanes.line.clone(), Some(&membership));
        let member = Arc::new(Member { endpoint: endpoint.clone(), partition: endpoint.partition(), lanes, load });
        let is_near = || self.policy.near.as_ref().is_some_and(|is_near| is_near(endpoint));
        let is_chosen = catch_unwind(AssertUnwindSafe(is_near)).unwrap_or(false);
        self.last_id = self.last_id.wrapping_add(1);
        let state = ServerState::Idle;
        let seat =
            Seat { id: self.last_id, member, only: None, state, is_due: true, is_paused: false, weight: 1, near: None };
        Kept { seat, is_chosen, transport: "", dialled: None, left: None, short_lives: 0 }
    }

    /// Looks at all servers, connects to those that need it, and publishes a table.
    fn renew(&mut self, inner: &Arc<ChannelInner>, fleet: &Fleet, now: Instant) {
        self.leaving.retain(|seat| seat.member.load.in_flight() > 0);
        self.is_unsettled = !self.leaving.is_empty();
        self.look(now);
        if now < self.awake_until {
            self.connect(inner, now);
        }
        let before = fleet.table();
        let seats: Vec<_> = self.servers.iter().map(|kept| kept.seat.clone()).collect();
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for (seat, (index, of)) in seats.iter().filter_map(|seat| Some((seat, seat.member.partition?))) {
            parts.entry((of, index)).or_default().push(seat.clone());
        }
        let parts = parts.into_iter().map(|(part, seats)| (part, self.view(seats, before.parts.get(&part)))).collect();
        let ids = seats.iter().map(|seat| seat.id).zip(0..);
        let table = Table {
            places: if self.is_relisted { Arc::new(FxHashMap::from_iter(ids)) } else { before.places.clone() },
            whole: self.view(seats, Some(&before.whole)),
            schemes: schemes(&parts),
            parts,
            leaving: self.leaving.clone(),
            refusal: self.refusal.clone(),
        };
        self.is_relisted = false;
        table.whole.open.upkeep(0);
        inner.counters.tables.fetch_add(1, Ordering::Relaxed);
        fleet.publish(table);
        inner.unsent.send(&|for_stream, options| inner.pick_first(for_stream, options));
    }

    fn look(&mut self, now: Instant) {
        for Kept { seat, is_chosen, transport, left, .. } in &mut self.servers {
            let Member { lanes, load, endpoint, .. } = &*seat.member;
            let Some(best) = lanes.best() else { continue };
            self.wants_hint |=
                best.state != seat.state && (seat.state == ServerState::Open || best.state == ServerState::Down);
            let was_paused = std::mem::replace(&mut seat.is_paused, lanes.is_paused());
            self.wants_hint |= seat.is_paused && !was_paused;
            let has_closed = best.cause.as_ref().is_none_or(|cause| cause.code() == Code::ECLOSE);
            if seat.state == ServerState::Open && best.state.wants_connection() && has_closed {
                *left = Some(now);
            }
            let current = best.conn.as_ref().map_or("", |conn| conn.transport);
            if std::mem::replace(transport, current) != current || (was_paused && !seat.is_paused) {
                load.forget();
            }
            seat.near = match self.policy.near {
                Some(_) => is_chosen.then_some("the channel's `near` says so"),
                None => nearness(&endpoint.address, best.conn.as_ref().and_then(|conn| conn.sender.info())),
            };
            let is_opening = best.state == ServerState::Connecting && now < best.since + PATIENCE;
            self.is_unsettled |= is_opening;
            (seat.state, seat.is_due) = (best.state, is_opening || best.state.wants_connection());
            seat.only = best.conn.filter(|_| self.each == 1 && lanes.line.is_none());
        }
    }

    /// Connects to near servers first, and to the others in random order.
    fn connect(&mut self, inner: &Arc<ChannelInner>, now: Instant) {
        let seats = || self.servers.iter().map(|kept| &kept.seat);
        let opening = seats().filter(|seat| seat.is_due && seat.state == ServerState::Connecting).count();
        let any_open = seats().any(|seat| seat.state == ServerState::Open);
        let mut idle = Vec::new();
        for kept in self.servers.iter_mut().filter(|kept| kept.seat.state.wants_connection()) {
            self.is_unsettled = true;
            // Calls wait while no server is open, so the pause stays short then.
            let pause = inner.backoff.delay(if any_open { kept.short_lives } else { 1 });
            let flaps = kept.short_lives > 0 && kept.dialled.is_some_and(|at| now - at < pause);
            kept.seat.is_due = !flaps && (!any_open || kept.left.is_none_or(|at| now - at >= FAREWELL));
            if kept.seat.is_due {
                idle.push(kept);
            }
        }
        self.rng.shuffle(&mut idle);
        idle.sort_by_key(|kept| kept.seat.near.is_none());
        for kept in idle.into_iter().take(OPENING.saturating_sub(opening)) {
            let long = inner.backoff.max.saturating_add(PATIENCE);
            let was_short = kept.dialled.replace(now).is_some_and(|at| now - at < long);
            kept.short_lives = if was_short { kept.short_lives.saturating_add(1) } else { 0 };
            kept.seat.member.lanes.all[0].warm_up(inner, false);
        }
    }

    fn view(&mut self, listed: Vec<Seat>, before: Option<&View>) -> View {
        let mut ring = before.map(|view| view.ring.clone()).unwrap_or_default();
        if let (Balance::Ring(hash), true) = (self.policy.balance, self.is_relisted) {
            let names = listed.iter().map(|seat| name_of(&seat.member.endpoint.address)).collect();
            ring = Arc::new(Ring::with(&ring, names, hash, self.policy.ring_points));
        }
        let down = match (listed.first(), &self.refusal) {
            (Some(_), _) if listed.iter().any(|seat| seat.state != ServerState::Down) => None,
            (Some(seat), _) => seat.member.lanes.best().and_then(|best| best.cause),
            (None, Some(error)) => Some(Status::new(Code::ENODATA, format!("no server is known: {error}"))),
            (None, None) => self.list.as_ref().map(|_| Status::new(Code::ENODATA, "the list has no server")),
        };
        let open = listed.iter().filter(|seat| seat.state == ServerState::Open);
        let any_runs = open.clone().any(|seat| !seat.is_paused);
        let open = open.filter(|seat| !(seat.is_paused && any_runs));
        let open = open.map(|at| Candidate::new(at.clone(), at.member.load.clone(), at.weight, at.near.is_some()));
        View { open: Choice::new(open.collect(), &mut self.rng), listed, ring, down }
    }
}

/// See [`Table::schemes`].
fn schemes(parts: &BTreeMap<(u32, u32), View>) -> Vec<(u32, u64)> {
    let weights: Vec<_> = parts.iter().map(|((of, _), view)| (*of, view.open.weight())).collect();
    let complete = weights.chunk_by(|a, b| a.0 == b.0).filter(|parts| parts.len() == parts[0].0 as usize);
    complete.filter_map(|parts| parts.iter().min().copied()).collect()
}

impl Drop for Keeper {
    /// The channel is gone, or its dispatcher.
    fn drop(&mut self) {
        self.servers.iter().for_each(|kept| kept.seat.member.lanes.close());
        let inner = self.inner.upgrade();
        if let Some(fleet) = inner.as_ref().and_then(|inner| inner.fleet.as_ref()) {
            fleet.publish(Table::empty(Some(Status::new(Code::ECLOSE, GONE))));
        }
    }
}
