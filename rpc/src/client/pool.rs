//! The subchannels of a pool that no call has taken, sorted so that a call finds the best one without visiting the others.

use std::collections::BTreeSet;

use ucrpc_transport::__private::Mutex;

/// How soon a subchannel can carry a call. A pool prefers the first, so that it opens no more connections than it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Readiness {
    Open,
    Opening,
    Idle,
    Down,
}

/// The readiness and the number of each free subchannel. A subchannel updates its entry while it holds its own lock.
pub(super) struct Pool(Mutex<BTreeSet<(Readiness, u32)>>);

impl Pool {
    /// A pool of `count` idle subchannels.
    pub(super) fn new(count: usize) -> Self {
        Self(Mutex::new((0..).take(count).map(|number| (Readiness::Idle, number)).collect()))
    }

    /// Records a change of the subchannel `number`. `None` means that a call has it.
    pub(super) fn update(&self, number: u32, before: Option<Readiness>, after: Option<Readiness>) {
        let mut free = self.0.lock();
        if let Some(before) = before {
            free.remove(&(before, number));
        }
        free.extend(after.map(|after| (after, number)));
    }

    /// The number of the first open subchannel from `from` on.
    pub(super) fn next_open(&self, from: u32) -> Option<u32> {
        self.0.lock().range((Readiness::Open, from)..(Readiness::Opening, 0)).next().map(|(_, number)| *number)
    }

    /// Returns true if a free subchannel is not known to be down.
    pub(super) fn any_up(&self) -> bool {
        self.0.lock().first().is_some_and(|(readiness, _)| *readiness != Readiness::Down)
    }

    /// The number of the subchannel that a call should ask. Those that are not down come first, and among them those that the call
    /// has not tried. A call remembers only a few tries, so this visits only a few entries.
    pub(super) fn best(&self, has_tried: impl Fn(u32) -> bool) -> Option<u32> {
        let free = self.0.lock();
        let down = (Readiness::Down, 0);
        [free.range(..down), free.range(down..)].into_iter().find_map(|entries| {
            let mut numbers = entries.map(|(_, number)| *number);
            numbers.clone().find(|number| !has_tried(*number)).or_else(|| numbers.next())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::Readiness::*;
    use super::*;

    #[test]
    fn filling_a_pool_visits_one_entry_for_each_call() {
        let pool = Pool::new(9000);
        let visits = Cell::new(0);
        for number in 0..9000 {
            assert_eq!(pool.next_open(0), None);
            assert_eq!(pool.best(|_| visits.replace(visits.get() + 1) == u32::MAX), Some(number));
            pool.update(number, Some(Idle), None);
        }
        assert_eq!((visits.get(), pool.best(|_| false), pool.any_up()), (9000, None, false));
    }

    #[test]
    fn a_call_prefers_what_is_up_then_untried_then_ready() {
        let pool = Pool::new(4);
        for (number, readiness) in [(0, Down), (2, Opening), (3, Open)] {
            pool.update(number, Some(Idle), Some(readiness));
        }
        let best = |tried: &[u32]| pool.best(|number| tried.contains(&number)).unwrap();
        assert_eq!([best(&[]), best(&[3]), best(&[2, 3]), best(&[1, 2, 3])], [3, 2, 1, 3]);
        assert_eq!((pool.next_open(3), pool.next_open(4)), (Some(3), None));
    }
}
