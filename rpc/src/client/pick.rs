//! Picks a connection for each attempt. In a cluster, the [fleet](super::fleet) first chooses the server. Each server learns
//! how its attempts ended.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use ucrpc_transport::lock::Mutex;

use super::ChannelInner;
use super::connection::Conn;
use super::lane::{Found, Lane, Look};
use super::news::Membership;
use crate::alarm::Alarm;
use crate::call::CallOptions;
use crate::cluster::Endpoint;
use crate::cluster::balance::Outcome;
use crate::{Code, Deadline, Status, nested};

/// How many servers a call remembers as tried.
const TRIED: usize = 8;

/// A connection that was picked for an attempt. Dropping it returns the connection.
pub(super) struct Picked {
    pub(super) conn: Arc<Conn>,
    /// What a [`Search`] remembers of it.
    pub(super) tried: u32,
    /// In a cluster, until the outcome is reported: whether this is the server's attempt that is timed.
    pub(super) is_timed: Option<bool>,
}

impl Picked {
    /// Tells the server's records how the attempt ended, and how long it took.
    #[inline(always)]
    pub(super) fn report(&mut self, outcome: Outcome, took: Duration) {
        let (lane, nanos) = (&*self.conn.lane, took.as_nanos() as u64);
        lane.health.note(outcome, nanos);
        if let (Some(is_timed), Some(membership)) = (self.is_timed.take(), &lane.membership) {
            membership.load.end(is_timed, outcome, nanos);
        }
    }

    #[cold]
    fn report_cancelled(&mut self) {
        self.report(Outcome::Cancelled, Duration::ZERO);
    }
}

impl Drop for Picked {
    #[inline(always)]
    fn drop(&mut self) {
        if self.is_timed.is_some() {
            self.report_cancelled();
        }
        self.conn.lane.put_back();
    }
}

/// What a call looks for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Search {
    /// A connection that no faster one will replace, because a stream may stay for long.
    pub(super) for_stream: bool,
    tries: u16,
    /// The last servers that the call has tried, so that it prefers others. With only one server, these are its lanes.
    tried: [u32; TRIED],
}

impl Search {
    pub(super) fn new(for_stream: bool) -> Self {
        Self { for_stream, tries: 0, tried: [0; TRIED] }
    }

    /// The same search, before anything was tried.
    pub(super) fn anew(&self) -> Self {
        Self::new(self.for_stream)
    }

    pub(super) fn is_new(&self) -> bool {
        self.tries == 0
    }

    pub(super) fn add(&mut self, id: u32) {
        self.tried[usize::from(self.tries) % TRIED] = id;
        self.tries = self.tries.wrapping_add(1);
    }

    pub(super) fn has_tried(&self, id: u32) -> bool {
        self.tried[..usize::from(self.tries).min(TRIED)].contains(&id)
    }

    /// Forgets all tries but the last. Returns whether there were others.
    fn keep_last(&mut self) -> bool {
        let has_others = self.tries > 1;
        if has_others {
            (self.tried[0], self.tries) = (self.tried[usize::from(self.tries - 1) % TRIED], 1);
        }
        has_others
    }
}

/// Calls that wait for a pooled connection, in the order of their numbers.
#[derive(Default)]
pub(super) struct Line(Mutex<BTreeMap<u64, Waker>>);

impl Line {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Waker>> {
        self.0.lock()
    }

    /// Gives a call a place in the line, unless it has one. Returns whether it is the first.
    fn stand(&self, call: u64, waker: &Waker) -> bool {
        let mut line = self.lock();
        let before = line.insert(call, waker.clone());
        let is_first = line.first_key_value().is_some_and(|(first, _)| *first == call);
        drop(line);
        // Dropped outside the lock, because a waker may be the last owner of a task.
        drop(before);
        is_first
    }

    fn leave(&self, call: u64) {
        let gone = self.lock().remove(&call);
        if gone.is_some() {
            self.call_next();
        }
    }

    /// Wakes the first in line: a connection may be free.
    pub(super) fn call_next(&self) {
        let first = self.lock().first_key_value().map(|(_, waker)| waker.clone());
        first.into_iter().for_each(Waker::wake);
    }
}

/// The lanes to one server, and whose turn it is.
pub(super) struct Lanes {
    pub(super) all: Vec<Arc<Lane>>,
    turn: AtomicUsize,
    waiters: AtomicU64,
    /// `None` if calls share connections.
    pub(super) line: Option<Arc<Line>>,
}

impl Lanes {
    pub(super) fn new(to: &Endpoint, count: usize, line: Option<Arc<Line>>, membership: Option<&Membership>) -> Self {
        let lane = |number| Lane::new(to.clone(), number, line.clone(), membership.cloned());
        Self { all: (0..).take(count).map(lane).collect(), ..Self::none(line) }
    }

