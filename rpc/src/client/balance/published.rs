//! A value that one thread replaces now and then, and that many threads read without a lock.
//!
//! Each thread remembers the version that it read last, and a weak reference to it. So a thread takes the lock once for each
//! new value, and a thread that sleeps keeps no old value alive. The value itself always travels through the lock: the
//! version only says when to take it.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::LocalKey;

use slab::Slab;

use crate::cluster::lock;

/// What a thread has read, by the place of each [`Published`].
pub(crate) type Seen<T> = RefCell<Vec<(u64, Weak<T>)>>;

/// The places that are in use.
static PLACES: Mutex<Slab<()>> = Mutex::new(Slab::new());

/// No two values of a process have the same version, because places are used again.
fn next_version() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(crate) struct Published<T> {
    value: Mutex<Arc<T>>,
    /// Changes only under the lock.
    version: AtomicU64,
    place: usize,
}

impl<T> Published<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: Mutex::new(Arc::new(value)), version: next_version().into(), place: lock(&PLACES).insert(()) }
    }

    pub(crate) fn replace(&self, value: T) {
        let mut current = lock(&self.value);
        let before = std::mem::replace(&mut *current, Arc::new(value));
        self.version.store(next_version(), Ordering::Relaxed);
        drop(current);
        drop(before);
    }

    #[inline(always)]
    pub(crate) fn get(&self, seen: &'static LocalKey<Seen<T>>) -> Arc<T> {
        let known = seen.try_with(|seen| match seen.borrow_mut().get(self.place) {
            Some((version, value)) if *version == self.version.load(Ordering::Relaxed) => value.upgrade(),
            _ => None,
        });
        known.ok().flatten().unwrap_or_else(|| self.get_anew(seen))
    }

    #[cold]
    fn get_anew(&self, seen: &'static LocalKey<Seen<T>>) -> Arc<T> {
        let value = lock(&self.value);
        // A thread that is ending remembers nothing.
        let _ = seen.try_with(|seen| {
            let mut seen = seen.borrow_mut();
            let len = seen.len().max(self.place + 1);
            seen.resize_with(len, Default::default);
            seen[self.place] = (self.version.load(Ordering::Relaxed), Arc::downgrade(&value));
        });
        value.clone()
    }
}

impl<T> Drop for Published<T> {
    fn drop(&mut self) {
        lock(&PLACES).remove(self.place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    thread_local!(static SEEN: Seen<(u64, Arc<()>)> = const { RefCell::new(Vec::new()) });

    #[test]
    fn readers_see_what_was_published_before_and_keep_nothing_alive() {
        let (alive, announced) = (Arc::new(()), AtomicU64::new(0));
        let published = Published::new((0, alive.clone()));
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let mut held = published.get(&SEEN);
                    while held.0 < 20_000 {
                        let least = announced.load(Ordering::Acquire).max(held.0);
                        held = published.get(&SEEN);
                        assert!(held.0 >= least);
                    }
                });
            }
            for number in 1..=20_000 {
                published.replace((number, alive.clone()));
                announced.store(number, Ordering::Release);
            }
        });
        let held = published.get(&SEEN);
        drop(published);
        assert_eq!(Published::new((7, alive.clone())).get(&SEEN).0, 7, "the place has a new owner");
        drop(held);
        assert_eq!(Arc::strong_count(&alive), 1);
    }

    #[test]
    fn a_second_read_takes_no_lock() {
        let published = Published::new((1, Arc::default()));
        published.get(&SEEN);
        let _locked = lock(&published.value);
        assert_eq!(published.get(&SEEN).0, 1);
    }
}
