//! Global state that a forked child does not inherit.

use std::{
    ptr,
    sync::atomic::{AtomicPtr, Ordering},
};

use crate::queue::Process;

/// A lazily made static value. A forked child makes its own, because it may find the locks of its parent taken for ever, and
/// pages that its parent has registered with an RDMA device are missing in the child.
#[derive(Debug)]
pub struct PerProcess<T> {
    /// Null, or a leaked box.
    value: AtomicPtr<(Process, T)>,
    make: fn() -> T,
}

impl<T: Send + Sync> PerProcess<T> {
    /// Several threads may run `make` at once. All but one of their values are dropped.
    pub const fn new(make: fn() -> T) -> Self {
        Self { value: AtomicPtr::new(ptr::null_mut()), make }
    }

    /// The value of this process.
    #[inline]
    pub fn get(&'static self) -> &'static T {
        loop {
            let known = self.value.load(Ordering::Acquire);
            // SAFETY: a pointer that was published is never freed, and its value was complete before it was published.
            if let Some((_, value)) = unsafe { known.as_ref() }.filter(|(process, _)| process.is_this()) {
                return value;
            }
            self.replace(known);
        }
    }

    #[cold]
    fn replace(&self, known: *mut (Process, T)) {
        let made = Box::into_raw(Box::new((Process::this(), (self.make)())));
        if self.value.compare_exchange(known, made, Ordering::Release, Ordering::Relaxed).is_err() {
            // SAFETY: it comes from a box and was not published, so no other thread knows it.
            drop(unsafe { Box::from_raw(made) });
        }
    }
}
