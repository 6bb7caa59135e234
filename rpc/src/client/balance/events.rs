//! How calls and connections tell the discovery task of a cluster that it has work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use tokio::sync::Semaphore;
use ucrpc_transport::__private::Mutex;

use super::choice::Load;

/// Permits to open the faster connection that replaces one of a long list. Each takes up to eight descriptors meanwhile.
pub(crate) struct Upgrades(pub(crate) Semaphore);

impl Default for Upgrades {
    fn default() -> Self {
        Self(Semaphore::new(8))
    }
}

#[derive(Default)]
pub(crate) struct DiscoveryEvents {
    /// The snapshot of servers is out of date.
    pub(crate) changed: AtomicBool,
    /// There was a call since the last tick.
    pub(crate) used: AtomicBool,
    /// The list is long, or it is not small and has no calls. Subchannels then leave it to the discovery task to dial again.
    pub(crate) is_sparing: AtomicBool,
    pub(crate) upgrades: Upgrades,
    pub(crate) waker: Mutex<Option<Waker>>,
}

impl DiscoveryEvents {
    #[cold]
    pub(crate) fn notify_change(&self) {
        if !self.changed.swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Only the first call after a tick does more than read a flag.
    #[inline]
    pub(crate) fn notify_call(&self) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
            self.wake();
        }
    }

    /// The discovery task sets its waker before it reads the flags. So the lock lets it see them, or lets this see the waker.
    #[cold]
    pub(crate) fn wake(&self) {
        let task = self.waker.lock().take();
        task.into_iter().for_each(Waker::wake);
    }
}

/// What a subchannel has if its server belongs to a cluster.
#[derive(Clone)]
pub(crate) struct Membership {
    pub(crate) load: Arc<Load>,
    pub(crate) events: Arc<DiscoveryEvents>,
}
