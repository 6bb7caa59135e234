//! Timers: one that can be moved, and the earliest deadline of many.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ucrpc_transport::{Dispatcher, Sleep};

/// Deadlines that are closer together than this are handled in one go.
const GRAIN: Duration = Duration::from_millis(1);

/// Deadlines handled in one turn. When thousands of calls expire at once, other tasks get their turn in between.
const PER_TURN: usize = 32;

/// A timer that can be set again. It moves to an earlier time when needed, and never to a later one: a deadline that no
/// longer matters costs one early wake-up.
#[derive(Default)]
pub(crate) struct Alarm {
    sleep: Option<(Instant, Sleep)>,
}

impl Alarm {
    /// Returns true if the timer is set for `at` or earlier.
    pub(crate) fn is_due_by(&self, at: Instant) -> bool {
        self.sleep.as_ref().is_some_and(|(armed, _)| *armed <= at)
    }

    /// Ready at `at`, or when the dispatcher has stopped. Never ready for `None`.
    #[inline]
    pub(crate) fn poll(&mut self, dispatcher: &Dispatcher, at: Option<Instant>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(at) = at else { return Poll::Pending };
        loop {
            let due = match &mut self.sleep {
                Some((armed, sleep)) if *armed <= at => {
                    ready!(Pin::new(sleep).poll(cx));
                    *armed == at
                }
                _ => at <= Instant::now(),
            };
            self.sleep = None;
            if due {
                return Poll::Ready(());
            }
            self.sleep = Some((at, dispatcher.sleep_until(at)));
        }
    }
}

/// Waits for `future`. Returns `None` if it is not ready at `at`, or when the dispatcher has stopped.
pub(crate) fn until<F: Future + Unpin>(
    on: &Dispatcher,
    at: Option<Instant>,
    mut future: F,
) -> impl Future<Output = Option<F::Output>> {
    let mut alarm = Alarm::default();
    poll_fn(move |cx| match Pin::new(&mut future).poll(cx) {
        Poll::Pending => alarm.poll(on, at, cx).map(|()| None),
        ready => ready.map(Some),
    })
}

/// The deadlines of a table's entries, most of which leave the table long before.
///
/// An entry that leaves the table is not taken out here. Instead, whoever takes a deadline asks the table whether the
/// entry still waits for it. Most deadlines never reach the heap: the next entry in their place replaces them first.
#[derive(Default)]
pub(crate) struct Deadlines {
    /// The last deadline for each place, and whether the heap lacks it.
    latest: Vec<Option<(Instant, bool)>>,
    /// The places whose deadlines the heap lacks.
    unsorted: Vec<usize>,
    heap: BinaryHeap<Reverse<(Instant, usize)>>,
    armed: Option<Instant>,
}

impl Deadlines {
    /// Adds the deadline of the entry at `place`. True if it is earlier than what [`Self::armed`] said before.
    #[inline]
    pub(crate) fn add(&mut self, at: Instant, place: usize) -> bool {
        if place >= self.latest.len() {
            self.latest.resize(place + 1, None);
        }
        if !matches!(self.latest[place].replace((at, true)), Some((_, true))) {
            self.unsorted.push(place);
        }
        let earlier = self.armed.is_none_or(|armed| at < armed);
        if earlier {
            self.armed = Some(at);
        }
        earlier
    }

    /// When to call [`Self::expire`].
    pub(crate) fn armed(&self) -> Option<Instant> {
        self.armed
    }

    /// Passes the deadlines that have expired to `due`, at most a turn's worth.
    pub(crate) fn expire(&mut self, now: Instant, mut due: impl FnMut(usize, Instant)) {
        if self.heap.len() > 2 * self.latest.len() {
            self.heap.retain(|Reverse((at, place))| self.latest[*place] == Some((*at, false)));
        }
        for place in self.unsorted.drain(..) {
            if let Some((at, is_unsorted)) = &mut self.latest[place] {
                *is_unsorted = false;
                self.heap.push(Reverse((*at, place)));
            }
        }
        for _ in 0..PER_TURN {
            let Some(&Reverse((at, place))) = self.heap.peek().filter(|Reverse((at, _))| *at <= now) else {
                self.armed = self.heap.peek().map(|Reverse((at, _))| (*at).max(now + GRAIN));
                return;
            };
            self.heap.pop();
            due(place, at);
        }
        self.armed = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_come_in_order_a_turns_worth_at_a_time() {
        let start = Instant::now();
        let at = |place: usize| start + Duration::from_micros(place as u64);
        let mut deadlines = Deadlines::default();
        for place in [70, 3, 500, 1].into_iter().chain(100..200) {
            let earlier = deadlines.armed().is_none_or(|armed| at(place) < armed);
            assert_eq!(deadlines.add(at(place), place), earlier);
        }
        let mut turn = || {
            let mut due = Vec::new();
            deadlines.expire(at(300), |place, _| due.push(place));
            (due, deadlines.armed())
        };
        assert_eq!(turn(), ([1, 3, 70].into_iter().chain(100..129).collect(), Some(at(300))));
        let rest: Vec<_> = (0..3).flat_map(|_| turn().0).collect();
        assert_eq!(rest, (129..200).collect::<Vec<_>>());
        assert_eq!(turn(), (Vec::new(), Some(at(300) + GRAIN)));
    }

    #[test]
    fn deadlines_of_calls_that_ended_do_not_pile_up() {
        let start = Instant::now();
        let mut deadlines = Deadlines::default();
        for i in 0..100_000 {
            // Eight calls are under way, and the timer fires now and then.
            deadlines.add(start + Duration::from_nanos(i + 1), i as usize % 8);
            if i % 20 == 0 {
                deadlines.expire(start, |_, _| panic!("nothing is due"));
            }
            assert!(deadlines.heap.capacity() + deadlines.unsorted.capacity() <= 64);
        }
    }
}
