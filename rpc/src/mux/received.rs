//! The messages that have arrived on a stream, and the limit for those of all streams of a dispatcher.
//!
//! A writer may fill its window without asking, so the windows of many streams can exceed any memory. Together they may hold as
//! much as the dispatcher's receive quota. They are counted apart from the frames in the transport, so that unread streams
//! cannot keep calls from being read. At the quota, writers that keep to their connection's [credit](super::credit) wait.
//!
//! The credit that a connection holds at that moment is a promise, so what it explains is never dropped. The rest is *excess*: all that
//! other writers send, what a peer sends beyond its credit, and large messages that arrive with passes at the same time.
//!
//! The *limit* for excess is the last defence. There, connections [wait for their readers](super::backpressure). If the one with the most
//! excess has no reader to wait for, it loses its fullest streams, but none whose writer was told that its messages have arrived.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slab::Slab;
use ucrpc_transport::__private::{PerProcess, window::Reserve};
use ucrpc_transport::{__private::Mutex, Dispatcher, Purpose};

use super::credit::terms::most_explained;
use super::reading::Reading;
use crate::wire::Segments;
use crate::wire::pack::Contents;
use crate::wire::stream::StreamConfig;

/// What a frame costs in addition to its data, bytes.
pub(super) const FRAME_COST: u64 = 96;

/// Data below this length may keep a buffer alive that is many times as large.
const SHORT: usize = 4 << 10;

/// For this long, the search for the fullest connection is not repeated after it has found one that is being read.
const SPARED: Duration = Duration::from_millis(100);

/// That search looks at every stream, so it frees one part in so many of the limit, if need be from several connections. The next
/// frames then do not repeat it.
const FREED_PART: u64 = 256;

/// The least by which the limit exceeds the quota for writers that keep to their credit.
const MIN_OVERDRAFT: u64 = 256 << 20;

/// A stream, as its budget sees it.
pub(super) trait Holder: Send + Sync {
    /// The excess that dropping its messages would free. It is 0 if they must not be dropped.
    fn excess(&self) -> u64;

    /// Shared by the streams of one connection.
    fn reading(&self) -> &Arc<Reading>;

    /// Drops the messages that wait, and breaks the stream.
    fn drop_unread(self: Arc<Self>, quota: u64);
}

/// What happens when the unread messages reach their quota.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AtLimit {
    StreamsFail,
    /// The connections have [credit](super::credit). The limit is twice the quota, or [`MIN_OVERDRAFT`] more than it.
    WritersWait,
    /// tonic's tunnel checks the credit of each connection, so the budget only counts.
    Tunnel,
}

/// The unread messages of all streams of one dispatcher.
pub(crate) struct Budget {
    quota: u64,
    at_limit: AtLimit,
    /// The excess at which streams begin to fail. It rises if one stream may have more.
    limit: AtomicU64,
    used: AtomicU64,
    /// The part of `used` that no credit explains.
    excess: AtomicU64,
    /// What windows may grow by.
    pub(crate) reserve: Arc<Reserve>,
    /// Streams that have ended are here too, for as long as their messages can be read.
    streams: Mutex<Slab<Weak<dyn Holder>>>,
    spared_until: Mutex<Option<Instant>>,
}

#[cfg(all(debug_assertions, not(test)))]
impl Drop for Budget {
    fn drop(&mut self) {
        let left = *self.used.get_mut();
        assert!(left == 0 || std::thread::panicking(), "streams have left {left} bytes in their budget");
    }
}

impl Budget {
    pub(crate) fn new(quota: u64, at_limit: AtLimit) -> Arc<Self> {
        let limit = AtomicU64::new(match at_limit {
            AtLimit::StreamsFail => quota,
            AtLimit::WritersWait => quota.saturating_add(quota.max(MIN_OVERDRAFT)),
            AtLimit::Tunnel => u64::MAX,
        });
        Arc::new(Self {
            quota,
            at_limit,
            limit,
            used: AtomicU64::new(0),
            excess: AtomicU64::new(0),
            reserve: Reserve::beside(quota),
            streams: Mutex::default(),
            spared_until: Mutex::default(),
        })
    }

