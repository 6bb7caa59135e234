//! An ordered set that is an array while it is small, where a change costs a third of a tree's instructions.

use std::{collections::BTreeSet, mem, ops::Range};

type Pair = (usize, usize);

/// The set becomes a tree above this size, and an array again at half of it.
const FEW: usize = 32;

#[derive(Debug)]
pub(super) enum Pairs {
    Few(Vec<Pair>),
    Many(BTreeSet<Pair>),
}

impl Default for Pairs {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

#[inline]
fn count_below(few: &[Pair], pair: Pair) -> usize {
    few.iter().take_while(|other| **other < pair).count()
}

impl Pairs {
    /// The pair must be new.
    #[inline]
    pub(super) fn insert(&mut self, pair: Pair) {
        match self {
            Self::Few(few) if few.len() < FEW => few.insert(count_below(few, pair), pair),
            _ => self.change_tree(|many| many.insert(pair)),
        }
    }

    /// The pair must be in the set.
    #[inline]
    pub(super) fn remove(&mut self, pair: Pair) {
        match self {
            Self::Few(few) => _ = few.remove(count_below(few, pair)),
            Self::Many(_) => self.change_tree(|many| many.remove(&pair)),
        }
    }

    #[inline(never)]
    fn change_tree(&mut self, change: impl FnOnce(&mut BTreeSet<Pair>) -> bool) {
        let mut many = match mem::take(self) {
            Self::Few(few) => few.into_iter().collect(),
            Self::Many(many) => many,
        };
        change(&mut many);
        *self = if many.len() > FEW / 2 { Self::Many(many) } else { Self::Few(many.into_iter().collect()) };
    }

    /// The last pair whose first number is at most `most`.
    #[inline]
    pub(super) fn last_up_to(&self, most: usize) -> Option<Pair> {
        match self {
            Self::Few(few) => few.iter().rfind(|pair| pair.0 <= most).copied(),
            Self::Many(many) => many.range(..=(most, usize::MAX)).next_back().copied(),
        }
    }

    /// The pairs whose first numbers are within `bounds`.
    #[inline]
    pub(super) fn range(&self, bounds: Range<usize>) -> impl DoubleEndedIterator<Item = Pair> {
        let (from, to) = ((bounds.start, 0), (bounds.end, 0));
        let (few, many) = match self {
            Self::Few(few) => (&few[count_below(few, from)..count_below(few, to)], Default::default()),
            Self::Many(many) => (&[][..], many.range(from..to)),
        };
        few.iter().chain(many).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_set_agrees_with_a_tree_while_it_grows_and_shrinks() {
        let mut random = fastrand::Rng::with_seed(104);
        let mut pairs = Pairs::default();
        let mut model = BTreeSet::new();
        let mut steps_as_tree = 0;
        for step in 0..2000 {
            let (pair, grows) = ((random.usize(..20), random.usize(..3)), step / 200 % 2 == 0);
            if grows && model.insert(pair) {
                pairs.insert(pair);
            } else if !grows && model.remove(&pair) {
                pairs.remove(pair);
            }

            let bounds = pair.0..random.usize(pair.0..22);
            assert!(pairs.range(bounds.clone()).eq(model.iter().copied().filter(|it| bounds.contains(&it.0))));
            assert_eq!(pairs.last_up_to(pair.0), model.iter().copied().rfind(|it| it.0 <= pair.0));
            steps_as_tree += usize::from(matches!(pairs, Pairs::Many(_)));
        }
        assert!((500..1500).contains(&steps_as_tree), "{steps_as_tree}");
    }
}
