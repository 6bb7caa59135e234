//! Runs the blocking steps of a handshake on other threads, which exist only while there are such steps.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
};

use crate::{link::core::ConnCore, lock::Mutex, memory::per_process::PerProcess, shared::command::Command};

/// So many peers may fail to answer ARP at once before they delay the handshakes of others.
const MAX_THREADS: usize = 32;

#[derive(Default)]
struct Queue {
    steps: VecDeque<Step>,
    threads: usize,
}

struct Step {
    /// The opening holds this while it waits.
    wanted: Weak<dyn Send + Sync>,
    run: Box<dyn FnOnce() + Send>,
}

static QUEUE: PerProcess<Mutex<Queue>> = PerProcess::new(Mutex::default);

/// A step that is under way. Dropping it cancels the step, unless that has begun.
pub(super) struct Job<T>(Arc<Mutex<Option<T>>>);

impl<T: Send + 'static> Job<T> {
    /// The opening is polled when there is a result. It needs a deadline, because the system may refuse a thread.
    pub(super) fn begin(core: &ConnCore, work: impl FnOnce() -> T + Send + 'static) -> Self {
        let job = Self(Arc::default());
        let slot = Arc::downgrade(&job.0);
        let wanted = slot.clone();
        let dispatcher = core.shared.dispatcher.clone();
        let connection = core.key;

        let run = Box::new(move || {
            let Some(slot) = slot.upgrade() else { return };
            let result = work();
            *slot.lock() = Some(result);
            dispatcher.command(Command::Handshake { connection });
        });

        let mut queue = QUEUE.get().lock();
        queue.steps.retain(|step| step.wanted.strong_count() > 0);
        queue.steps.push_back(Step { wanted, run });
        if queue.threads < MAX_THREADS && std::thread::Builder::new().name("ucrpc-rails".into()).spawn(serve).is_ok() {
            queue.threads += 1;
        }
        job
    }

    pub(super) fn take(&self) -> Option<T> {
        self.0.lock().take()
    }
}

fn serve() {
    // The dispatcher that has started this thread may be pinned to a CPU, and spin there. Use those of the process.
    if let Ok(cpus) = rustix::thread::sched_getaffinity(Some(rustix::process::getpid())) {
        let _ = rustix::thread::sched_setaffinity(None, &cpus);
    }

    loop {
        let mut queue = QUEUE.get().lock();
        let Some(step) = queue.steps.pop_front() else {
            queue.threads -= 1;
            return;
        };
        drop(queue);
        let _ = catch_unwind(AssertUnwindSafe(step.run));
    }
}
