//! Tells a connection when the callers that it has admitted have all sent their requests, so that it can send a last one.

use super::primitive::{AtomicU64, Ordering};

/// The lowest bit. The bits above it are the count.
const IS_AWAITED: u64 = 1;

/// Counts the callers that have sent or withdrawn their requests. The connection counts admissions itself, under a lock.
#[derive(Default)]
pub struct Departures(AtomicU64);

impl Departures {
    /// Counts one caller. Returns true if it must wake whoever has called [`Self::await_all`].
    #[inline]
    pub fn add(&self) -> bool {
        self.0.fetch_add(2, Ordering::Release) & IS_AWAITED != 0
    }

    /// Returns true if all of the `admitted` callers have been counted. Each later [`Self::add`] returns true.
    pub fn await_all(&self, admitted: u64) -> bool {
        self.0.fetch_or(IS_AWAITED, Ordering::Acquire) >> 1 == admitted
    }
}
