//! The tasks that wait for one event.

use std::{collections::HashSet, ptr, task::Waker};

/// A new waker is compared with this many of the latest ones. Few events have more waiters.
const COMPARED: usize = 16;

/// Wakers in the order of their first arrival. Adding one takes constant time on average, however many tasks wait.
///
/// A task that is polled repeatedly may be listed more than once, but the list's length stays proportional to the number of tasks.
#[derive(Debug, Default)]
pub struct Wakers(Vec<Waker>);

impl Wakers {
    /// Adds the waker of a task, which may be waiting already.
    pub fn add(&mut self, waker: &Waker) {
        let wakers = &mut self.0;
        if wakers.iter().rev().take(COMPARED).any(|known| known.will_wake(waker)) {
            return;
        }
        if wakers.len() > COMPARED && wakers.len() == wakers.capacity() {
            let mut seen = HashSet::with_capacity(wakers.len());
            wakers.retain(|known| seen.insert((known.data(), ptr::from_ref(known.vtable()))));
            wakers.reserve(wakers.len());
        }
        wakers.push(waker.clone());
    }

    /// Empties the list. Release its lock before you wake the result.
    pub fn take(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Arc, Mutex},
        task::Wake,
    };

    use super::*;

    struct Task {
        number: usize,
        woken: Arc<Mutex<Vec<usize>>>,
    }

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.woken.lock().unwrap().push(self.number);
        }
    }

    #[test]
    fn tasks_that_are_polled_again_and_again_are_all_woken_in_order_and_do_not_pile_up() {
        let many = if cfg!(miri) { 40 } else { 20_000 };
        for count in [1, COMPARED, COMPARED + 1, many] {
            let woken = Arc::new(Mutex::new(Vec::new()));
            let task = |number| Waker::from(Arc::new(Task { number, woken: woken.clone() }));
            let tasks: Vec<_> = (0..count).map(task).collect();
            let mut wakers = Wakers::default();
            for waker in tasks.iter().cycle().take(20 * count) {
                wakers.add(waker);
                assert!(wakers.0.len() <= 4 * count, "{} wakers for {count} tasks", wakers.0.len());
            }
            wakers.take().into_iter().for_each(Waker::wake);
            assert!(woken.lock().unwrap()[..count].iter().copied().eq(0..count));
            assert!(wakers.take().is_empty());
        }
    }
}
