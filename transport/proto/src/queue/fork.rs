//! Detects forks. A child process gets a copy of every queue, but not the threads that serve them.

use std::sync::atomic::{AtomicU32, Ordering};

use once_cell::race::OnceBool;

/// Grows in the child with each fork after the first call of [`Process::this`].
static FORKS: AtomicU32 = AtomicU32::new(0);

/// Identifies the process that made a queue, to distinguish it from processes that are forked later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process(u32);

impl Process {
    /// The current process.
    pub fn this() -> Self {
        static WATCH: OnceBool = OnceBool::new();
        WATCH.get_or_init(|| {
            extern "C" fn in_child() {
                FORKS.fetch_add(1, Ordering::Relaxed);
            }
            // SAFETY: the handler only adds to an atomic, which is allowed in a forked child.
            unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
            true
        });
        Self(FORKS.load(Ordering::Relaxed))
    }

    /// Whether this is still the same process. It costs one load; a system call each time would be too slow.
    #[inline]
    pub fn is_this(self) -> bool {
        self.0 == FORKS.load(Ordering::Relaxed)
    }
}
