//! The dispatchers of a concurrent server: those of [`Place::process`], and more as clients connect.
//!
//! All concurrent servers of a process share the additional ones. Each of them uses the buffer pool of one of the first, so the
//! process's quotas stay what they are. No more start than can have a UCX worker within the limit of locked memory.

use std::sync::Arc;

use ucrpc_transport::__private::{Growing, grow_with, max_ucx_dispatchers};
use ucrpc_transport::{Dispatcher, Listener};

use crate::place::{self, Place};

pub(super) struct Spread {
    dispatchers: Growing<Dispatcher>,
    max: usize,
    measures_load: bool,
}

impl Spread {
    pub(super) fn new(first: &Place, measures_load: bool) -> Arc<Self> {
        let max = max_ucx_dispatchers().unwrap_or(usize::MAX).min(place::cores());
        Arc::new(Self { dispatchers: Growing::new(first.all()), max, measures_load })
    }

    pub(super) fn all(&self) -> &[Dispatcher] {
        self.dispatchers.all()
    }

    /// Lets a listener add dispatchers.
    pub(super) fn include(self: &Arc<Self>, listener: &Listener) {
        let this = self.clone();
        grow_with(listener, move |index| this.get(index));
    }

    /// The dispatcher with this index, which starts if it is the next one.
    fn get(&self, index: usize) -> Option<Dispatcher> {
        if index >= self.max {
            return None;
        }
        let start = Place::additional(index).inspect_err(|error| log!(debug, %error, "no further dispatcher starts"));
        let dispatcher = start.ok()?;
        if self.measures_load {
            dispatcher.measure_load();
        }
        self.dispatchers.add(index, dispatcher.clone());
        Some(dispatcher)
    }
}
