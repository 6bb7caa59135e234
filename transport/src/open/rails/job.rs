//! Runs the blocking steps of a handshake on other threads, which exist only while there are such steps.

use std::sync::Arc;

use crate::{
    blocking::BlockingPool, link::core::ConnCore, lock::Mutex, memory::per_process::PerProcess,
    shared::command::Command,
};

/// So many peers may fail to answer ARP at once before they delay the handshakes of others.
const MAX_THREADS: usize = 32;

static POOL: PerProcess<BlockingPool> = PerProcess::new(|| BlockingPool::on_demand("ucrpc-rails", MAX_THREADS));

/// A step that is under way. Dropping it cancels the step, unless that has begun.
pub(super) struct Job<T>(Arc<Mutex<Option<T>>>);

impl<T: Send + 'static> Job<T> {
    /// The opening is polled when there is a result. It needs a deadline, because the system may refuse a thread.
    pub(super) fn begin(core: &ConnCore, work: impl FnOnce() -> T + Send + 'static) -> Self {
        let job = Self(Arc::default());
        let slot = Arc::downgrade(&job.0);
        let owner = slot.clone();
        let dispatcher = core.shared.dispatcher.clone();
        let connection = core.key;

        let _ = POOL.get().spawn_for(owner, move || {
            let Some(slot) = slot.upgrade() else { return };
            let result = work();
            *slot.lock() = Some(result);
            dispatcher.command(Command::Handshake { connection });
        });
        job
    }

    pub(super) fn take(&self) -> Option<T> {
        self.0.lock().take()
    }
}
