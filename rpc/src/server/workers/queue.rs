//! The queue of a pool, and the rules by which its threads wake, start and end.
//!
//! Each method has a lane, and the lanes take turns. So a flood of one method delays the call of another only until a thread is free.
//!
//! A job wakes the thread that became idle last, whose caches are warm. A thread that takes a job and leaves none idle starts
//! the next one. So whoever pushes never waits for a thread to start, and all threads inherit the CPUs and the priority of the first.
//! `tests/models.rs` checks this file with loom.

use std::collections::VecDeque;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::sync::{Arc, Condvar, Mutex, MutexGuard};

/// A thread that has been idle for this long ends, unless it is the only idle one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// An empty lane keeps memory for so many jobs.
const IDLE_CAPACITY: usize = 64;

pub(super) struct Queue<T> {
    max_threads: usize,
    state: Mutex<State<T>>,
}

struct State<T> {
    jobs: Lanes<T>,
    /// What each idle thread waits on.
    idle: Vec<Arc<Condvar>>,
    /// Those that are about to start count too.
    threads: usize,
    last_pop: Instant,
    is_closed: bool,
}

struct Lanes<T> {
    all: Vec<VecDeque<T>>,
    /// The lanes that have jobs, in the order of their turns.
    turns: VecDeque<usize>,
    len: usize,
}

impl<T> Lanes<T> {
    fn push(&mut self, lane: usize, job: T) {
        if lane >= self.all.len() {
            self.all.resize_with(lane + 1, VecDeque::new);
        }
        if self.all[lane].is_empty() {
            self.turns.push_back(lane);
        }
        self.all[lane].push_back(job);
        self.len += 1;
    }

    fn pop(&mut self) -> Option<T> {
        let lane = self.turns.pop_front()?;
        let jobs = &mut self.all[lane];
        let job = jobs.pop_front();
        match jobs.is_empty() {
            true => jobs.shrink_to(IDLE_CAPACITY),
            false => self.turns.push_back(lane),
        }
        self.len -= 1;
        job
    }
}

/// A job for the thread that has asked.
pub(super) struct Popped<T> {
    pub(super) job: T,
    /// The thread must start another one first, or call [`Queue::thread_failed`].
    pub(super) starts_thread: bool,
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
    pub(super) fn new(max_threads: usize) -> Self {
        let jobs = Lanes { all: Vec::new(), turns: VecDeque::new(), len: 0 };
        let state = State { jobs, idle: Vec::new(), threads: 1, last_pop: Instant::now(), is_closed: false };
        Self { max_threads, state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a job behind the others of its lane.
    pub(super) fn push(&self, lane: usize, job: T) {
        let mut state = self.lock();
        state.jobs.push(lane, job);
        let idle = state.idle.pop();
        drop(state);
        if let Some(thread) = idle {
            thread.notify_one();
        }
    }

    /// As [`Self::push`], for a thread of the pool that calls [`Self::pop`] next. It need not wake another one.
    pub(super) fn push_again(&self, lane: usize, job: T) {
        self.lock().jobs.push(lane, job);
    }

    /// Waits on the thread's `own` condition variable for the next job. The thread must end if there is none.
    pub(super) fn pop(&self, own: &Arc<Condvar>) -> Option<Popped<T>> {
        let (mut state, mut has_timed_out) = (self.lock(), false);
        loop {
            if let Some(job) = state.jobs.pop() {
                let starts_thread = state.idle.is_empty() && state.threads < self.max_threads;
                state.last_pop = Instant::now();
                state.threads += usize::from(starts_thread);
                return Some(Popped { job, starts_thread });
            }
            if state.is_closed || (has_timed_out && !state.idle.is_empty()) {
                state.threads -= 1;
                return None;
            }
            state.idle.push(own.clone());
            let (locked, waited) = own.wait_timeout(state, IDLE_TIMEOUT).unwrap_or_else(PoisonError::into_inner);
            state = locked;
            has_timed_out = waited.timed_out();
            state.idle.retain(|idle| !Arc::ptr_eq(idle, own));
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

    /// Since when each thread has had its current job. `None` if any is idle.
    pub(super) fn all_busy_since(&self) -> Option<Instant> {
        let state = self.lock();
        state.idle.is_empty().then_some(state.last_pop)
    }

    pub(super) fn usage(&self) -> Usage {
        let state = self.lock();
        Usage { threads: state.threads, busy: state.threads - state.idle.len(), queued: state.jobs.len }
    }
}
