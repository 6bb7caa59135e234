//! Tells how long the oldest unfinished operation has taken.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// When each unfinished operation began, in that order. Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct Pending(Arc<Mutex<BTreeMap<u64, Instant>>>);

/// An operation ends when this is dropped.
pub(crate) struct Operation(Pending, u64);

impl Pending {
    pub(crate) fn begin(&self) -> Operation {
        let mut all = self.0.lock().unwrap();
        let key = all.last_key_value().map_or(0, |(last, _)| last + 1);
        all.insert(key, Instant::now());
        Operation(self.clone(), key)
    }

    /// It is zero if no operation is under way.
    pub(crate) fn longest(&self) -> Duration {
        self.0.lock().unwrap().first_key_value().map_or(Duration::ZERO, |(_, began)| began.elapsed())
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().remove(&self.1);
    }
}
