//! Whether the application reads the streams of a connection.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{Mutex, window::Account};

/// An application that takes no message for this long has stopped reading.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How the application reads the streams of one connection.
#[derive(Default)]
pub(super) struct Reading {
    /// Whole messages and packs that wait, and messages that were taken.
    pub(super) unread: AtomicU64,
    pub(super) taken: AtomicU64,
    /// What the frames that wait cost.
    pub(super) cost: AtomicU64,
    /// The peer's writers have got credit, which they may use however full the quota is.
    pub(super) has_credit: AtomicBool,
    /// What their windows have grown by.
    pub(super) account: OnceLock<Arc<Account>>,
    /// The last value of `taken` that was looked at, and when it was new.
    seen: Mutex<(u64, Option<Instant>)>,
}

#[cfg(all(debug_assertions, not(test)))]
impl Drop for Reading {
    fn drop(&mut self) {
        let (messages, bytes) = (*self.unread.get_mut(), *self.cost.get_mut());
        assert!(
            (messages, bytes) == (0, 0) || std::thread::panicking(),
            "streams have left {messages} messages and {bytes} bytes unread"
        );
    }
}

impl Reading {
    /// Returns true if waiting will free memory.
    pub(super) fn is_draining(&self, now: Instant) -> bool {
        let (taken, mut seen) = (self.taken.load(Relaxed), self.seen.lock());
        if taken != seen.0 {
            *seen = (taken, Some(now));
        }
        self.unread.load(Relaxed) > 0 && seen.1.is_some_and(|at| now.saturating_duration_since(at) < READ_TIMEOUT)
    }
}
