//! The connections that have replaced each other in a channel, and which of them wait for a [fence](super::fence).
//!
//! A fence holds all later connections, because those in between may carry no call, and close.

use std::sync::{Arc, Weak};

use ucrpc_transport::lock::Mutex;

/// A connection that can hold its requests back.
pub(super) trait Hold {
    /// This runs under the succession's lock.
    fn set_held(&self, is_held: bool);
    /// Makes the connection act on that.
    fn wake(&self);
}

/// The oldest comes first.
pub(super) struct Succession<C>(Mutex<Vec<Stage<C>>>);

struct Stage<C> {
    conn: Weak<C>,
    open_fences: usize,
}

impl<C: Hold> Succession<C> {
    pub(super) fn new(first: &Arc<C>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(vec![Stage { conn: Arc::downgrade(first), open_fences: 0 }])))
    }

    pub(super) fn push(&self, next: &Arc<C>) {
        self.update(|stages| stages.push(Stage { conn: Arc::downgrade(next), open_fences: 0 }));
    }

    pub(super) fn open_fence(self: &Arc<Self>, on: &Arc<C>) -> OpenFence<C> {
        self.update_stage(on, |stage| stage.open_fences += 1);
        OpenFence { succession: self.clone(), on: on.clone() }
    }

    fn update_stage(&self, conn: &C, change: impl FnMut(&mut Stage<C>)) {
        self.update(|stages| stages.iter_mut().filter(|it| std::ptr::eq(it.conn.as_ptr(), conn)).for_each(change));
    }

    /// Applies a change, and then holds exactly the connections that come after an open fence.
    fn update(&self, change: impl FnOnce(&mut Vec<Stage<C>>)) {
        let mut stages = self.0.lock();
        change(&mut stages);

        let mut conns = Vec::new();
        let mut is_held = false;
        stages.retain(|stage| {
            let Some(conn) = stage.conn.upgrade() else { return false };
            conn.set_held(is_held);
            is_held |= stage.open_fences > 0;
            conns.push(conn);
            true
        });

        drop(stages);
        conns.iter().for_each(|conn| conn.wake());
    }
}

/// Later connections send no request while this exists.
pub(super) struct OpenFence<C: Hold> {
    succession: Arc<Succession<C>>,
    on: Arc<C>,
}

impl<C: Hold> Drop for OpenFence<C> {
    fn drop(&mut self) {
        self.succession.update_stage(&self.on, |stage| stage.open_fences -= 1);
    }
}
