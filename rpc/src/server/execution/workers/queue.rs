//! The queue of a pool, and the rules by which its threads wake, start and end.
//!
//! A job wakes the thread that became idle last, whose caches are warm. A thread that takes a job and leaves none idle starts
//! the next one. So whoever pushes never waits for a thread to start, and all threads inherit the CPUs and the priority of the first.
//!
//! Only so many jobs run at a time, not counting those that sleep. While that limit holds jobs back, one idle thread counts the sleepers
//! at intervals. It also watches the time while a lane's own limit does. `tests/models.rs` checks this file with loom.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::lanes::{Class, Key, Lanes, Stage};
use super::saturation::Due;
use super::sync::{Arc, Condvar, Mutex, MutexGuard};

/// A thread that has been idle for this long ends, unless it is the only idle one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sleepers are counted again after this time even if no job waits, so that their places do not go to handlers that compute.
const COUNT_LASTS: Duration = Duration::from_secs(1);

/// How often an idle thread looks whether the limit of a saturated lane has lifted.
const RECHECK: Duration = Duration::from_millis(10);

pub(super) struct Queue<T> {
    max_threads: usize,
    state: Mutex<State<T>>,
}

struct State<T> {
    jobs: Lanes<T>,
    /// How many jobs may run in addition to the sleepers.
    max_awake: usize,
    /// How many threads slept in a job when they were last counted.
    sleepers: usize,
    /// The earliest time for the next count.
    count_at: Instant,
    /// A thread counts them, or waits for that time or for a limit to lift.
    has_counter: bool,
    /// What each idle thread waits on.
    idle: Vec<Arc<Condvar>>,
    /// Those that are about to start count too.
    threads: usize,
    /// When a thread last took or finished a job.
    last_progress: Instant,
    is_closed: bool,
}

impl<T> State<T> {
    fn has_room(&self) -> bool {
        self.jobs.running < self.max_awake + self.sleepers
    }

    fn pop(&mut self) -> Option<(Class, T)> {
        if self.has_room() { self.jobs.pop() } else { None }
    }
}

/// Unlocks the state, and wakes a thread if one is needed to run a job, to count the sleepers or to watch a limit.
fn wake_next<T>(mut state: MutexGuard<'_, State<T>>) {
    let is_needed = match state.jobs.has_next() {
        true => state.has_room() || !state.has_counter,
        false => !state.has_counter && state.jobs.has_limited(),
    };
    let idle = if is_needed { state.idle.pop() } else { None };
    drop(state);

    if let Some(thread) = idle {
        thread.notify_one();
    }
}

/// What a thread has to do next.
pub(super) enum Step<T> {
    Run {
        job: T,
        class: Class,
        /// The thread must start another one first, or call [`Queue::thread_failed`].
        starts_thread: bool,
    },
    /// It must count the threads that sleep in a job. There were so many `before`.
    Count {
        before: usize,
    },
    End,
}

/// What a thread has done since it last asked.
pub(super) enum Done {
    Started,
    Ran { class: Class },
    Counted { sleepers: usize, pause: Duration },
}

/// The size and the load of a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) threads: usize,
    pub(crate) busy: usize,
    pub(crate) queued: usize,
}

impl<T> Queue<T> {
    /// The caller starts the first thread.
    pub(super) fn new(max_awake: usize, jobs: Lanes<T>) -> Self {
        let (max_threads, now) = (jobs.max_threads, Instant::now());
        let state = State {
            jobs,
            max_awake,
            sleepers: 0,
            count_at: now,
            has_counter: false,
            idle: Vec::new(),
            threads: 1,
            last_progress: now,
            is_closed: false,
        };
        Self { max_threads, state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a job behind the others of its lane.
    pub(super) fn push(&self, lane: usize, stage: Stage, due: Option<Due>, job: T) -> Key {
        let mut state = self.lock();
        let key = state.jobs.push(lane, stage, due, job);
        wake_next(state);
        key
    }

    /// As [`Self::push`], for a thread of the pool that calls [`Self::next`] afterwards. It need not wake another one.
    pub(super) fn push_again(&self, lane: usize, due: Option<Due>, job: T) {
        self.lock().jobs.push(lane, Stage::Resumed, due, job);
    }

    /// Takes a new job back if no thread has taken it.
    pub(super) fn remove(&self, key: Key) -> Option<T> {
        self.lock().jobs.remove(key)
    }

    /// Waits on the thread's `own` condition variable until it has something to do.
    pub(super) fn next(&self, own: &Arc<Condvar>, done: Done) -> Step<T> {
        let mut state = self.lock();
        let mut now = Instant::now();
        state.jobs.advance(now);
        match done {
            Done::Started => {}
            Done::Ran { class } => {
                state.jobs.finish(class);
                state.last_progress = now;
            }
            Done::Counted { sleepers, pause } => {
                state.sleepers = sleepers;
                state.count_at = now + pause;
                state.has_counter = false;
            }
        }

        let mut is_unused = false;
        loop {
            if let Some((class, job)) = state.pop() {
                let starts_thread = state.threads == state.jobs.running && state.threads < self.max_threads;
                state.threads += usize::from(starts_thread);
                state.last_progress = now;
                wake_next(state);
                return Step::Run { job, class, starts_thread };
            }

            let is_stale = state.sleepers > 0 && now >= state.count_at + COUNT_LASTS;
            let needs_count = is_stale || state.jobs.has_next();
            let watches = !state.has_counter && (needs_count || state.jobs.has_limited());
            if watches {
                state.has_counter = true;
                if needs_count && now >= state.count_at {
                    return Step::Count { before: state.sleepers };
                }
            } else if state.is_closed || (is_unused && !state.idle.is_empty()) {
                state.threads -= 1;
                return Step::End;
            }

            let timeout = match (watches, needs_count) {
                (true, true) => state.count_at - now,
                (true, false) => RECHECK,
                (false, _) => IDLE_TIMEOUT,
            };
            state.idle.push(own.clone());
            let (locked, waited) = own.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner);
            state = locked;
            state.idle.retain(|idle| !Arc::ptr_eq(idle, own));
            if watches {
                state.has_counter = false;
            }
            is_unused = waited.timed_out() && !watches;

            now = Instant::now();
            state.jobs.advance(now);
        }
    }

    /// Notes that the system could not start a thread. The next job tries again.
    pub(super) fn thread_failed(&self) {
        self.lock().threads -= 1;
    }

    /// Lets each thread end when it finds no job.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.idle.drain(..).for_each(|thread| thread.notify_one());
    }

    /// When a thread last took or finished a job, if none is idle, or the jobs that wait may have no further one.
    pub(super) fn exhausted_since(&self) -> Option<Instant> {
        let state = self.lock();
        let is_held_back = state.jobs.queued > 0 && !(state.has_room() && state.jobs.has_next());
        (is_held_back || state.jobs.running == state.threads).then_some(state.last_progress)
    }

    /// How many threads a lane can count on now, whatever its jobs do.
    pub(super) fn share(&self, lane: usize) -> f64 {
        let state = self.lock();
        state.jobs.share(lane, state.max_awake + state.sleepers).min(state.max_awake as f64)
    }

    pub(super) fn usage(&self) -> Usage {
        let state = self.lock();
        Usage { threads: state.threads, busy: state.jobs.running, queued: state.jobs.queued }
    }
}
