//! The pool of a concurrent server: threads that poll futures from one queue, in which the methods take turns.
//!
//! It is no runtime of tokio, because handlers use the application's runtime from here. `block_in_place` would then move a worker
//! of ours to a blocking thread of that runtime, which could never shut down.

mod queue;
mod sync;

use std::io;
use std::sync::{Arc, Condvar};
use std::time::{Duration, Instant};

use async_task::{Runnable, ScheduleInfo, Task, WithInfo};
use ucrpc_transport::{Dispatcher, DispatcherConfig};

pub(super) use self::queue::Usage;
use self::queue::{Popped, Queue};
use super::called::Called;

/// The name of the threads.
pub(super) const NAME: &str = "ucrpc-worker";

/// How many threads a pool may have in addition to one for each core. So many handlers can block while the others use all cores.
const EXTRA_THREADS: usize = 8;

/// A worker is stuck if one poll lasts this long. A shorter one is what the pool is for.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(8);

/// How often a health check looks at a pool whose threads are all stuck.
const CHECK_AGAIN: Duration = Duration::from_millis(100);

/// Dropping this ends the threads when their queue is empty. A future that may be woken later must keep its pool alive.
pub(super) struct Workers(Arc<Queue<Runnable>>);

impl Workers {
    /// The most threads of a pool.
    pub(super) fn max_threads() -> usize {
        crate::place::cores() + EXTRA_THREADS
    }

    /// Starts the first thread. The others follow on demand.
    pub(super) fn start() -> io::Result<Self> {
        let queue = Arc::new(Queue::new(Self::max_threads()));
        start_thread(queue.clone(), DispatcherConfig::default().stack_size)?;
        Ok(Self(queue))
    }

    /// Runs the handler of a method, or other work such as decompression. Dropping the task cancels it. A panic in a poll passes to
    /// whoever awaits the task, and the future's destructor must not panic.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        called: Option<Called>,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (queue, lane) = (self.0.clone(), called.map_or(0, |called| called.index as usize + 1));
        let schedule = move |job, info: ScheduleInfo| match info.woken_while_running {
            true => queue.push_again(lane, job),
            false => queue.push(lane, job),
        };
        let (job, task) = async_task::Builder::new().propagate_panic(true).spawn(|()| future, WithInfo(schedule));
        self.0.push(lane, job);
        task
    }

    /// Waits for as long as all threads are stuck. It uses the timers of `on`.
    pub(super) async fn responds(&self, on: &Dispatcher) {
        while self.0.all_busy_since().is_some_and(|since| since.elapsed() >= STUCK_AFTER) {
            let due = Instant::now() + CHECK_AGAIN;
            on.sleep_until(due).await;
            // The timers of a dispatcher that stops do not wait any more.
            if Instant::now() < due {
                return;
            }
        }
    }

    pub(super) fn usage(&self) -> Usage {
        self.0.usage()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.close();
    }
}

fn start_thread(queue: Arc<Queue<Runnable>>, stack_size: usize) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(NAME.to_owned()).stack_size(stack_size);
    thread.spawn(move || work(&queue, stack_size)).map(drop)
}

fn work(queue: &Arc<Queue<Runnable>>, stack_size: usize) {
    let (own, mut has_warned) = (Arc::new(Condvar::new()), false);
    while let Some(Popped { job, starts_thread }) = queue.pop(&own) {
        if let Some(Err(error)) = starts_thread.then(|| start_thread(queue.clone(), stack_size)) {
            queue.thread_failed();
            if !std::mem::replace(&mut has_warned, true) {
                log!(warn, %error, "cannot start another worker, so slow calls wait for each other: raise the limit of threads");
            }
        }
        job.run();
    }
}
