//! The subchannels to one server, and how a call searches among them.

use std::iter::successors;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ucrpc_transport::__private::peer;

use super::balance::endpoint::Endpoint;
use super::balance::events::Membership;
use super::pool::Pool;
use super::subchannel::{Connector, Found, Picked, Subchannel, SubchannelSnapshot};
use super::wait_queue::WaitQueue;

/// How many servers a call remembers as tried.
const TRIED: usize = 8;

/// What a call looks for.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Search {
    pub(crate) for_stream: bool,
    /// The call has used half of its timeout, so it takes any connection.
    pub(crate) is_late: bool,
    tries: u16,
    /// The last servers that the call has tried, so that it prefers others. With only one server, these are its subchannels.
    tried: [u32; TRIED],
}

impl Search {
    pub(crate) fn new(for_stream: bool) -> Self {
        Self { for_stream, is_late: false, tries: 0, tried: [0; TRIED] }
    }

    /// The same search, before anything was tried.
    pub(crate) fn anew(&self) -> Self {
        Self { tries: 0, ..*self }
    }

    /// Returns true if the call wants a connection that no faster one will replace, because its stream may be long-lived.
    pub(crate) fn waits_for_upgrade(&self) -> bool {
        self.for_stream && !self.is_late
    }

    pub(crate) fn is_new(&self) -> bool {
        self.tries == 0
    }

    pub(crate) fn add(&mut self, id: u32) {
        self.tried[usize::from(self.tries) % TRIED] = id;
        self.tries = self.tries.wrapping_add(1);
    }

    pub(crate) fn has_tried(&self, id: u32) -> bool {
        self.tried[..usize::from(self.tries).min(TRIED)].contains(&id)
    }

    /// Forgets all tries but the last. Returns whether there were others.
    pub(crate) fn keep_last(&mut self) -> bool {
        let has_others = self.tries > 1;
        if has_others {
            (self.tried[0], self.tries) = (self.tried[usize::from(self.tries - 1) % TRIED], 1);
        }
        has_others
    }
}

/// The subchannels to one server, and whose turn it is.
pub(crate) struct Subchannels {
    pub(crate) all: Vec<Arc<Subchannel>>,
    turn: AtomicUsize,
    /// Each call needs a connection to itself.
    pub(crate) is_pooled: bool,
    pool: Option<Arc<Pool>>,
}

impl Subchannels {
    pub(crate) fn new(to: &Endpoint, count: usize, queue: &Arc<WaitQueue<Picked>>, of: Option<&Membership>) -> Self {
        let pool = queue.is_pooled.then(|| Arc::new(Pool::new(count)));
        let subchannel = |number| Subchannel::new(to.clone(), number, queue, pool.clone(), of.cloned());
        Self { all: (0..).take(count).map(subchannel).collect(), pool, ..Self::none(queue.is_pooled) }
    }

    pub(crate) fn none(is_pooled: bool) -> Self {
        Self { all: Vec::new(), turn: AtomicUsize::new(0), is_pooled, pool: None }
    }

    pub(crate) fn shut_down(&self) {
        self.all.iter().for_each(|subchannel| subchannel.shut_down());
    }

    /// The subchannel that says most about the server: the first in the order of the states.
    pub(crate) fn best(&self) -> Option<SubchannelSnapshot> {
        self.all.iter().map(|subchannel| subchannel.snapshot()).min_by_key(|snapshot| snapshot.state as u8)
    }

    #[inline(never)]
    pub(crate) fn any_open(&self) -> bool {
        self.all.iter().any(|subchannel| subchannel.open().is_some())
    }

    pub(crate) fn streams(&self) -> usize {
        self.all.iter().filter_map(|subchannel| subchannel.open()).map(|conn| conn.streams.len()).sum()
    }

    /// Returns true if the server has stopped answering on a connection that stays open.
    pub(crate) fn is_paused(&self) -> bool {
        self.all.iter().filter_map(|subchannel| subchannel.open()).any(|conn| peer(&conn.sender).is_paused())
    }

    /// Whether a call can have a connection, perhaps after opening it.
    #[inline(never)]
    pub(crate) fn any_free(&self) -> bool {
        self.pool.as_ref().is_none_or(|pool| pool.any_up())
    }

    /// All subchannels of shared connections, starting with the one whose turn it is.
    fn in_turn(&self) -> impl Iterator<Item = &Arc<Subchannel>> {
        let first = self.turn.load(Ordering::Relaxed) % self.all.len();
        self.all[first..].iter().chain(&self.all[..first])
    }

    /// Picks the open connection whose turn it is.
    #[inline(never)]
    pub(crate) fn pick_next(&self, inner: &dyn Connector, search: &mut Search) -> Option<Picked> {
        self.turn.fetch_add(1, Ordering::Relaxed);
        self.pick_open(inner, search)
    }

    pub(crate) fn pick_open(&self, inner: &dyn Connector, search: &mut Search) -> Option<Picked> {
        let for_stream = search.waits_for_upgrade();
        let pick = |subchannel: &Arc<Subchannel>| {
            if search.has_tried(subchannel.number) {
                return None;
            }
            let picked = subchannel.pick(for_stream);
            if picked.is_none() && !self.is_pooled {
                // Open it for later calls.
                subchannel.connect(inner, for_stream);
            }
            picked
        };
        let picked = match &self.pool {
            Some(pool) => successors(pool.next_open(0), |number| pool.next_open(number + 1))
                .find_map(|number| pick(&self.all[number as usize])),
            None => self.in_turn().find_map(pick),
        };
        picked.inspect(|picked| search.add(picked.tried))
    }

    /// Asks the best subchannel for a connection. Those that reach the server come first, and among them those that the call has not
    /// tried.
    pub(crate) fn find(&self, inner: &dyn Connector, search: &mut Search, waiter: u64) -> Found {
        if let Some(picked) = self.pick_open(inner, search) {
            return Found::Open(picked);
        }
        while let Some(subchannel) = self.to_ask(search) {
            match subchannel.find(inner, search.waits_for_upgrade(), waiter) {
                // Another call was quicker, so the pool now names another subchannel.
                Found::Taken => {}
                Found::Opening => {
                    if search.is_late {
                        subchannel.note_late_call();
                    }
                    return Found::Opening;
                }
                found => {
                    search.add(subchannel.number);
                    return found;
                }
            }
        }
        Found::Taken
    }

    /// Lets a call that waits for its turn in a pool ask for a connection over TCP, if it has used half of its timeout.
    pub(crate) fn note_if_late(&self, search: &Search) {
        if search.is_late {
            self.to_ask(search).inspect(|subchannel| subchannel.note_late_call());
        }
    }

    /// `None` if calls have taken all of a pool.
    fn to_ask(&self, search: &Search) -> Option<&Arc<Subchannel>> {
        match &self.pool {
            Some(pool) => pool.best(|number| search.has_tried(number)).map(|number| &self.all[number as usize]),
            None => self.in_turn().min_by_key(|subchannel| (subchannel.is_down(), search.has_tried(subchannel.number))),
        }
    }
}
