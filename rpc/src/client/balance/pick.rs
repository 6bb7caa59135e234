//! Picks a connection for each attempt. In a cluster, the [endpoint set](super::endpoint_set) first chooses the server. Each server learns
//! how its attempts ended.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Instant;

use ucrpc_transport::Address;

use super::endpoint_set::{EndpointSet, not_listed, without_server};
use crate::alarm::{Alarm, or_distant};
use crate::call::CallOptions;
use crate::client::connection::Conn;
use crate::client::inner::ChannelInner;
use crate::client::subchannel::{Found, GONE, Picked};
use crate::client::subchannels::Search;
use crate::client::yielding::YieldOnce;
use crate::{Code, Deadline, Status, nested};

/// The connection that an earlier call of this thread has picked, perhaps for another channel. It does not keep that open.
#[derive(Default)]
pub(crate) struct LastConnection(Weak<Conn>);

impl ChannelInner {
    /// Does the same as [`Self::pick_first`]. A channel with one connection takes no lock if that is the `last` one: a connection is its
    /// subchannel's newest one for as long as it takes calls. On such a channel, a call does not overtake those in the queue.
    #[inline(always)]
    pub(crate) fn pick_for_new(
        self: &Arc<Self>,
        last: &mut LastConnection,
        for_stream: bool,
        options: &CallOptions,
    ) -> Option<Picked> {
        let ([only], false) = (self.subchannels.all.as_slice(), self.subchannels.is_pooled) else {
            return self.pick_first(for_stream, options);
        };
        if !self.queue.is_empty() {
            return None;
        }
        if for_stream {
            return only.pick(true);
        }
        let is_current = |conn: &Arc<Conn>| Arc::ptr_eq(&conn.subchannel, only) && conn.takes_calls();
        let conn = match last.0.upgrade().filter(is_current) {
            Some(conn) => conn,
            None => only.open().inspect(|conn| last.0 = Arc::downgrade(conn))?,
        };
        Some(Picked::new(conn, only.number))
    }

    /// Picks an open connection for the first attempt of a call.
    #[inline(always)]
    pub(crate) fn pick_first(self: &Arc<Self>, for_stream: bool, options: &CallOptions) -> Option<Picked> {
        match (self.subchannels.all.as_slice(), self.subchannels.is_pooled, &self.endpoints) {
            ([only], false, _) => only.pick(for_stream),
            (_, false, Some(endpoints)) => endpoints.pick_first(self, for_stream, &options.routing),
            // Only new calls advance the turn. If hedges did too, each call would start with the same connection.
            (_, false, None) => self.subchannels.pick_next(self, &mut Search::new(for_stream)),
            (_, true, _) => self.pick_another(&mut Search::new(for_stream), options),
        }
    }

    /// Picks an open connection that no other call waits for. It is not where the call's last attempt went, and if possible
    /// not where an earlier one did.
    pub(crate) fn pick_another(self: &Arc<Self>, search: &mut Search, options: &CallOptions) -> Option<Picked> {
        if self.subchannels.is_pooled && self.queue.has_turns() {
            return None;
        }
        let pick = |search: &mut Search| match &self.endpoints {
            Some(endpoints) => endpoints.pick(self, search, &options.routing),
            None => self.subchannels.pick_open(self, search),
        };
        pick(search).or_else(|| search.keep_last().then(|| pick(search))?)
    }