    pub(super) fn none(line: Option<Arc<Line>>) -> Self {
        Self { all: Vec::new(), turn: AtomicUsize::new(0), waiters: AtomicU64::new(0), line }
    }

    pub(super) fn close(&self) {
        self.all.iter().for_each(|lane| lane.close());
    }

    /// The lane that says most about the server: the first in the order of the states.
    pub(super) fn best(&self) -> Option<Look> {
        self.all.iter().map(|lane| lane.look()).min_by_key(|look| look.state as u8)
    }

    #[inline(never)]
    pub(super) fn any_open(&self) -> bool {
        self.all.iter().any(|lane| lane.open().is_some())
    }

    /// Returns true if the server has stopped answering on a connection that stays open.
    pub(super) fn is_paused(&self) -> bool {
        self.all.iter().filter_map(|lane| lane.open()).any(|conn| conn.sender.is_peer_paused())
    }

    /// Whether a call can have a connection, perhaps after opening it.
    #[inline(never)]
    pub(super) fn any_free(&self) -> bool {
        self.line.is_none() || self.all.iter().any(|lane| !lane.is_taken() && !lane.is_down())
    }

    /// All lanes, starting with the one whose turn it is. Shared connections take turns. A pool prefers its first
    /// connections, so that it opens no more than needed.
    fn in_turn(&self) -> impl Iterator<Item = &Arc<Lane>> {
        let first = if self.line.is_some() { 0 } else { self.turn.load(Ordering::Relaxed) % self.all.len() };
        self.all[first..].iter().chain(&self.all[..first])
    }

    /// Picks the open connection whose turn it is.
    #[inline(never)]
    pub(super) fn pick_next(&self, inner: &Arc<ChannelInner>, search: &mut Search) -> Option<Picked> {
        self.turn.fetch_add(1, Ordering::Relaxed);
        self.pick_open(inner, search)
    }

    fn pick_open(&self, inner: &Arc<ChannelInner>, search: &mut Search) -> Option<Picked> {
        for lane in self.in_turn().filter(|lane| !search.has_tried(lane.number)) {
            if let Some(picked) = lane.pick(search.for_stream) {
                search.add(lane.number);
                return Some(picked);
            }
            if self.line.is_none() {
                // Open it for later calls.
                lane.warm_up(inner, search.for_stream);
            }
        }
        None
    }

    /// Asks all lanes for a connection. Those that reach the server come first, and among them those that the call has not
    /// tried.
    pub(super) fn find(&self, inner: &Arc<ChannelInner>, search: &mut Search, cx: &Context<'_>) -> Found {
        if let Some(picked) = self.pick_open(inner, search) {
            return Found::Open(picked);
        }
        let mut order: Vec<_> = self.in_turn().collect();
        order.sort_by_cached_key(|lane| (lane.is_down(), search.has_tried(lane.number)));
        for lane in order {
            match lane.find(inner, search.for_stream, cx) {
                Found::Taken => {}
                Found::Opening => return Found::Opening,
                found => {
                    search.add(lane.number);
                    return found;
                }
            }
        }
        Found::Taken
    }
}

impl ChannelInner {
    /// Picks an open connection for the first attempt of a call.
    #[inline(always)]
    pub(super) fn pick_first(self: &Arc<Self>, for_stream: bool, options: &CallOptions) -> Option<Picked> {
        match (self.lanes.all.as_slice(), &self.lanes.line, &self.fleet) {
            ([only], None, _) => only.pick(for_stream),
            (_, None, Some(fleet)) => fleet.pick_first(self, for_stream, &options.aim),
            // Only new calls advance the turn. If hedges did too, each call would start with the same connection.
            (_, None, None) => self.lanes.pick_next(self, &mut Search::new(for_stream)),
            (_, Some(_), _) => self.pick_another(&mut Search::new(for_stream), options),
        }
    }

    /// Picks an open connection that no other call waits for. It is not where the call's last attempt went, and if possible
    /// not where an earlier one did.
    pub(super) fn pick_another(self: &Arc<Self>, search: &mut Search, options: &CallOptions) -> Option<Picked> {
        if self.lanes.line.as_ref().is_some_and(|line| !line.lock().is_empty()) {
            return None;
        }
        let pick = |search: &mut Search| match &self.fleet {
            Some(fleet) => fleet.pick(self, search, &options.aim),
            None => self.lanes.pick_open(self, search),
        };
        pick(search).or_else(|| search.keep_last().then(|| pick(search))?)
    }

