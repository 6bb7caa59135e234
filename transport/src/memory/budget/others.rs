//! Counts the mappings that the rest of the process has, so that shared memory does not take the last ones.

use std::{
    fs::File,
    io::{self, Read},
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

use rustix::time::{ClockId, clock_gettime};

/// Milliseconds between two counts, at least.
const SHORTEST_PAUSE: u64 = 1000;
/// A count takes up to a microsecond for each mapping. This pause keeps that below a five-hundredth of the time.
const MAPPINGS_PER_MILLISECOND: u64 = 2;

static COUNT: AtomicUsize = AtomicUsize::new(0);
/// When the next count is due, in milliseconds of the monotonic clock.
static DUE: AtomicU64 = AtomicU64::new(0);

/// The result of the last count.
pub(super) fn count() -> usize {
    COUNT.load(Ordering::Relaxed)
}

/// Counts again if that is due. `ours` of the process's mappings are shared memory.
pub(super) fn recount(ours: usize) {
    let now = clock_gettime(ClockId::Monotonic);
    let now = now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000;
    let claim = |due| (due <= now).then_some(now + SHORTEST_PAUSE);
    if DUE.try_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_err() {
        return;
    }
    // Without a descriptor, or without /proc, the last result stays.
    if let Ok(all) = all_mappings() {
        COUNT.store(all.saturating_sub(ours), Ordering::Relaxed);
        DUE.fetch_max(now + all as u64 / MAPPINGS_PER_MILLISECOND, Ordering::Relaxed);
    }
}

/// Acts as if a count had found that the process has no mappings left. The next one is due at once if `is_due`, and otherwise never.
#[cfg(all(test, not(loom)))]
pub(crate) fn pretend_shortage(is_due: bool) {
    COUNT.store(usize::MAX / 2, Ordering::Relaxed);
    DUE.store(if is_due { 0 } else { u64::MAX }, Ordering::Relaxed);
}

/// Allocates nothing, because that may take a mapping.
fn all_mappings() -> io::Result<usize> {
    let mut maps = File::open("/proc/self/maps")?;
    let mut text = [0; 4096];
    let mut lines = 0;
    loop {
        match maps.read(&mut text)? {
            0 => return Ok(lines),
            len => lines += text[..len].iter().filter(|byte| **byte == b'\n').count(),
        }
    }
}
