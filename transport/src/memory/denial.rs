//! Tells whether a frame should go on waiting after the system has denied memory for it.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Instant,
};

use super::{
    budget::reserve,
    quota::SHORTAGE_TIMEOUT,
    region::{self, Run},
};
use crate::lock::Mutex;

/// The last run that the system has denied a pool. It orders nothing.
#[derive(Default)]
pub(super) struct Denial {
    /// Its length, or 0 if the pool has got one of that length since.
    bytes: AtomicUsize,
    /// When the first of these denials happened.
    since: Mutex<Option<Instant>>,
}

impl Denial {
    /// Takes a run from the regions, if necessary with the reserve of mappings, and notes the result.
    pub(super) fn new_run(&self, bytes: usize) -> Option<Run> {
        let run = Run::new(bytes).or_else(|| reserve::release().then(|| Run::new(bytes))?);
        if run.is_none() && self.bytes.swap(bytes, Relaxed) == 0 {
            *self.since.lock() = Some(Instant::now());
        }
        if run.is_some() && (1..=bytes).contains(&self.bytes.load(Relaxed)) {
            self.bytes.store(0, Relaxed);
        }
        run
    }

    pub(super) fn lasts(&self) -> bool {
        self.bytes.load(Relaxed) > 0
    }

    /// Returns true if the system denies `bytes`, and waiting is of no use: all buffers of the process together are shorter, or
    /// they have not come back in time.
    pub(super) fn is_final(&self, bytes: usize, now: Instant) -> bool {
        if !self.lasts() {
            return false;
        }
        if Run::new(bytes).is_some() {
            self.bytes.store(0, Relaxed);
            return false;
        }
        region::usage().lent < bytes || self.since.lock().is_some_and(|since| now >= since + SHORTAGE_TIMEOUT)
    }
}
