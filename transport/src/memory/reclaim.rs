//! The thread that returns unused memory to the system, and registers adopted regions. It runs only while the pools have regions,
//! or while it has jobs.
//!
//! Returning pages and pinning them takes milliseconds, for which a dispatcher's connections would wait.

use std::{
    collections::VecDeque,
    path::Path,
    sync::{Arc, PoisonError, RwLock, Weak},
    thread::{self, Thread},
    time::Instant,
};

use once_cell::race::OnceBool;

use super::{
    budget::reserve,
    cache::{CACHED, Cache},
    cgroup,
    per_process::PerProcess,
    quota::Quota,
    region,
    registration::{self, TICK},
};
use crate::lock::{Mutex, MutexGuard};

/// Regions of fewer bytes have no holes that are worth reading the cgroup's files.
const READS_CGROUP_FROM: usize = 64 << 20;

#[derive(Default)]
struct State {
    pools: Vec<(Weak<Cache>, Weak<Quota>)>,
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    running: Option<Thread>,
}

static STATE: PerProcess<Mutex<State>> = PerProcess::new(Mutex::default);

/// Set when the process exits. The thread holds the lock while it may call UCX, whose own cleanup comes afterwards.
static HAS_EXITED: PerProcess<Mutex<bool>> = PerProcess::new(Mutex::default);

/// The same for the threads that prepare regions. They work at the same time, and must not wait for this one.
static IS_EXITING: PerProcess<RwLock<bool>> = PerProcess::new(RwLock::default);

/// Lets the thread trim a pool's cache for as long as that exists. A cached buffer is freed after one to two ticks without use.
pub(super) fn watch(cache: &Arc<Cache>, quota: &Arc<Quota>) {
    let pools = &mut STATE.get().lock().pools;
    if pools.len() == pools.capacity() {
        pools.retain(|(cache, _)| cache.strong_count() > 0);
    }
    pools.push((Arc::downgrade(cache), Arc::downgrade(quota)));
}

/// The cache and the quota of each pool.
pub(super) fn pools() -> impl Iterator<Item = (Arc<Cache>, Arc<Quota>)> {
    let pools = STATE.get().lock().pools.clone();
    pools.into_iter().filter_map(|(cache, quota)| cache.upgrade().zip(quota.upgrade()))
}

/// Starts the thread unless it runs. Call this after taking a run from the regions. If there is no thread to be had, the next
/// call tries again.
pub(super) fn start() {
    let mut state = STATE.get().lock();
    if state.running.is_none() && reserve::allows_thread() {
        let spawned = thread::Builder::new().name("ucrpc-memory".into()).spawn(run);
        state.running = spawned.ok().map(|handle| handle.thread().clone());
    }
}

/// Has the thread run `job` after the earlier ones, unless the process exits first.
pub(super) fn submit(job: impl FnOnce() + Send + 'static) {
    STATE.get().lock().jobs.push_back(Box::new(job));
    start();
    STATE.get().lock().running.iter().for_each(Thread::unpark);
}

/// Waits for the thread's current work, and keeps it from further work. The guard holds true if the process is exiting, and
/// nobody may call UCX any more.
pub(super) fn pause() -> MutexGuard<'static, bool> {
    HAS_EXITED.get().lock()
}

/// Runs `work`, which may call UCX, unless the process is exiting. An exit waits for it.
pub(super) fn unless_exiting<T>(work: impl FnOnce() -> T) -> Option<T> {
    watch_exit();
    let is_exiting = IS_EXITING.get().read().unwrap_or_else(PoisonError::into_inner);
    (!*is_exiting).then(work)
}

fn watch_exit() {
    static AT_EXIT: OnceBool = OnceBool::new();
    extern "C" fn on_exit() {
        *HAS_EXITED.get().lock() = true;
        *IS_EXITING.get().write().unwrap_or_else(PoisonError::into_inner) = true;
    }
    // SAFETY: `on_exit` is a function of this library that does not panic.
    AT_EXIT.get_or_init(|| unsafe { libc::atexit(on_exit) } == 0);
}

fn run() {
    watch_exit();
    let (mut heap, mut next_tick) = (HeapTrim::default(), Instant::now() + TICK);
    heap.observe(region::usage().lent);
    loop {
        let mut state = STATE.get().lock();
        let job = state.jobs.pop_front();
        // Whoever maps a region or submits a job after this check finds that no thread runs.
        if job.is_none() && region::usage().mapped == 0 && !heap.is_due() {
            state.running = None;
            return;
        }
        drop(state);
        if job.is_none() {
            thread::park_timeout(next_tick.saturating_duration_since(Instant::now()));
        }
        let has_exited = pause();
        if *has_exited {
            return;
        }
        job.into_iter().for_each(|job| job());
        if Instant::now() >= next_tick {
            pools().for_each(|(cache, _)| cache.trim());
            registration::tick(headroom());
            drop(has_exited);
            heap.observe(region::usage().lent);
            next_tick = Instant::now() + TICK;
        }
    }
}

fn headroom() -> Option<usize> {
    let usage = region::usage();
    if usage.pinned > 0 && usage.mapped >= READS_CGROUP_FROM { cgroup::headroom(Path::new("/")) } else { None }
}

/// Asks glibc to return its free pages after the application has dropped most of the data that it kept.
///
/// The short values among that data were in the heap, of which glibc returns only the top by itself. Trimming holds up other
/// threads that allocate, so a burst of calls must not cause it.
#[derive(Default)]
struct HeapTrim {
    /// Bytes of all runs: the most since the last trim, and at the last tick.
    peak: usize,
    last: usize,
}

impl HeapTrim {
    fn is_due(&self) -> bool {
        self.peak - self.last > CACHED.max(self.peak / 2)
    }

    fn observe(&mut self, used: usize) {
        let is_falling = used < self.last;
        (self.peak, self.last) = (self.peak.max(used), used);
        if self.is_due() && !is_falling {
            self.peak = used;
            crate::os::trim_heap();
        }
    }
}
