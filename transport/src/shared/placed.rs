//! Counts the connections that are expected to stay on a dispatcher. New ones are placed by these counts.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// A number of connections that stay.
#[derive(Debug, Clone, Default)]
pub(crate) struct Staying(Arc<AtomicUsize>);

impl Staying {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// A connection's part in the counts. It begins when the dispatcher is chosen, so that a burst is spread too.
#[derive(Debug, Default)]
pub(crate) struct Placed {
    /// The count of the dispatcher, and that of the listener on it.
    counts: [Option<Staying>; 2],
    stays: bool,
}

impl Placed {
    pub(crate) fn new(dispatcher: &Staying, listener: Option<&Staying>) -> Self {
        let mut placed = Self { counts: [Some(dispatcher.clone()), listener.cloned()], stays: false };
        placed.set_stays(true);
        placed
    }

    /// Says whether the connection stays, or the client will replace it by a faster one.
    pub(crate) fn set_stays(&mut self, stays: bool) {
        if std::mem::replace(&mut self.stays, stays) != stays {
            for Staying(count) in self.counts.iter().flatten() {
                _ = if stays { count.fetch_add(1, Relaxed) } else { count.fetch_sub(1, Relaxed) };
            }
        }
    }
}

impl Drop for Placed {
    fn drop(&mut self) {
        self.set_stays(false);
    }
}
