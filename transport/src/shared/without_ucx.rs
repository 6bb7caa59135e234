//! Says why a dispatcher has no UCX: because of its configuration, or because its process was forked.

use std::{
    borrow::Cow,
    process,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use crate::{FallbackReason, config::DispatcherConfig};

/// The reason of a dispatcher whose configuration switches UCX off.
pub(crate) const CONFIGURED: FallbackReason =
    FallbackReason::Disabled(Cow::Borrowed("the dispatcher is configured without ucx"));

/// The reason of a forked child. Its default dispatchers switch UCX off, because UCX does not survive a fork.
pub(crate) const FORKED: FallbackReason = FallbackReason::Disabled(Cow::Borrowed(
    "this process was forked after its parent had used ucrpc: fork before the first call or server, or start workers with spawn",
));

/// The id of the process that made the first dispatcher with UCX, or 0. A forked child inherits it.
static FIRST_PROCESS: AtomicU32 = AtomicU32::new(0);

/// Notes that this process makes a dispatcher with `config`.
pub(crate) fn note_dispatcher(config: &DispatcherConfig) {
    if config.ucx {
        _ = FIRST_PROCESS.compare_exchange(0, process::id(), Relaxed, Relaxed);
    }
}

/// The reason to report for a dispatcher of this process that has no UCX.
pub(crate) fn reason() -> FallbackReason {
    if [0, process::id()].contains(&FIRST_PROCESS.load(Relaxed)) { CONFIGURED } else { FORKED }
}