    /// Picks a connection, and waits until there is one. Prefers open connections that the call has not tried. An error
    /// says why a server cannot be reached.
    ///
    /// `call` is the call's number. A call that gives up while it waits has to leave the channel's queue.
    pub(crate) fn poll_pick(
        self: &Arc<Self>,
        call: u64,
        search: &mut Search,
        options: &CallOptions,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Picked, Status>> {
        self.queue.join(call, cx.waker());
        if self.queue.is_pooled && !self.queue.take_turn(call) {
            self.subchannels.note_if_late(search);
            return Poll::Pending;
        }
        let found = match &self.endpoints {
            Some(endpoints) => endpoints.find(self, search, &options.routing, call),
            None => self.subchannels.find(self, search, call),
        };
        let result = match found {
            // The reader sends the call. It may have skipped a stream that is no longer waiting for an upgrade.
            Found::Open(picked) if self.sends_in_order() => {
                if search.for_stream {
                    picked.conn.subchannel.wake_current();
                }
                return Poll::Pending;
            }
            Found::Open(picked) => Ok(picked),
            Found::Down(status) => Err(status),
            Found::Taken => return Poll::Pending,
            Found::Opening => {
                // Later calls of a pool may be able to use another server, or the connection that is too slow for a stream. Otherwise
                // the call keeps its turn, or the connection would go to whoever is polled first when it opens.
                if self.endpoints.is_some() || search.waits_for_upgrade() {
                    self.queue.pass_turn(call);
                }
                return Poll::Pending;
            }
        };
        self.queue.leave(call);
        Poll::Ready(result)
    }

    /// Waits until any connection is open, or none can be opened. With `for_stream`, it is one that no faster one will replace.
    pub(crate) async fn open(self: &Arc<Self>, deadline: Deadline, for_stream: bool) -> Result<(), Status> {
        let result = self.wait(deadline, |waiter| self.poll_open(waiter, for_stream)).await;
        if result.is_err() {
            let mut before_error = YieldOnce::default();
            std::future::poll_fn(|cx| before_error.poll(cx)).await;
        }
        result
    }

    fn poll_open(self: &Arc<Self>, waiter: u64, for_stream: bool) -> Poll<Result<(), Status>> {
        let snapshot = self.endpoints.as_ref().map(EndpointSet::snapshot_for_call);
        let servers = snapshot.iter().flat_map(|snapshot| snapshot.whole.open.all());
        let mut last = without_server(self, snapshot.as_ref().and_then(|snapshot| snapshot.whole.down.as_ref()));
        for subchannel in self.subchannels.all.iter().chain(servers.flat_map(|open| &open.server.subchannels().all)) {
            match subchannel.find(self, for_stream, waiter) {
                Found::Open(_) | Found::Taken => return Poll::Ready(Ok(())),
                _ if snapshot.is_some() => {}
                Found::Opening => return Poll::Pending,
                down => last = down,
            }
        }
        if let Found::Down(status) = last { Poll::Ready(Err(status)) } else { Poll::Pending }
    }

    /// Returns true if a connection is open. If none is, this starts to connect.
    pub(crate) fn is_ready(self: &Arc<Self>) -> bool {
        let Some(endpoints) = &self.endpoints else {
            let is_open = self.subchannels.any_open();
            self.subchannels.all.first().filter(|_| !is_open).inspect(|first| first.connect(self, false));
            return is_open;
        };
        !endpoints.snapshot_for_call().whole.open.all().is_empty()
    }

    /// Waits in the channel's queue until `poll` is ready, at most until the deadline, or else for the channel's timeout. `poll`
    /// gets the number in the queue.
    pub(crate) async fn wait<T>(
        &self,
        deadline: Deadline,
        mut poll: impl FnMut(u64) -> Poll<Result<T, Status>>,
    ) -> Result<T, Status> {
        struct Waiter<'a>(&'a ChannelInner, u64);
        impl Drop for Waiter<'_> {
            fn drop(&mut self) {
                self.0.queue.leave(self.1);
            }
        }
        let waiter = Waiter(self, self.queue.next_number());
        let (until, mut alarm) = (or_distant(self.limit(deadline, Instant::now()).instant()), Alarm::default());
        let late = |()| {
            // The timers of a dispatcher that has stopped fire at once.
            if Instant::now() < until {
                return Err(Status::new(Code::ECLOSE, GONE));
            }
            Err(Status::new(Code::ERPCTIMEDOUT, format!("no connection in time{}", self.while_opening())))
        };
        std::future::poll_fn(|cx| {
            self.queue.join(waiter.1, cx.waker());
            match poll(waiter.1) {
                Poll::Pending if nested::parks_thread(cx) && self.place.home().is_current() => {
                    Poll::Ready(Err(nested::deadlock()))
                }
                Poll::Pending => alarm.poll(self.place.home(), Some(until), cx).map(late),
                ready => ready,
            }
        })
        .await
    }

    /// Fails if a call has chosen no valid address, or another one than the channel's only one. A cluster searches its list later.
    #[cold]
    pub(crate) fn check_chosen(&self, server: &Result<Address, Status>) -> Result<(), Status> {
        let address = server.as_ref().map_err(|invalid| invalid.clone().unstarted(true))?;
        match self.subchannels.all.first() {
            Some(only) if !only.endpoint.is_at(address) => Err(not_listed().unstarted(true)),
            _ => Ok(()),
        }
    }

    /// A call's own deadline, or else the end of the channel's timeout.
    #[inline]
    pub(crate) fn limit(&self, deadline: Deadline, started: Instant) -> Deadline {
        deadline.or_timeout(started, self.timeout)
    }

    /// Whether another subchannel may reach the server after one has failed to. A cluster has asked all its servers by then.
    pub(crate) fn any_up(&self) -> bool {
        self.subchannels.all.iter().any(|subchannel| !subchannel.is_down())
    }
}
