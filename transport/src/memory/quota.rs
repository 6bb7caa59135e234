//! Counts the memory that peers make a dispatcher hold.
//!
//! A received frame counts from its announcement until the application takes it. The counters only bound memory and order
//! nothing, so they are relaxed.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use ucrpc_proto::__private::window::Reserve;

use crate::lock::Mutex;

/// When no frame as large as a waiting one has found memory for this long, waiting is given up. The quota is then held by
/// frames that nobody takes.
pub(super) const SHORTAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a pool buffer is used for. Each purpose has its own quota, so that neither can starve the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// Receiving bodies.
    Receive,
    /// Sending bodies, and the copies that join their pieces.
    Send,
}

/// The quota for this purpose is used up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{purpose:?} quota exceeded: {wanted} bytes wanted, {in_use} of {quota} in use: raise {}", .purpose.setting())]
pub struct QuotaExceeded {
    /// The purpose whose quota is used up.
    pub purpose: Purpose,
    /// Bytes that were asked for.
    pub wanted: u64,
    /// Bytes in use.
    pub in_use: u64,
    /// The quota, bytes.
    pub quota: u64,
}

impl Purpose {
    fn setting(self) -> &'static str {
        match self {
            Self::Receive => "PoolConfig::receive_quota",
            Self::Send => "PoolConfig::send_quota",
        }
    }
}

/// Counters of a [`Pool`](super::Pool).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PoolStats {
    /// Bytes of received data that is arriving, or that waits for the application to take it.
    pub receive_in_use: u64,
    /// Bytes lent out for sending.
    pub send_in_use: u64,
    /// Requests that were refused because a quota was used up.
    pub refused: u64,
}

/// How memory for an unfinished frame was reserved. Each kind may use half of the quota, so that neither can block the
/// other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arriving {
    /// Reserved for the whole length that the peer announced.
    Announced,
    /// Grown step by step, as the data arrived.
    Grown,
}

/// Bytes that count against a quota until they are given to [`Quota::release`].
#[must_use]
pub(super) struct Charge {
    bytes: u64,
    pub(super) purpose: Purpose,
    /// Set until the frame is complete.
    arriving: Option<Arriving>,
}

#[derive(Default)]
pub(super) struct Quota {
    /// Both by [`Purpose`].
    limit: [u64; 2],
    in_use: [AtomicU64; 2],
    /// The part of the receive memory in use that belongs to unfinished frames, by [`Arriving`].
    arriving: [AtomicU64; 2],
    /// The charges of received `Bytes` that the application has not taken yet: first address, end, charge. `Bytes` do not say
    /// who owns them.
    queued: Mutex<BTreeMap<usize, (usize, Charge)>>,
    /// The bytes that silent peers have [set aside](super::aside).
    aside: AtomicU64,
    /// What the windows of connections may grow by.
    pub(super) reserve: Arc<Reserve>,
    refused: AtomicU64,
    /// How often a frame could not continue because other unfinished frames held the memory.
    crowded: AtomicU64,
    /// The length of a frame that waits for memory, or 0. It is cleared when a frame of that length gets some.
    wanted: AtomicU64,
    /// When that frame was first refused, and last.
    shortage: Mutex<Option<Range<Instant>>>,
}

impl Quota {
    pub(super) fn new(receive: u64, send: u64) -> Self {
        Self { limit: [receive, send], reserve: Reserve::beside(receive), ..Self::default() }
    }

    pub(super) fn limit(&self, purpose: Purpose) -> u64 {
        self.limit[purpose as usize]
    }

    /// The most bytes that may be in use now. The buffers of silent peers are up to a quarter larger than their frames.
    fn ceiling(&self, purpose: Purpose) -> u64 {
        if purpose != Purpose::Receive {
            return self.limit(purpose);
        }
        let aside = self.aside.load(Relaxed);
        self.limit(purpose).saturating_add(aside + aside / 4 + self.reserve.headroom())
    }

    /// Replaces `old` bytes of a silent peer by as many of the `new` ones as fit into their bound. Returns that number.
    pub(super) fn set_aside(&self, old: u64, new: u64) -> u64 {
        let mut granted = 0;
        let _ = self.aside.try_update(Relaxed, Relaxed, |all| {
            granted = new.min(self.limit(Purpose::Receive) - (all - old));
            Some(all - old + granted)
        });
        granted
    }

    pub(super) fn stats(&self) -> PoolStats {
        let [receive_in_use, send_in_use] = self.in_use.each_ref().map(|bytes| bytes.load(Relaxed));
        PoolStats { receive_in_use, send_in_use, refused: self.refused.load(Relaxed) }
    }

