//! Asks the kernel how many workers sleep in a job.
//!
//! CPU time would not tell: on a busy machine, a handler that computes gets hardly more of it than one that blocks.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use ucrpc_transport::__private::Mutex;
use ucrpc_transport::__private::os::ThreadWatch;

/// The threads of a pool.
#[derive(Default)]
pub(super) struct Threads(Mutex<Vec<Weak<Thread>>>);

pub(super) struct Thread {
    watch: Option<ThreadWatch>,
    has_job: AtomicBool,
}

impl Threads {
    /// Adds the calling thread, until the result is dropped.
    pub(super) fn enroll(&self) -> Arc<Thread> {
        let thread = Arc::new(Thread { watch: ThreadWatch::current(), has_job: AtomicBool::new(false) });

        let mut all = self.0.lock();
        all.retain(|thread| thread.strong_count() > 0);
        all.push(Arc::downgrade(&thread));
        thread
    }

    pub(super) fn sleepers(&self) -> usize {
        let all: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        all.iter().filter(|thread| thread.has_job.load(Relaxed) && !thread.is_runnable()).count()
    }
}

impl Thread {
    pub(super) fn run(&self, job: impl FnOnce()) {
        self.has_job.store(true, Relaxed);
        job();
        self.has_job.store(false, Relaxed);
    }

    /// False if that is unknown, because too many threads are better than a deadlock.
    fn is_runnable(&self) -> bool {
        self.watch.as_ref().is_some_and(ThreadWatch::is_runnable)
    }
}
