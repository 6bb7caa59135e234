//! Keeps a cluster up to date: takes new lists, says which subchannels should be connected, and makes the snapshot that calls read.
//!
//! It is one task on the channel's home dispatcher. It wants no connection before the first call, and has no timer while there
//! are no calls. The subchannels dial and back off by themselves.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use fastrand::Rng;
use rustc_hash::FxHashMap;

use super::choice::{Candidate, Choice, Load, TICK};
use super::endpoint_set::{EndpointSet, EndpointSnapshot, SharedEndpoint, Snapshot, View};
use super::events::{DiscoveryEvents, Membership};
use super::health::ServerState;
use super::limit::{Limit, SMALL};
use super::names::Source;
use super::policy::Policy;
use super::ring::{Ring, name_of};
use super::stale::Listed;
use super::tracked::{Standing, TrackedEndpoint};
use crate::alarm::Alarm;
use crate::call::Among;
use crate::client::inner::ChannelInner;
use crate::client::subchannel::GONE;
use crate::client::subchannels::Subchannels;
use crate::cluster::{Balance, Endpoint, ResolveError, Resolver};
use crate::{Code, Status};

/// The least time between two snapshots.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(1);

/// Connections that are being opened at once, unless calls wait for them. While no server is open, each tick adds as many.
const MAX_OPENING: usize = 32;

/// The discovery task ticks for this long after the last call. By then, all latencies count as old.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a burst of calls waits for more servers after the first has opened. The next tick ends the wait.
const GATHER_TIMEOUT: Duration = Duration::from_millis(50);

/// The least time between two hints to the resolver.
const HINT_INTERVAL: Duration = Duration::from_secs(1);

/// How often a long list connects to some other servers, so that all get calls in the course of time.
const ROTATION: Duration = Duration::from_secs(3);

pub(crate) struct DiscoveryTask {
    inner: Weak<ChannelInner>,
    events: Arc<DiscoveryEvents>,
    policy: Policy,
    follows_leader: bool,
    resolver: Option<Box<dyn Resolver>>,
    is_dns: bool,
    /// Subchannels of each server.
    each: usize,
    limit: Limit,
    /// The list in force. `None` before the first.
    list: Option<Vec<Endpoint>>,
    refusal: Option<ResolveError>,
    servers: Vec<TrackedEndpoint>,
    leaving: Vec<EndpointSnapshot>,
    last_id: u32,
    /// The servers are others than in the last snapshot.
    is_relisted: bool,
    /// The next tick makes a snapshot, because time alone changes the state of a server.
    is_unsettled: bool,
    wants_hint: bool,
    next_snapshot: Instant,
    next_hint: Instant,
    next_rotation: Instant,
    ticked: Instant,
    awake_until: Instant,
    is_awake: bool,
    /// Since when snapshots are held back, because only the first servers are open.
    gathers_since: Option<Instant>,
    alarm: Alarm,
    rng: Rng,
}