    pub(super) fn charge(&self, bytes: u64, purpose: Purpose) -> Option<Charge> {
        let fits = |sum: &u64| bytes <= self.limit(purpose) && *sum <= self.ceiling(purpose);
        let add = |in_use: u64| in_use.checked_add(bytes).filter(fits);
        self.in_use[purpose as usize].try_update(Relaxed, Relaxed, add).ok()?;
        if purpose == Purpose::Receive && (1..=bytes).contains(&self.wanted.load(Relaxed)) {
            self.wanted.store(0, Relaxed);
        }
        Some(Charge { bytes, purpose, arriving: None })
    }

    /// Charges memory for an unfinished frame.
    pub(super) fn charge_arriving(&self, bytes: u64, kind: Arriving) -> Option<Charge> {
        let part = &self.arriving[kind as usize];
        let before = part.fetch_add(bytes, Relaxed);
        // A part that is alone may use more than its half, since it blocks nobody.
        let fits = before == 0 || before.saturating_add(bytes) <= self.limit(Purpose::Receive) / 2;
        let Some(charge) = fits.then(|| self.charge(bytes, Purpose::Receive)).flatten() else {
            part.fetch_sub(bytes, Relaxed);
            return None;
        };
        Some(Charge { arriving: Some(kind), ..charge })
    }

    /// Notes that the frame is complete.
    pub(super) fn arrived(&self, charge: &mut Charge) {
        if let Some(kind) = charge.arriving.take() {
            self.arriving[kind as usize].fetch_sub(charge.bytes, Relaxed);
        }
    }

    pub(super) fn release(&self, mut charge: Charge) {
        self.arrived(&mut charge);
        self.in_use[charge.purpose as usize].fetch_sub(charge.bytes, Relaxed);
    }

    /// Keeps the charge of `memory` until [`dequeue`](Self::dequeue) gets an address in it.
    pub(super) fn enqueue(&self, memory: &[u8], charge: Charge) {
        let Range { start, end } = memory.as_ptr_range();
        self.queued.lock().insert(start.addr(), (end.addr(), charge));
    }

    /// Releases the charge of the memory at `address`, if it has one.
    pub(super) fn dequeue(&self, address: *const u8) {
        let mut queued = self.queued.lock();
        let last = queued.range(..=address.addr()).next_back();
        let start = last.filter(|(_, (end, _))| address.addr() < *end).map(|(start, _)| *start);
        if let Some((_, charge)) = start.and_then(|start| queued.remove(&start)) {
            self.release(charge);
        }
    }

    /// Counts a refusal, and describes it.
    pub(super) fn refuse(&self, wanted: u64, purpose: Purpose) -> QuotaExceeded {
        self.refused.fetch_add(1, Relaxed);
        let in_use = self.in_use[purpose as usize].load(Relaxed);
        QuotaExceeded { purpose, wanted, in_use, quota: self.limit(purpose) }
    }

    /// Counts that an unfinished frame cannot continue.
    pub(super) fn refuse_arriving(&self) {
        self.refused.fetch_add(1, Relaxed);
        if self.is_crowded() {
            self.crowded.fetch_add(1, Relaxed);
        }
    }

    fn all_arriving(&self) -> u64 {
        self.arriving.iter().map(|part| part.load(Relaxed)).sum()
    }

    pub(super) fn is_crowded(&self) -> bool {
        let arriving = self.all_arriving();
        arriving > 0 && arriving >= self.limit(Purpose::Receive) / 4
    }

    pub(super) fn crowded(&self) -> u64 {
        self.crowded.load(Relaxed)
    }

    /// Notes that a frame has found no memory for `bytes`. Returns whether it should stop waiting: see [`SHORTAGE_TIMEOUT`].
    pub(super) fn is_exhausted(&self, bytes: u64, now: Instant) -> bool {
        // Unfinished frames end by themselves, or by their timeout.
        let complete = self.stats().receive_in_use.saturating_sub(self.all_arriving());
        if complete.saturating_add(bytes) <= self.ceiling(Purpose::Receive) {
            return false;
        }
        let mut shortage = self.shortage.lock();
        let lasts = |refusals: &&mut Range<Instant>| {
            self.wanted.load(Relaxed) > 0 && now.saturating_duration_since(refusals.end) < SHORTAGE_TIMEOUT / 2
        };
        if let Some(refusals) = shortage.as_mut().filter(lasts) {
            refusals.end = now;
            return now.saturating_duration_since(refusals.start) >= SHORTAGE_TIMEOUT;
        }
        *shortage = Some(now..now);
        self.wanted.store(bytes, Relaxed);
        false
    }
}
