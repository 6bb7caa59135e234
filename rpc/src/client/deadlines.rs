//! The deadlines of a table's entries, most of which leave the table long before.
//!
//! Each place of the table has its own [`Timer`]. A heap sorts them only when the earliest one is due, so most deadlines never
//! reach it: the next entry in their place replaces them first. A record in the heap counts only if its timer still has that time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

/// Deadlines that are closer together than this are handled in one go.
const GRAIN: Duration = Duration::from_millis(1);

/// Deadlines handled in one turn. When thousands of calls expire at once, other tasks get their turn in between.
const PER_TURN: usize = 32;

/// The deadline in one place of the table.
#[derive(Default)]
pub(super) struct Timer {
    at: Option<Instant>,
    /// The place is in [`Deadlines::unsorted`].
    is_unsorted: bool,
}

impl Timer {
    pub(super) fn is_set(&self) -> bool {
        self.at.is_some()
    }

    #[inline]
    pub(super) fn cancel(&mut self) {
        self.at = None;
    }
}

#[derive(Default)]
pub(super) struct Deadlines {
    armed: Option<Instant>,
    /// The places whose deadlines the heap may lack.
    unsorted: Vec<usize>,
    heap: BinaryHeap<Reverse<(Instant, usize)>>,
}

impl Deadlines {
    /// Sets the timer of a place. True if the time is earlier than what [`Self::armed`] said before.
    #[inline]
    pub(super) fn set(&mut self, timer: &mut Timer, place: usize, at: Option<Instant>) -> bool {
        timer.at = at;
        let Some(at) = at else { return false };
        if !std::mem::replace(&mut timer.is_unsorted, true) {
            self.unsorted.push(place);
        }
        let is_earlier = self.armed.is_none_or(|armed| at < armed);
        if is_earlier {
            self.armed = Some(at);
        }
        is_earlier
    }

    /// When to call [`Self::expire`].
    pub(super) fn armed(&self) -> Option<Instant> {
        self.armed
    }

    /// Clears the timers that are due, at most a turn's worth, and returns their places.
    pub(super) fn expire(&mut self, now: Instant, table: &mut [impl AsMut<Timer>]) -> Vec<usize> {
        if self.heap.len() > 2 * table.len() {
            self.heap.retain(|Reverse((at, place))| table[*place].as_mut().at == Some(*at));
        }
        for place in self.unsorted.drain(..) {
            let timer = table[place].as_mut();
            timer.is_unsorted = false;
            self.heap.extend(timer.at.map(|at| Reverse((at, place))));
        }
        let mut due = Vec::new();
        for _ in 0..PER_TURN {
            let Some(&Reverse((at, place))) = self.heap.peek().filter(|Reverse((at, _))| *at <= now) else {
                self.armed = self.heap.peek().map(|Reverse((at, _))| (*at).max(now + GRAIN));
                return due;
            };
            self.heap.pop();
            due.extend(table[place].as_mut().at.take_if(|current| *current == at).map(|_| place));
        }
        self.armed = Some(now);
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl AsMut<Self> for Timer {
        fn as_mut(&mut self) -> &mut Self {
            self
        }
    }

    fn table(len: usize) -> Vec<Timer> {
        std::iter::repeat_with(Timer::default).take(len).collect()
    }

    #[test]
    fn deadlines_come_in_order_a_turns_worth_at_a_time() {
        let start = Instant::now();
        let at = |place: usize| start + Duration::from_micros(place as u64);
        let mut deadlines = Deadlines::default();
        let mut table = table(501);
        for place in [70, 3, 500, 1, 2].into_iter().chain(100..200) {
            let is_earlier = deadlines.armed().is_none_or(|armed| at(place) < armed);
            assert_eq!(deadlines.set(&mut table[place], place, Some(at(place))), is_earlier);
        }
        table[2].cancel();
        let mut turn = || (deadlines.expire(at(300), &mut table), deadlines.armed());
        assert_eq!(turn(), ([1, 3, 70].into_iter().chain(100..129).collect(), Some(at(300))));
        let rest: Vec<_> = (0..3).flat_map(|_| turn().0).collect();
        assert_eq!(rest, (129..200).collect::<Vec<_>>());
        assert_eq!(turn(), (Vec::new(), Some(at(300) + GRAIN)));
    }

    #[test]
    fn deadlines_of_calls_that_ended_do_not_pile_up() {
        let start = Instant::now();
        let mut deadlines = Deadlines::default();
        let mut table = table(8);
        for i in 0..100_000 {
            // Eight calls are under way, and the timer fires now and then.
            let place = i as usize % table.len();
            deadlines.set(&mut table[place], place, Some(start + Duration::from_nanos(i + 1)));
            if i % 20 == 0 {
                assert!(deadlines.expire(start, &mut table).is_empty());
            }
            assert!(deadlines.heap.capacity() + deadlines.unsorted.capacity() <= 64);
        }
    }
}