    /// The budget of a dispatcher. Several threads may read its connections.
    pub(crate) fn of(dispatcher: &Dispatcher, at_limit: AtLimit) -> Arc<Self> {
        type ByDispatcher = Vec<((u64, AtLimit), Weak<Budget>)>;
        static BUDGETS: PerProcess<std::sync::Mutex<ByDispatcher>> = PerProcess::new(Default::default);
        let mut all = BUDGETS.get().lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(_, budget)| budget.strong_count() > 0);
        let key = (dispatcher.id(), at_limit);
        let known = all.iter().filter(|(known, _)| *known == key).find_map(|(_, budget)| budget.upgrade());
        known.unwrap_or_else(|| {
            let budget = Self::new(dispatcher.pool().quota(Purpose::Receive), at_limit);
            all.push((key, Arc::downgrade(&budget)));
            budget
        })
    }

    /// Returns true if more than one of so many parts of the quota is used.
    fn exceeds_one_of(&self, parts: u64) -> bool {
        self.used.load(Ordering::Relaxed) > self.quota / parts
    }

    /// The used bytes that the reserve does not cover.
    fn charged(&self) -> u64 {
        self.used.load(Ordering::Relaxed).saturating_sub(self.reserve.headroom())
    }

    /// The excess that the reserve does not cover.
    fn charged_excess(&self) -> u64 {
        self.excess.load(Ordering::Relaxed).saturating_sub(self.reserve.headroom())
    }

    pub(super) fn is_exceeded(&self) -> bool {
        let limit = self.limit.load(Ordering::Relaxed);
        self.excess.load(Ordering::Relaxed) > limit && self.charged_excess() > limit
    }

    /// Returns true if one more connection may get credit. Otherwise clients that write and leave could add unread messages without end.
    pub(super) fn admits_connection(&self) -> bool {
        self.charged() <= self.limit.load(Ordering::Relaxed)
    }

    /// Returns true if the quota has room, not counting `exempt` bytes.
    pub(super) fn has_room_beside(&self, exempt: u64) -> bool {
        self.charged().saturating_sub(exempt) < self.quota
    }

    /// Breaks the fullest streams of the connection that has the most excess, unless its readers make room. Other connections may exceed
    /// the limit by an eighth meanwhile. The caller holds no stream's lock.
    #[cold]
    pub(super) fn make_room(&self) {
        let (now, limit) = (Instant::now(), self.limit.load(Ordering::Relaxed));
        let can_wait = self.charged_excess().saturating_sub(limit) <= limit / 8;
        if can_wait && self.spared_until.lock().is_some_and(|until| now < until) {
            return;
        }
        let all: Vec<_> = self.streams.lock().iter().filter_map(|(_, stream)| stream.upgrade()).collect();
        let mut connections = HashMap::<_, Vec<_>>::new();
        for stream in &all {
            connections.entry(Arc::as_ptr(stream.reading())).or_default().push((stream.excess(), stream));
        }
        let mut connections: Vec<_> = connections.into_values().collect();
        connections.sort_by_cached_key(|streams| Reverse(streams.iter().map(|(excess, _)| excess).sum::<u64>()));
        let mut wanted = limit / FREED_PART + 1;
        for mut streams in connections {
            if can_wait && streams.first().is_some_and(|(_, stream)| stream.reading().is_draining(now)) {
                *self.spared_until.lock() = Some(now + SPARED);
                return;
            }
            streams.sort_unstable_by_key(|(excess, _)| Reverse(*excess));
            for (excess, stream) in streams.into_iter().take_while(|(excess, _)| *excess > 0) {
                stream.clone().drop_unread(self.quota);
                wanted = wanted.saturating_sub(excess);
                if wanted == 0 {
                    return;
                }
            }
        }
    }
}

/// The messages of one stream that the application has not taken.
#[derive(Default)]
pub(super) struct Received {
    /// Each with its cost.
    entries: VecDeque<(Entry, u64)>,
    /// The number of their messages.
    len: usize,
    /// The cost of the frames after the last whole message.
    arriving: u64,
    /// The cost of both.
    pub(super) cost: u64,
    /// The part of `cost` that arrived while the connection had more than its credit explains.
    pub(super) excess: u64,
    /// From the first frame on.
    share: Option<Share>,
    /// Nobody will take a message.
    is_unwanted: bool,
}

enum Entry {
    Message(Segments),
    /// A message and its attachment.
    Attached(Box<(Segments, Segments)>),
    /// A valid pack, and the number of its messages.
    Pack(Bytes, u16),
}

/// What a reader takes at a time.
pub(crate) enum Taken {
    Message(Segments),
    /// A valid pack, from which the reader takes the messages without the stream's lock. It reports the contents with the last one.
    Pack(Bytes, Contents),
}

struct Share {
    budget: Arc<Budget>,
    /// The stream's key in the budget.
    key: usize,
    reading: Arc<Reading>,
    /// The unread bytes of the connection that its credit explains, once it has any.
    explained: u64,
}

impl Received {
    /// Counts the data of a frame of `stream` in its `budget`, and returns it.
    pub(super) fn count(
        &mut self,
        stream: &Arc<impl Holder + 'static>,
        config: &StreamConfig,
        budget: &Arc<Budget>,
        data: Bytes,
    ) -> Bytes {
        let share = self.share.get_or_insert_with(|| {
            if budget.at_limit == AtLimit::WritersWait {
                // A few of the longest messages may arrive with passes.
                let needed = budget.quota.saturating_add(config.max_unconsumed.saturating_mul(4));
                budget.limit.fetch_max(needed, Ordering::Relaxed);
            } else if config.max_message > StreamConfig::default().max_message {
                // Whoever allows such messages needs no second setting for one of them.
                budget.limit.fetch_max(config.max_unconsumed, Ordering::Relaxed);
            }
            let key = budget.streams.lock().insert(Arc::downgrade(stream) as Weak<dyn Holder>);
            Share { budget: budget.clone(), key, reading: stream.reading().clone(), explained: most_explained(config) }
        });
        let cost = data.len() as u64 + FRAME_COST;
        budget.used.fetch_add(cost, Ordering::Relaxed);
        let before = share.reading.cost.fetch_add(cost, Ordering::Relaxed);
        if before + cost > share.explained || !share.reading.has_credit.load(Ordering::Acquire) {
            budget.excess.fetch_add(cost, Ordering::Relaxed);
            self.excess += cost;
        }
        self.cost += cost;
        self.arriving += cost;
        // Short data costs what is counted only after a copy. That does not matter while there is little of it.
        if data.len() < SHORT && budget.exceeds_one_of(64) { Bytes::copy_from_slice(&data) } else { data }
    }

