//! The thread that returns unused memory to the system. It runs only while the process has regions.
//!
//! Returning pages takes milliseconds, for which a dispatcher's connections would wait.

use std::{
    sync::{Arc, Once, Weak},
    time::Duration,
};

use super::{
    cache::{CACHED, Cache},
    per_process::PerProcess,
    region, registration,
};
use crate::lock::Mutex;

/// A cached buffer is freed after one to two of these without use.
const TICK: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    caches: Vec<Weak<Cache>>,
    is_running: bool,
}

static STATE: PerProcess<Mutex<State>> = PerProcess::new(Mutex::default);

/// Set when the process exits. The thread holds the lock while it may call UCX, whose own cleanup comes afterwards.
static HAS_EXITED: PerProcess<Mutex<bool>> = PerProcess::new(Mutex::default);

/// Lets the thread trim a cache for as long as that exists.
pub(super) fn watch(cache: &Arc<Cache>) {
    let caches = &mut STATE.get().lock().caches;
    if caches.len() == caches.capacity() {
        caches.retain(|cache| cache.strong_count() > 0);
    }
    caches.push(Arc::downgrade(cache));
}

/// Starts the thread unless it runs. Call this after taking a run from the regions. If there is no thread to be had, the next
/// call tries again.
pub(super) fn start() {
    let mut state = STATE.get().lock();
    if !state.is_running {
        state.is_running = std::thread::Builder::new().name("ucrpc-memory".into()).spawn(run).is_ok();
    }
}

fn run() {
    static AT_EXIT: Once = Once::new();
    extern "C" fn on_exit() {
        *HAS_EXITED.get().lock() = true;
    }
    // SAFETY: `on_exit` is a function of this library that does not panic.
    AT_EXIT.call_once(|| _ = unsafe { libc::atexit(on_exit) });
    let mut heap = HeapTrim::default();
    loop {
        heap.observe(region::usage().1);
        let mut state = STATE.get().lock();
        // Whoever maps a region after this check finds the flag cleared.
        if region::usage().0 == 0 && !heap.is_due() {
            state.is_running = false;
            return;
        }
        let caches = state.caches.clone();
        drop(state);
        std::thread::sleep(TICK);
        let has_exited = HAS_EXITED.get().lock();
        if *has_exited {
            return;
        }
        caches.iter().filter_map(Weak::upgrade).for_each(|cache| cache.trim());
        registration::tick();
    }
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
            #[cfg(all(target_env = "gnu", not(miri)))]
            // SAFETY: any thread may call it at any time.
            unsafe {
                libc::malloc_trim(0);
            }
        }
    }
}