impl DiscoveryTask {
    /// Makes the first snapshot, and goes on as a task.
    pub(crate) fn start(inner: &Arc<ChannelInner>, set: &EndpointSet, source: Source, policy: Policy, each: usize) {
        let now = Instant::now();
        let mut task = Self {
            inner: Arc::downgrade(inner),
            events: set.events.clone(),
            policy,
            follows_leader: inner.follows_leader,
            resolver: None,
            is_dns: matches!(source, Source::Dns(_)),
            each,
            limit: Limit::default(),
            list: None,
            refusal: None,
            servers: Vec::new(),
            leaving: Vec::new(),
            last_id: 0,
            is_relisted: false,
            is_unsettled: false,
            wants_hint: false,
            next_snapshot: now,
            next_hint: now,
            next_rotation: now,
            ticked: now,
            awake_until: now,
            is_awake: false,
            gathers_since: None,
            alarm: Alarm::default(),
            rng: Rng::new(),
        };
        match source {
            Source::Fixed(list) => task.relist(inner, list, now),
            Source::Changing(resolver) | Source::Dns(resolver) => task.resolver = Some(resolver),
        }
        task.renew(inner, set, now);
        inner.place.home().spawn_task(move || std::future::poll_fn(move |cx| task.poll(cx)));
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        *self.events.waker.lock() = Some(cx.waker().clone());
        let Some(inner) = self.inner.upgrade() else { return Poll::Ready(()) };
        let Some(endpoints) = &inner.endpoints else { return Poll::Ready(()) };
        let now = Instant::now();
        let ticks = u32::try_from((now - self.ticked).as_nanos() / TICK.as_nanos()).unwrap_or(u32::MAX);
        // A tick reads and clears the flag in one step. Otherwise it could erase the only call, which would then wait in vain.
        if self.events.used.fetch_and(ticks == 0, Ordering::Relaxed) {
            self.awake_until = now + IDLE_TIMEOUT;
        }
        if std::mem::replace(&mut self.is_awake, now < self.awake_until) != self.is_awake {
            self.events.changed.store(true, Ordering::Relaxed);
        }
        if ticks > 0 {
            self.ticked += TICK * ticks;
            let rotates = self.limit.servers.is_some() && now >= self.next_rotation;
            let is_stale = self.update_limit(&inner) || self.is_unsettled || rotates;
            self.events.changed.fetch_or(is_stale, Ordering::Relaxed);
            upkeep(endpoints, ticks);
            // Calls fail, so the list may be out of date, even if no server changes its state.
            self.wants_hint |=
                now < self.awake_until && endpoints.snapshot().whole.down.is_some() && !self.servers.is_empty();
        }
        if now >= self.next_snapshot {
            let has_answer = self.ask_resolver(&inner, now, cx);
            if self.events.changed.swap(false, Ordering::AcqRel) || has_answer {
                self.renew(&inner, endpoints, now);
                // Snapshots of many servers take a fifth of the dispatcher's time, or leave it a tick for other work.
                self.next_snapshot = now + SNAPSHOT_INTERVAL.max((now.elapsed() * 5).min(now.elapsed() + TICK));
            }
        }
        let tick = (self.is_awake || self.is_unsettled).then(|| self.ticked + TICK);
        let at = if now < self.next_snapshot { Some(self.next_snapshot) } else { tick };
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
                self.next_hint = now + HINT_INTERVAL;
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
            Ok(list) => self.relist(inner, list, now),
            Err(error) => {
                inner.counters.lists_refused.fetch_add(1, Ordering::Relaxed);
                if before != self.refusal {
                    log!(warn, %error, servers = self.servers.len(), "no new list: the channel keeps its servers");
                }
            }
        }
        true
    }

    /// Puts a list in force.
    fn relist(&mut self, inner: &ChannelInner, mut list: Vec<Endpoint>, now: Instant) {
        self.drop_absent(&mut list);
        if self.list.as_ref() != Some(&list) {
            log!(debug, servers = list.len(), "a channel has a new list");
            inner.counters.lists.fetch_add(1, Ordering::Relaxed);
            self.list = Some(list);
            self.select(inner, now);
        }
    }

    /// Removes the addresses that DNS has lost, unless they have an open connection. Returns whether there were any.
    fn drop_absent(&self, list: &mut Vec<Endpoint>) -> bool {
        let before = list.len();
        if list.iter().any(|entry| entry.is_absent) {
            let open = self.servers.iter().filter(|tracked| tracked.server.is_open());
            let open: HashSet<_> = open.map(|tracked| &tracked.server.shared.entry.address).collect();
            list.retain(|entry| !entry.is_absent || open.contains(&entry.address));
        }
        list.len() < before
    }

    /// Chooses the servers to use of the list. Those that stay keep their connections and latencies.
    fn select(&mut self, inner: &ChannelInner, now: Instant) {
        let key = |entry: &Endpoint| (entry.address.clone(), entry.tag.clone());
        let mut before: HashMap<_, _> = self.servers.drain(..).map(|at| (key(&at.server.shared.entry), at)).collect();
        let is_gone = |entry: &Endpoint| before.get(&key(entry)).is_some_and(TrackedEndpoint::is_gone);
        for entry in self.policy.select(self.list.as_deref().unwrap_or_default(), is_gone) {
            let mut tracked = before.remove(&key(&entry)).unwrap_or_else(|| self.track(inner, &entry));
            (tracked.server.weight, tracked.unlisted_since) = (entry.weight, None);
            self.servers.push(tracked);
        }
        let listed = self.is_dns.then(|| self.listed());
        for mut tracked in before.into_values() {
            if listed.as_ref().is_some_and(|listed| tracked.is_needed(listed, now)) {
                tracked.unlisted_since.get_or_insert(now);
                self.servers.push(tracked);
                continue;
            }
            let server = tracked.server;
            let deposed = server.subchannels().all.iter().filter(|_| self.follows_leader);
            let deposed: Vec<_> = deposed.filter_map(|subchannel| subchannel.open()).collect();
            server.subchannels().shut_down();
            // A former leader may never answer, so its calls check whether they may move to its successor.
            for conn in deposed {
                let wakers = conn.calls().remind_all();
                wakers.into_iter().for_each(Waker::wake);
            }
            self.leaving.push(EndpointSnapshot { only: None, ..server });
        }
        self.is_relisted = true;
    }

    fn listed(&self) -> Listed {
        let listed = self.servers.iter().filter(|tracked| tracked.unlisted_since.is_none());
        Listed::new(listed.map(|tracked| (&tracked.server.shared.entry, tracked.takes_calls())))
    }

    /// Returns true if a server that DNS has dropped must go now. Until then, each tick checks that.
    fn review_unlisted(&mut self, now: Instant) -> bool {
        let unlisted = || self.servers.iter().filter(|tracked| tracked.unlisted_since.is_some());
        if unlisted().next().is_none() {
            return false;
        }
        // Even an idle channel dials the new addresses until one opens. Otherwise its next call would go to an old server.
        self.awake_until = now + IDLE_TIMEOUT;
        self.is_awake = true;
        self.is_unsettled = true;
        let listed = self.listed();
        unlisted().any(|tracked| !tracked.is_needed(&listed, now))
    }

    fn track(&mut self, inner: &ChannelInner, entry: &Endpoint) -> TrackedEndpoint {
        let load = Arc::<Load>::default();
        let membership = Membership { load: load.clone(), events: self.events.clone() };
        let subchannels = Subchannels::new(entry, self.each, &inner.queue, Some(&membership));
        let (partition, is_wanted) = (entry.partition(), false.into());
        let shared = Arc::new(SharedEndpoint { entry: entry.clone(), partition, subchannels, load, is_wanted });
        let is_near =
            self.policy.near.as_ref().map(|near| catch_unwind(AssertUnwindSafe(|| near(entry))).unwrap_or(false));
        self.last_id = self.last_id.wrapping_add(1);
        TrackedEndpoint::new(EndpointSnapshot::new(self.last_id, shared), is_near, self.ticked)
    }

    /// Returns true if the limit has changed. A pool counts as one connection, because it opens more only for concurrent calls.
    fn update_limit(&mut self, inner: &ChannelInner) -> bool {
        self.limit.update(self.servers.len(), if inner.queue.is_pooled { 1 } else { self.each })
    }

    /// Looks at all servers, connects to those that need it, and publishes a snapshot.
    fn renew(&mut self, inner: &Arc<ChannelInner>, endpoints: &EndpointSet, now: Instant) {
        self.is_unsettled = false;
        let needs_spares = self.refresh(now) && self.policy.subset.is_some();
        let mut list = self.list.take();
        let has_shrunk = list.as_mut().is_some_and(|list| self.drop_absent(list));
        self.list = list;
        if self.review_unlisted(now) || needs_spares || has_shrunk {
            self.select(inner, now);
        }
        self.leaving.retain(|server| server.shared.load.in_flight() > 0);
        self.is_unsettled |= !self.leaving.is_empty();
        let before = endpoints.snapshot();
        self.retry_others(&before);
        self.update_limit(inner);
        let is_long = self.limit.servers.is_some();
        self.events.is_sparing.store(is_long || !self.is_awake && self.servers.len() > SMALL, Ordering::Relaxed);
        if self.is_awake {
            self.connect(inner, now);
        } else if let Some(limit) = self.limit.servers {
            self.close_idle(limit / 2, now);
        }
        if before.whole.open.all().is_empty() && self.gathers(inner, now) {
            self.is_unsettled = true;
            return;
        }
        self.gathers_since = None;
        let listed: Vec<_> = self.servers.iter().map(|tracked| tracked.server.clone()).collect();
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for (server, (index, of)) in listed.iter().filter_map(|server| Some((server, server.shared.partition?))) {
            parts.entry((of, index)).or_default().push(server.clone());
        }
        let parts = parts.into_iter().map(|(part, all)| (part, self.view(all, before.parts.get(&part)))).collect();
        let ids = listed.iter().map(|server| server.id).zip(0..);
        let mut snapshot = Snapshot {
            places: if self.is_relisted { Arc::new(FxHashMap::from_iter(ids)) } else { before.places.clone() },
            whole: self.view(listed, Some(&before.whole)),
            schemes: schemes(&parts, is_long),
            parts,
            leaving: self.leaving.clone(),
            refusal: self.refusal.clone(),
            limit: self.limit.servers,
        };
        if is_long && self.servers.iter().all(|tracked| tracked.standing == Standing::Failed) {
            // They are never all down at once, because they are dialled one after the other.
            snapshot.whole.down = self.servers.iter().find_map(|tracked| tracked.server.subchannels().best()?.cause);
        }
        self.is_relisted = false;
        snapshot.whole.open.upkeep(0);
        inner.counters.tables.fetch_add(1, Ordering::Relaxed);
        endpoints.publish(snapshot);
        inner.queue.wake(..);
        inner.queue.send(&|for_stream, options| inner.pick_first(for_stream, options));
    }

    /// Returns true while most servers are still opening, so that the first one would get all waiting calls.
    fn gathers(&mut self, inner: &ChannelInner, now: Instant) -> bool {
        let listed = || self.servers.iter().map(|tracked| &tracked.server);
        let opening = listed().filter(|server| server.is_due && server.state == ServerState::Connecting).count();
        let open = listed().filter(|server| server.is_open()).count();
        (1..opening.min(inner.queue.unsent_len())).contains(&open)
            && now < *self.gathers_since.get_or_insert(now) + GATHER_TIMEOUT
    }

    /// Reads the state of each server. Returns whether one is gone or has returned.
    fn refresh(&mut self, now: Instant) -> bool {
        let mut has_changed = false;
        for tracked in &mut self.servers {
            let was_gone = tracked.is_gone();
            self.wants_hint |= tracked.refresh(self.is_relisted, now);
            self.is_unsettled |= tracked.server.is_due && !tracked.server.state.wants_connection();
            has_changed |= tracked.is_gone() != was_gone;
            if !self.is_awake {
                tracked.forget_failure();
            }
        }
        has_changed
    }

    /// When the last open server goes, of all or of a partition, those that were down may be back. Calls wait for one more
    /// attempt to connect, instead of failing with the result of an old one.
    fn retry_others(&mut self, before: &Snapshot) {
        let open = self.servers.iter().filter(|tracked| tracked.server.is_open());
        let open: HashSet<_> = open.map(|tracked| tracked.server.shared.partition).collect();
        let had_open = |among| before.view(among).is_some_and(|view| !view.open.all().is_empty());
        let has_lost = |(index, of)| !open.contains(&Some((index, of))) && had_open(Among::Partition { index, of });
        for tracked in &mut self.servers {
            if open.is_empty() && had_open(Among::All) || tracked.server.shared.partition.is_some_and(has_lost) {
                tracked.forget_failure();
                if tracked.server.subchannels().all.iter().filter(|one| one.retry_now()).count() > 0 {
                    tracked.server.is_due = true;
                    self.is_unsettled = true;
                }
            }
        }
    }

    /// Asks for connections to the servers that calls wait for, then to near ones, and to the others in random order.
    fn connect(&mut self, inner: &Arc<ChannelInner>, now: Instant) {
        let any_open = self.servers.iter().any(|tracked| tracked.server.is_open());
        let (mut idle, mut spare) = (Vec::new(), MAX_OPENING);
        for (place, TrackedEndpoint { server, standing, .. }) in self.servers.iter_mut().enumerate() {
            let is_wanted = server.shared.is_wanted.swap(false, Ordering::Relaxed);
            if server.state.wants_connection() {
                server.is_due = !server.subchannels().all[0].is_backing_off(&inner.backoff, any_open, now);
                self.is_unsettled |= !server.is_due || self.limit.servers.is_none();
                if server.is_due || is_wanted {
                    let has_failed = *standing == Standing::Failed;
                    idle.push((!is_wanted, has_failed, server.near.is_none(), self.rng.u32(..), place));
                }
            } else if server.state == ServerState::Connecting && server.is_due {
                let counts = any_open || server.subchannels().best().is_some_and(|best| best.since >= self.ticked);
                spare = spare.saturating_sub(counts.into());
            }
        }
        let wanted = idle.iter().filter(|(is_optional, ..)| !is_optional).count();
        let count = self.limit.servers.map_or(spare, |limit| {
            let promising = idle.iter().filter(|(is_optional, has_failed, ..)| *is_optional && !has_failed).count();
            self.make_room(limit, wanted, if any_open { spare.min(promising) } else { spare }, now)
        });
        if count < idle.len() {
            idle.select_nth_unstable(count);
            idle.truncate(count);
        }
        idle.sort_unstable();
        for (.., place) in idle {
            let server = &mut self.servers[place].server;
            server.subchannels().all[0].connect(inner, false);
            server.state = ServerState::Connecting;
        }
    }

    /// Closes idle connections of a long list, and returns how many servers may be dialled now. Calls wait for `wanted` servers,
    /// and `optional` others could be dialled in advance.
    fn make_room(&mut self, limit: usize, wanted: usize, optional: usize, now: Instant) -> usize {
        let count = |all: &[TrackedEndpoint], state| all.iter().filter(|tracked| tracked.server.state == state).count();
        let (opening, step) = (count(&self.servers, ServerState::Connecting), limit / 16);
        self.close_idle(limit.saturating_sub(opening + wanted.max(step)).max(step), now);
        let [open, closing] = [ServerState::Open, ServerState::Leaving].map(|state| count(&self.servers, state));
        let held = open + opening + closing;
        // Half of the limit is opened in advance. Silent hosts may take all of it, until one server is found.
        let mut optional = optional.min((if open > 0 { limit / 2 } else { limit }).saturating_sub(held));
        if now >= self.next_rotation {
            self.next_rotation = now + ROTATION;
            optional = optional.max(if matches!(self.policy.balance, Balance::Ring(_)) { 0 } else { step });
        }
        let yields = self.limit.yields(held + wanted > limit && wanted > 0 && closing == 0, now);
        // Streams need never end, so a call that waited for their connections could wait for ever.
        let streaming = || self.servers.iter().filter(|tracked| tracked.server.subchannels().streams() > 0).count();
        let most = if yields { (limit / 2 * 3).max(streaming() + limit / 4) } else { limit };
        (wanted + optional).min(most.saturating_sub(held))
    }

    /// Closes the connections that have been idle longest, until at most `keep` servers are open.
    fn close_idle(&mut self, keep: usize, now: Instant) {
        let mut open: Vec<_> = self.servers.iter_mut().filter(|tracked| tracked.server.is_open()).collect();
        let excess = open.len().saturating_sub(keep);
        let is_busy =
            |server: &EndpointSnapshot| server.shared.load.in_flight() > 0 || server.subchannels().streams() > 0;
        open.retain(|tracked| excess > 0 && tracked.used <= now && !is_busy(&tracked.server));
        open.sort_by_key(|tracked| tracked.used);
        for TrackedEndpoint { server, .. } in open.into_iter().take(excess) {
            server.subchannels().all.iter().for_each(|one| one.disconnect());
            server.state = ServerState::Leaving;
            server.only = None;
            server.is_due = true;
        }
    }

    fn view(&mut self, listed: Vec<EndpointSnapshot>, before: Option<&View>) -> View {
        let mut ring = before.map(|view| view.ring.clone()).unwrap_or_default();
        if let (Balance::Ring(hash), true) = (self.policy.balance, self.is_relisted) {
            let names = listed.iter().map(|server| name_of(&server.shared.entry.address)).collect();
            ring = Arc::new(Ring::with(&ring, names, hash, self.policy.ring_points));
        }
        let down = match (listed.first(), &self.refusal) {
            (Some(_), _) if listed.iter().any(|server| server.is_due || server.state != ServerState::Down) => None,
            (Some(server), _) => server.subchannels().best().and_then(|best| best.cause),
            (None, Some(error)) => Some(Status::new(Code::ENODATA, format!("no server is known: {error}"))),
            (None, None) => self.list.as_ref().map(|_| Status::new(Code::ENODATA, "the list has no server")),
        };
        let open = listed.iter().filter(|server| server.is_open());
        // A call that was sent to a paused leader could not go to its successor any more.
        let skips_paused = self.follows_leader || open.clone().any(|server| !server.is_paused);
        let open = open.filter(|server| !(server.is_paused && skips_paused));
        let open = open.map(|at| Candidate::new(at.clone(), at.shared.load.clone(), at.weight, at.near.is_some()));
        View { open: Choice::new(open.collect(), &mut self.rng), listed, ring, down }
    }
}