    /// The budget, if it is exceeded and this stream has a part in that.
    #[inline]
    pub(super) fn shortage(&self) -> Option<Arc<Budget>> {
        let share = self.share.as_ref().filter(|share| self.excess > 0 && share.budget.is_exceeded())?;
        Some(share.budget.clone())
    }

    /// Adds the message that the frames since the last one have made.
    pub(super) fn push(&mut self, message: Segments) {
        self.push_entry(Entry::Message(message), 1);
    }

    /// Does the same for a message and its attachment.
    pub(super) fn push_attached(&mut self, parts: Box<(Segments, Segments)>) {
        self.push_entry(Entry::Attached(parts), 1);
    }

    /// Adds a valid pack, which was the last frame.
    pub(super) fn push_pack(&mut self, pack: Bytes, messages: usize) {
        self.push_entry(Entry::Pack(pack, messages as u16), messages);
    }

    #[inline]
    fn push_entry(&mut self, entry: Entry, messages: usize) {
        if self.is_unwanted {
            return self.clear();
        }
        self.entries.push_back((entry, std::mem::take(&mut self.arriving)));
        self.len += messages;
        if let Some(share) = &self.share {
            share.reading.unread.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes the next message or pack. If it has an attachment, that goes into `attachment`.
    #[inline]
    pub(super) fn pop(&mut self, attachment: &mut Segments) -> Option<Taken> {
        let (entry, cost) = self.entries.pop_front()?;
        self.release(1, cost);
        let (taken, messages) = match entry {
            Entry::Message(message) => (Taken::Message(message), 1),
            Entry::Attached(parts) => {
                *attachment = parts.1;
                (Taken::Message(parts.0), 1)
            }
            Entry::Pack(pack, messages) => {
                let contents = Contents::of_valid(&pack, messages.into());
                (Taken::Pack(pack, contents), contents.messages)
            }
        };
        self.len -= messages;
        Some(taken)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Drops the messages that wait, and all later ones.
    pub(super) fn discard(&mut self) {
        self.is_unwanted = true;
        self.clear();
    }

    pub(super) fn clear(&mut self) {
        self.release(self.entries.len(), self.cost);
        self.entries = VecDeque::new();
        self.len = 0;
        self.arriving = 0;
    }

    fn release(&mut self, entries: usize, cost: u64) {
        self.cost -= cost;
        if let Some(Share { budget, reading, .. }) = &self.share {
            budget.used.fetch_sub(cost, Ordering::Relaxed);
            reading.cost.fetch_sub(cost, Ordering::Relaxed);
            reading.unread.fetch_sub(entries as u64, Ordering::Relaxed);
            if self.excess > 0 {
                let freed = self.excess.min(cost);
                budget.excess.fetch_sub(freed, Ordering::Relaxed);
                self.excess -= freed;
            }
        }
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.clear();
        if let Some(Share { budget, key, .. }) = &self.share {
            budget.streams.lock().remove(*key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The only stream of its connection, which nobody reads.
    struct Unread {
        cost: AtomicU64,
        reading: Arc<Reading>,
        budget: Arc<Budget>,
    }

    impl Holder for Unread {
        fn excess(&self) -> u64 {
            self.cost.load(Ordering::Relaxed)
        }

        fn reading(&self) -> &Arc<Reading> {
            &self.reading
        }

        fn drop_unread(self: Arc<Self>, _: u64) {
            self.budget.excess.fetch_sub(self.cost.swap(0, Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    #[test]
    fn one_search_frees_its_part_of_the_limit_however_many_connections_share_it() {
        const COST: u64 = 1000;
        let quota = 10 * FREED_PART * COST;
        let budget = Budget::new(quota, AtLimit::StreamsFail);
        budget.excess.store(quota + COST, Ordering::Relaxed);
        let stream = |_| Arc::new(Unread { cost: COST.into(), reading: Arc::default(), budget: budget.clone() });
        let streams: Vec<_> = (0..=quota / COST).map(stream).collect();
        for stream in &streams {
            budget.streams.lock().insert(Arc::downgrade(stream) as Weak<dyn Holder>);
        }
        budget.make_room();
        assert_eq!(streams.iter().filter(|stream| stream.excess() == 0).count(), 11);
    }
}
