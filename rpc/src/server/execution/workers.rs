//! The pool of a concurrent server: threads that poll futures from one queue, in which the methods take turns.
//!
//! It is no runtime of tokio, because handlers use the application's runtime from here. `block_in_place` would then move a worker
//! of ours to a blocking thread of that runtime, which could never shut down.
//!
//! Each server has its own pool. Otherwise blocked handlers could keep another server of the process from answering their nested calls.

mod lanes;
mod queue;
mod sample;
mod saturation;
#[cfg(test)]
mod simulation;
mod sleepers;
mod sync;

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Condvar};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_task::{Runnable, ScheduleInfo, Task, WithInfo};
use ucrpc_transport::{Dispatcher, DispatcherConfig};

pub(in crate::server) use self::lanes::Stage;
use self::lanes::{Key, Lanes};
pub(in crate::server) use self::queue::Usage;
use self::queue::{Done, Queue, Step};
pub(in crate::server) use self::saturation::Due;
use self::sleepers::Threads;
use crate::server::method_id::MethodRef;

/// The name of the threads.
pub(in crate::server) const NAME: &str = "ucrpc-worker";

/// How many handlers may run in addition to one for each core, not counting those that are known to sleep. So many can block for
/// a moment while the others use all cores.
const EXTRA_THREADS: usize = 8;

/// The default limit of threads, as for tokio's blocking pool.
const MAX_THREADS: usize = 512;

/// The pause after a count that has found more sleepers.
const WHILE_GROWING: Duration = Duration::from_millis(1);

/// After any other count, the pause is this long for each thread that may run. That is some twenty times the cost of looking at it.
const PAUSE_PER_THREAD: Duration = Duration::from_micros(300);

/// A worker is stuck if one poll lasts this long. A shorter one is what the pool is for.
pub(in crate::server) const STUCK_AFTER: Duration = Duration::from_secs(8);

/// How often a health check looks at a pool whose threads are all stuck.
const CHECK_AGAIN: Duration = Duration::from_millis(100);

/// Dropping this ends the threads when their queue is empty. A future that may be woken later must keep its pool alive.
pub(in crate::server) struct Workers(Arc<Queue<Runnable>>);

impl Workers {
    /// Starts the first thread. The others follow on demand.
    pub(in crate::server) fn start(max_threads: Option<usize>) -> io::Result<Self> {
        let max_awake = crate::place::cores() + EXTRA_THREADS;
        let max_threads = max_threads.unwrap_or(MAX_THREADS.max(2 * max_awake));
        let queue = Arc::new(Queue::new(max_awake, Lanes::new(max_threads, Instant::now())));
        let stack_size = DispatcherConfig::default().stack_size;
        Worker { queue: queue.clone(), threads: Arc::default(), max_awake, stack_size }.start()?;
        Ok(Self(queue))
    }

    /// Runs the handler of a method, or other work such as decompression. Dropping the task cancels it. A panic in a poll passes to
    /// whoever awaits the task, and the future's destructor must not panic.
    pub(in crate::server) fn spawn<T: Send + 'static>(
        &self,
        called: Option<MethodRef>,
        stage: Stage,
        due: Option<Due>,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Spawned<T> {
        let (queue, lane) = (self.0.clone(), called.map_or(0, |called| lane_of(called.index as usize)));
        let schedule = move |job, info: ScheduleInfo| match info.woken_while_running {
            true => queue.push_again(lane, due, job),
            false => _ = queue.push(lane, Stage::Resumed, due, job),
        };
        let (job, task) = async_task::Builder::new().propagate_panic(true).spawn(|()| future, WithInfo(schedule));
        let key = self.0.push(lane, stage, due, job);
        Spawned { task, queue: self.0.clone(), key }
    }

    /// Returns a function that says how many threads the method with this index can count on.
    pub(in crate::server) fn share(&self, index: usize) -> impl Fn() -> f64 + Send + Sync + use<> {
        let queue = self.0.clone();
        move || queue.share(lane_of(index))
    }

    /// Waits for as long as all threads that its jobs may have are stuck. It uses the timers of `on`.
    pub(in crate::server) async fn responds(&self, on: &Dispatcher) {
        while self.0.exhausted_since().is_some_and(|since| since.elapsed() >= STUCK_AFTER) {
            let due = Instant::now() + CHECK_AGAIN;
            on.sleep_until(due).await;
            // The timers of a dispatcher that stops do not wait any more.
            if Instant::now() < due {
                return;
            }
        }
    }

    pub(in crate::server) fn usage(&self) -> Usage {
        self.0.usage()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The first lane is for work that belongs to no method.
fn lane_of(method: usize) -> usize {
    method + 1
}

/// A task of the pool. If it is dropped before it has started, its future is dropped at once. Otherwise a worker does that.
pub(in crate::server) struct Spawned<T> {
    task: Task<T>,
    queue: Arc<Queue<Runnable>>,
    key: Key,
}

impl<T> Spawned<T> {
    pub(in crate::server) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}

impl<T> Future for Spawned<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        Pin::new(&mut self.task).poll(cx)
    }
}

impl<T> Drop for Spawned<T> {
    fn drop(&mut self) {
        if !self.is_finished() {
            drop(self.queue.remove(self.key));
        }
    }
}

/// What a thread of the pool works with.
#[derive(Clone)]
struct Worker {
    queue: Arc<Queue<Runnable>>,
    threads: Arc<Threads>,
    max_awake: usize,
    stack_size: usize,
}

impl Worker {
    fn start(self) -> io::Result<()> {
        let thread = std::thread::Builder::new().name(NAME.to_owned()).stack_size(self.stack_size);
        thread.spawn(move || self.work()).map(drop)
    }

    fn work(&self) {
        let own = Arc::new(Condvar::new());
        let thread = self.threads.enroll();
        let mut has_warned = false;
        let mut done = Done::Started;

        loop {
            done = match self.queue.next(&own, done) {
                Step::Run { job, class, starts_thread } => {
                    if starts_thread {
                        self.start_another(&mut has_warned);
                    }
                    thread.run(|| _ = job.run());
                    Done::Ran { class }
                }
                Step::Count { before } => {
                    let sleepers = self.threads.sleepers();
                    let width = (self.max_awake + sleepers) as u32;
                    let pause = if sleepers > before { WHILE_GROWING } else { PAUSE_PER_THREAD * width };
                    Done::Counted { sleepers, pause }
                }
                Step::End => return,
            };
        }
    }

    fn start_another(&self, has_warned: &mut bool) {
        let Err(error) = self.clone().start() else { return };
        self.queue.thread_failed();
        if !std::mem::replace(has_warned, true) {
            log!(warn, %error, "cannot start another worker, so slow calls wait for each other: raise the limit of threads");
        }
    }
}