/// Updates the load of the open servers after so many ticks.
fn upkeep(endpoints: &EndpointSet, ticks: u32) {
    let open = &endpoints.snapshot().whole.open;
    if !matches!(endpoints.balance, Balance::Ring(_)) {
        open.eject_silent(ticks);
    }
    open.upkeep(ticks);
}

/// See [`Snapshot::schemes`].
fn schemes(parts: &BTreeMap<(u32, u32), View>, is_long: bool) -> Vec<(u32, u64)> {
    // In a long list, servers open when they are called.
    let due =
        |view: &View| view.listed.iter().filter(|at| is_long && at.is_due).map(|at| u64::from(at.weight)).sum::<u64>();
    let weights: Vec<_> = parts.iter().map(|((of, _), view)| (*of, view.open.weight() + due(view))).collect();
    let complete = weights.chunk_by(|a, b| a.0 == b.0).filter(|parts| parts.len() == parts[0].0 as usize);
    complete.filter_map(|parts| parts.iter().min().copied()).collect()
}

impl Drop for DiscoveryTask {
    /// The channel is gone, or its dispatcher.
    fn drop(&mut self) {
        self.servers.iter().for_each(|tracked| tracked.server.subchannels().shut_down());
        let Some(inner) = self.inner.upgrade() else { return };
        if let Some(endpoints) = &inner.endpoints {
            endpoints.publish(Snapshot::empty(Some(Status::new(Code::ECLOSE, GONE))));
            inner.queue.wake(..);
        }
    }
}
