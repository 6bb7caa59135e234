//! The atomics, cells and threads that the queues use. Only this file refers to loom.
//!
//! Under `cfg(loom)` they are loom's, so that a model explores every interleaving and every outcome that the memory
//! model allows. Otherwise they are the standard library's. `model` then runs its scenario many times, so that every
//! loom scenario is also a stress test.

#[cfg(loom)]
mod imp {
    pub use loom::sync::Condvar;
    pub use loom::thread;

    pub use loom::cell::UnsafeCell;
    pub use loom::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, AtomicU64, Ordering, fence};
    pub use loom::sync::{Arc, Mutex, MutexGuard};

    pub(crate) const SPINS_FOR_LOCK: u32 = 1;

    pub(crate) fn relax(_attempt: &mut u32) {
        loom::thread::yield_now();
    }

    /// Explores the scenario with at most `preemptions` forced switches per execution. `LOOM_MAX_PREEMPTIONS` overrides
    /// this.
    pub fn model(preemptions: usize, scenario: impl Fn() + Sync + Send + 'static) {
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound.get_or_insert(preemptions);
        builder.check(scenario);
    }
}

#[cfg(not(loom))]
mod imp {
    pub use std::sync::Condvar;
    pub use std::thread;

    pub use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, AtomicU64, Ordering, fence};
    pub use std::sync::{Arc, Mutex, MutexGuard};

    /// How often to try a lock that is held for about as long as a system call takes.
    pub(crate) const SPINS_FOR_LOCK: u32 = 64;

    /// The standard cell with loom's closure interface, which shows loom the beginning and end of each access.
    #[derive(Debug)]
    pub struct UnsafeCell<T>(std::cell::UnsafeCell<T>);

    impl<T> UnsafeCell<T> {
        #[inline]
        pub const fn new(value: T) -> Self {
            Self(std::cell::UnsafeCell::new(value))
        }

        #[inline]
        pub fn with<R>(&self, access: impl FnOnce(*const T) -> R) -> R {
            access(self.0.get())
        }

        #[inline]
        pub fn with_mut<R>(&self, access: impl FnOnce(*mut T) -> R) -> R {
            access(self.0.get())
        }
    }

    /// Waits briefly for another thread's next instruction. Spins first and then yields the core, because the other
    /// thread may be preempted.
    pub(crate) fn relax(attempt: &mut u32) {
        if *attempt < 64 {
            *attempt += 1;
            std::hint::spin_loop();
        } else {
            std::thread::yield_now();
        }
    }

    /// Runs the scenario over and over with real threads.
    pub fn model(_preemptions: usize, scenario: impl Fn() + Sync + Send + 'static) {
        for _ in 0..if cfg!(miri) { 8 } else { 500 } {
            scenario();
        }
    }
}

pub use imp::*;
