//! How calls and connections tell the keeper of a cluster that it has work.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;

use crate::cluster::balance::Load;

#[derive(Default)]
pub(super) struct News {
    /// The table of servers is out of date.
    pub(super) changed: AtomicBool,
    /// There was a call since the last tick.
    pub(super) used: AtomicBool,
    pub(super) keeper: Mutex<Option<Waker>>,
}

impl News {
    #[cold]
    pub(super) fn tell_change(&self) {
        if !self.changed.swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Only the first call after a tick does more than read a flag.
    #[inline]
    pub(super) fn tell_call(&self) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
            self.wake();
        }
    }

    /// The keeper sets its waker before it reads the flags. So the lock lets it see them, or lets this see the waker.
    #[cold]
    pub(super) fn wake(&self) {
        let keeper = crate::cluster::lock(&self.keeper).take();
        keeper.into_iter().for_each(Waker::wake);
    }
}

/// What a lane has if its server belongs to a cluster.
#[derive(Clone)]
pub(super) struct Membership {
    pub(super) load: Arc<Load>,
    pub(super) news: Arc<News>,
}
