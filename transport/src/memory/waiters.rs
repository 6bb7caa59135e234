//! The requests that wait for memory of a region, indexed so that a returned range visits only those that it can serve.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range},
};

use super::PAGE;
use crate::proto::free_ranges::FreeRanges;

/// What a request asks for.
#[derive(Debug, Clone)]
pub(super) enum Want {
    Range(Range<usize>),
    Length(usize),
}

/// A range that has left the free ones. Its buffer has the first `len` bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) range: Range<usize>,
    pub(super) len: usize,
}

impl Want {
    pub(super) fn cut(&self, free: &mut FreeRanges) -> Option<Cut> {
        let (range, len) = match *self {
            Self::Range(ref range) => (range.clone(), range.len()),
            Self::Length(0) => (0..0, 0),
            Self::Length(len) => {
                let found = free.at_least(len).next()?;
                let start = found.start.next_multiple_of(PAGE);
                // The rest of the last page goes with the buffer. No other one could begin there.
                (start..(start + len).next_multiple_of(PAGE).min(found.end), len)
            }
        };
        (len == 0 || free.take(&range)).then_some(Cut { range, len })
    }
}

/// Numbers the requests in the order of their arrival.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Arrival(u64);

/// Requests of which none fits into the free memory, each with a `T` that takes its answer.
pub(super) struct Waiters<T> {
    all: BTreeMap<Arrival, (Want, T)>,
    /// Start and end of each [`Want::Range`].
    ranges: BTreeSet<(usize, usize, Arrival)>,
    lengths: Lengths,
    next: Arrival,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Self { all: BTreeMap::new(), ranges: BTreeSet::new(), lengths: Lengths::default(), next: Arrival::default() }
    }
}

impl<T> Waiters<T> {
    /// Adds a request that does not fit now.
    pub(super) fn push(&mut self, want: Want, answer: T) -> Arrival {
        let arrival = self.next;
        self.next.0 += 1;
        match &want {
            Want::Range(range) => drop(self.ranges.insert((range.start, range.end, arrival))),
            Want::Length(len) => self.lengths.push(arrival, *len),
        }
        self.all.insert(arrival, (want, answer));
        arrival
    }

    pub(super) fn remove(&mut self, arrival: Arrival) -> Option<T> {
        let (want, answer) = self.all.remove(&arrival)?;
        match want {
            Want::Range(range) => drop(self.ranges.remove(&(range.start, range.end, arrival))),
            Want::Length(_) => self.lengths.remove(arrival),
        }
        Some(answer)
    }

    /// Serves the requests that fit, oldest first. `grown` is the free range that has just grown, so no other one can serve any.
    pub(super) fn serve(&mut self, free: &mut FreeRanges, grown: &Range<usize>) -> Vec<(T, Cut)> {
        let mut served = Vec::new();
        if self.all.is_empty() {
            return served;
        }

        let mut ranges = self.ranges_within(grown).into_iter().peekable();
        loop {
            let by_length =
                self.lengths.oldest_within(free.within(grown.clone()).map(|range| free.aligned_len(&range)));
            let by_range = ranges.next_if(|arrival| by_length.is_none_or(|other| *arrival < other));
            let Some(arrival) = by_range.or(by_length) else { return served };
            // A length always fits. A part of a range may have gone to an older request.
            if let Some(cut) = self.all[&arrival].0.cut(free) {
                served.extend(self.remove(arrival).map(|answer| (answer, cut)));
            }
        }
    }

    /// The oldest request for each range inside `bounds`, oldest first. Further requests for the same range are not visited.
    fn ranges_within(&self, bounds: &Range<usize>) -> Vec<Arrival> {
        let mut found = Vec::new();
        let mut from = Bound::Included((bounds.start, 0, Arrival::default()));
        while let Some(&(start, end, arrival)) = self.ranges.range((from, Bound::Unbounded)).next() {
            if start >= bounds.end {
                break;
            }
            let fits = end <= bounds.end;
            found.extend(fits.then_some(arrival));
            from = Bound::Excluded((start, if fits { end } else { usize::MAX }, self.next));
        }
        found.sort_unstable();
        found
    }
}

/// The length of a leaf without a request. No region is that long.
const VACANT: usize = usize::MAX;

/// The requests for a length, as a tournament tree. It finds the oldest one up to a given length in logarithmic time.
#[derive(Default)]
struct Lengths {
    /// The request of each leaf that has been used, in ascending order.
    arrivals: Vec<Arrival>,
    /// Node `n` has the smaller value of the nodes `2n` and `2n + 1`. The root is node 1, and the second half are the leaves.
    shortest: Vec<usize>,
}

impl Lengths {
    /// The number of leaves, which is also the first of them.
    fn leaves(&self) -> usize {
        self.shortest.len() / 2
    }

