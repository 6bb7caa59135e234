//! What the operating system knows about this process, and what it can be asked for.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use measure::memory_kib;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};

/// Resident memory of this process, bytes. 0 if the kernel does not say.
pub(crate) fn resident() -> u64 {
    // `smaps_rollup` is exact. The counter in `status` can be wrong by 64 pages per thread.
    let found = memory_kib("self", "smaps_rollup", "Rss:").or_else(|| memory_kib("self", "status", "VmRSS:"));
    found.unwrap_or(0) * 1024
}

/// Raises the limit of open files as far as allowed, and returns it.
pub(crate) fn raise_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    let now = if setrlimit(Resource::Nofile, raised).is_ok() { limit.maximum } else { limit.current };
    now.unwrap_or(u64::MAX)
}

/// Whether the user has pressed Ctrl-C. The default never says so.
#[derive(Debug, Clone, Default)]
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// From now on, the first Ctrl-C only sets this, and the second one ends the process.
    pub(crate) fn catch() -> io::Result<Self> {
        let came = Arc::new(AtomicBool::new(false));
        // Handlers run in this order, so the first signal does not end the process.
        flag::register_conditional_shutdown(SIGINT, 130, came.clone())?;
        flag::register(SIGINT, came.clone())?;
        Ok(Self(came))
    }

    /// From now on, SIGTERM sets this too.
    pub(crate) fn or_termination(self) -> io::Result<Self> {
        flag::register(SIGTERM, self.0.clone())?;
        Ok(self)
    }

    pub(crate) fn came(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