    /// Picks a connection, and waits until there is one. Prefers open connections that the call has not tried. An error
    /// says why a server cannot be reached.
    ///
    /// `call` is the call's number. A call that gives up while it waits has to [leave the line](Self::leave_line).
    pub(super) fn poll_pick(
        self: &Arc<Self>,
        call: u64,
        search: &mut Search,
        options: &CallOptions,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Picked, Status>> {
        if self.lanes.line.as_ref().is_some_and(|line| !line.stand(call, cx.waker())) {
            return Poll::Pending;
        }
        let found = match &self.fleet {
            Some(fleet) => fleet.find(self, &fleet.watch(call, cx), search, &options.aim, cx),
            None => self.lanes.find(self, search, cx),
        };
        let result = match found {
            Found::Open(picked) => Ok(picked),
            Found::Down(status) => Err(status),
            Found::Taken => return Poll::Pending,
            Found::Opening => {
                self.lanes.line.iter().for_each(|line| line.leave(call));
                return Poll::Pending;
            }
        };
        self.leave_line(call);
        Poll::Ready(result)
    }

    /// What a call finds in a cluster without an open server. `down` says why none is about to open.
    pub(super) fn without_server(&self, down: Option<&Status>) -> Found {
        let ends_call = |status: &&Status| !self.wait_for_ready || status.code() == Code::ECLOSE;
        down.filter(ends_call).cloned().map_or(Found::Opening, Found::Down)
    }

    /// Ready when any connection is open, or none can be opened.
    pub(super) fn poll_open(
        self: &Arc<Self>,
        waiter: u64,
        for_stream: bool,
        cx: &Context<'_>,
    ) -> Poll<Result<(), Status>> {
        let table = self.fleet.as_ref().map(|fleet| fleet.watch(waiter, cx));
        let servers = table.iter().flat_map(|table| table.whole.open.all());
        let mut last = self.without_server(table.as_ref().and_then(|table| table.whole.down.as_ref()));
        for lane in self.lanes.all.iter().chain(servers.flat_map(|open| &open.server.member.lanes.all)) {
            match lane.find(self, for_stream, cx) {
                Found::Open(_) | Found::Taken => return Poll::Ready(Ok(())),
                _ if table.is_some() => {}
                Found::Opening => return Poll::Pending,
                down => last = down,
            }
        }
        if let Found::Down(status) = last { Poll::Ready(Err(status)) } else { Poll::Pending }
    }

    /// Waits until `poll` is ready, at most until the deadline, or else for the channel's timeout. `poll` gets a number to
    /// wait under.
    pub(super) async fn wait<T>(
        &self,
        deadline: Deadline,
        mut poll: impl FnMut(u64, &Context<'_>) -> Poll<Result<T, Status>>,
    ) -> Result<T, Status> {
        struct Waiter<'a>(&'a ChannelInner, u64);
        impl Drop for Waiter<'_> {
            fn drop(&mut self) {
                self.0.leave_line(self.1);
            }
        }
        let waiter = Waiter(self, self.next_waiter());
        let (until, mut alarm) = (self.limit(deadline, Instant::now()).instant(), Alarm::default());
        let late = |()| Err(Status::new(Code::ERPCTIMEDOUT, format!("no connection in time{}", self.while_opening())));
        std::future::poll_fn(|cx| match poll(waiter.1, cx) {
            Poll::Pending if nested::parks_thread(cx) && self.place.home().is_current() => {
                Poll::Ready(Err(nested::deadlock()))
            }
            Poll::Pending => alarm.poll(self.place.home(), until, cx).map(late),
            ready => ready,
        })
        .await
    }

    /// A call's own deadline, or else the end of the channel's timeout.
    #[inline]
    pub(super) fn limit(&self, deadline: Deadline, started: Instant) -> Deadline {
        match (deadline.instant(), self.timeout) {
            (None, Some(timeout)) => Deadline::after(started, timeout),
            _ => deadline,
        }
    }

    /// A number for one that may have to wait for a connection. The lowest is served first.
    pub(super) fn next_waiter(&self) -> u64 {
        self.lanes.waiters.fetch_add(1, Ordering::Relaxed)
    }

    /// A call no longer waits for a connection.
    pub(super) fn leave_line(&self, call: u64) {
        self.lanes.line.iter().for_each(|line| line.leave(call));
        self.fleet.iter().for_each(|fleet| fleet.stop_waiting(call));
    }

    /// Whether another lane may reach the server after one has failed to. A cluster has asked all its servers by then.
    pub(super) fn any_up(&self) -> bool {
        self.lanes.all.iter().any(|lane| !lane.is_down())
    }
}
