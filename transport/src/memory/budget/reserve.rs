//! Keeps a few mappings in reserve, so that a process with shared memory receives as long as one with TCP alone.
//!
//! The [count](super::others) of mappings is always a little old, so buffers of shared memory may take the last ones. When the
//! system refuses a mapping, the reserve is released for the pool. Until it can be taken again, frames go through the socket.

use std::{
    ffi::c_void,
    ptr,
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    mm::{MapFlags, MprotectFlags, ProtFlags},
    param::page_size,
};

use crate::{lock::Mutex, memory::per_process::PerProcess};

/// Mappings in reserve. The kernel merges neighbouring regions of the pool, so these serve many more buffers.
const RESERVED: usize = 32;

/// A thread takes two mappings each for its stack, its signal stack and its heap. Others may need some at the same moment.
const FOR_A_THREAD: usize = 16;

/// An attempt that fails has held the last mappings for a moment, so the next one waits this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);

static STATE: PerProcess<Mutex<State>> = PerProcess::new(Mutex::default);

#[derive(Default)]
struct State {
    reserve: Option<Placeholder>,
    failed_at: Option<Instant>,
}

impl State {
    fn take(&mut self, count: usize) -> Option<Placeholder> {
        if self.failed_at.is_some_and(|at| at.elapsed() < RETRY_AFTER) {
            return None;
        }
        let taken = Placeholder::new(count);
        self.failed_at = taken.is_none().then(Instant::now);
        taken
    }
}

/// Takes the reserve unless the process has it. Returns false if that would leave fewer mappings than it takes.
pub(crate) fn hold() -> bool {
    let mut state = STATE.get().lock();
    if state.reserve.is_none() {
        state.reserve = state.take(RESERVED).filter(|_| state.take(RESERVED).is_some());
    }
    state.reserve.is_some()
}

/// Returns false if the process is short of mappings, or has not used shared memory yet.
pub(crate) fn is_held() -> bool {
    STATE.get().lock().reserve.is_some()
}

/// Gives the reserve to whoever maps next. Returns false if there was none.
pub(crate) fn release() -> bool {
    STATE.get().lock().reserve.take().is_some()
}

/// Returns true if a thread can start. Rust aborts the process if a new thread gets no signal stack or no heap.
pub(crate) fn allows_thread() -> bool {
    STATE.get().lock().take(FOR_A_THREAD).is_some()
}

/// Pages that nobody uses, each of which is a mapping.
pub(crate) struct Placeholder {
    base: *mut c_void,
    len: usize,
}

// SAFETY: a mapping belongs to the process, not to a thread.
unsafe impl Send for Placeholder {}

impl Placeholder {
    /// Returns `None` if the process cannot have about `count` more mappings.
    pub(crate) fn new(count: usize) -> Option<Self> {
        let len = count * page_size();
        // SAFETY: the kernel chooses an address that is free.
        let base = unsafe { rustix::mm::mmap_anonymous(ptr::null_mut(), len, ProtFlags::empty(), MapFlags::PRIVATE) };
        let placeholder = Self { base: base.ok()?, len };
        // Neighbours with different permissions are different mappings. A sandbox that denies the call shows no shortage.
        let is_refused = |page: usize| {
            // SAFETY: the page is inside the mapping, which nobody uses.
            let split = unsafe {
                rustix::mm::mprotect(placeholder.base.byte_add(page * page_size()), page_size(), MprotectFlags::READ)
            };
            split == Err(Errno::NOMEM)
        };
        let is_short = (1..count).step_by(2).any(is_refused);
        (!is_short).then_some(placeholder)
    }
}

impl Drop for Placeholder {
    fn drop(&mut self) {
        // SAFETY: the mapping of `new`, which nobody uses. A failure leaves only addresses without pages.
        let _ = unsafe { rustix::mm::munmap(self.base, self.len) };
    }
}