    fn push(&mut self, arrival: Arrival, len: usize) {
        if self.arrivals.len() == self.leaves() {
            self.rebuild();
        }
        self.set(self.arrivals.len(), len);
        self.arrivals.push(arrival);
    }

    fn remove(&mut self, arrival: Arrival) {
        let Ok(leaf) = self.arrivals.binary_search(&arrival) else { return };
        self.set(leaf, VACANT);
        if self.shortest[1] == VACANT {
            *self = Self::default();
        }
    }

    /// Drops the vacant leaves, and makes room for at least as many new requests as remain.
    fn rebuild(&mut self) {
        let old = std::mem::take(self);
        let requests = || old.arrivals.iter().zip(&old.shortest[old.leaves()..]).filter(|(_, len)| **len != VACANT);
        self.shortest = vec![VACANT; 2 * (2 * requests().count()).next_power_of_two()];
        requests().for_each(|(arrival, len)| self.push(*arrival, *len));
    }

    fn set(&mut self, leaf: usize, len: usize) {
        let mut node = self.leaves() + leaf;
        self.shortest[node] = len;
        while node > 1 {
            node /= 2;
            self.shortest[node] = self.shortest[2 * node].min(self.shortest[2 * node + 1]);
        }
    }

    /// The oldest request that fits into one of these `rooms`.
    fn oldest_within(&self, rooms: impl Iterator<Item = usize>) -> Option<Arrival> {
        let shortest = *self.shortest.get(1)?;
        let room = rooms.max().filter(|room| shortest <= *room)?;
        let mut node = 1;
        while node < self.leaves() {
            node = if self.shortest[2 * node] <= room { 2 * node } else { 2 * node + 1 };
        }
        Some(self.arrivals[node - self.leaves()])
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index, test_runner::RngSeed};

    use super::*;

    const SIZE: usize = 8 * PAGE + 100;

    #[derive(Debug, Clone)]
    enum Step {
        Ask(Want),
        Return(Index),
        Cancel(Index),
    }

    fn step() -> impl Strategy<Value = Step> {
        let range = |(start, len): (usize, usize)| Want::Range(start * 2000..SIZE.min((start + len) * 2000));
        prop_oneof![
            2 => (1..3 * PAGE).prop_map(|len| Step::Ask(Want::Length(len))),
            2 => (0..16_usize, 1..5_usize).prop_map(range).prop_map(Step::Ask),
            3 => any::<Index>().prop_map(Step::Return),
            1 => any::<Index>().prop_map(Step::Cancel),
        ]
    }

    #[test]
    fn gaps_that_fit_only_before_alignment_are_no_candidates() {
        let mut free = FreeRanges::aligned(PAGE);
        (0..100).for_each(|gap| _ = free.give(2 * gap * PAGE + 2000..2 * (gap + 1) * PAGE));
        let large = 300 * PAGE + 1..303 * PAGE;
        free.give(large.clone());
        assert_eq!(Vec::from_iter(free.at_least(PAGE + 1)), [large]);
        assert_eq!(Want::Length(PAGE + 1).cut(&mut free).map(|cut| cut.range), Some(301 * PAGE..303 * PAGE));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(8), ..ProptestConfig::default() })]

        #[test]
        #[cfg_attr(miri, ignore = "needs more time than Miri has")]
        fn the_same_requests_are_served_as_by_a_walk_over_all(steps in vec(step(), 0..200)) {
            let [mut free, mut model] = [(); 2].map(|()| FreeRanges::aligned(PAGE));
            prop_assert_eq!(free.give(0..SIZE), model.give(0..SIZE));
            let (mut waiters, mut queue, mut lent) = (Waiters::default(), Vec::new(), Vec::new());
            for (number, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Ask(want) => match want.cut(&mut free).zip(want.cut(&mut model)) {
                        Some((cut, _)) => lent.push(cut.range),
                        None => queue.push((waiters.push(want.clone(), number), want, number)),
                    },
                    Step::Cancel(which) if !queue.is_empty() => {
                        let (arrival, _, number) = queue.remove(which.index(queue.len()));
                        prop_assert_eq!(waiters.remove(arrival), Some(number));
                    }
                    Step::Return(which) if !lent.is_empty() => {
                        let range = lent.swap_remove(which.index(lent.len()));
                        model.give(range.clone());
                        let mut expected = Vec::new();
                        queue.retain(|(_, want, number)| want.cut(&mut model).map(|cut| expected.push((*number, cut))).is_none());
                        let grown = free.give(range);
                        prop_assert_eq!(&waiters.serve(&mut free, &grown), &expected);
                        lent.extend(expected.into_iter().map(|(_, cut)| cut.range));
                    }
                    Step::Cancel(_) | Step::Return(_) => {}
                }
            }
        }
    }
}
