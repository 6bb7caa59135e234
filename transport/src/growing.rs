//! A list that grows now and then, while its readers borrow it as a slice.

use std::{iter::successors, sync::OnceLock};

/// Each addition makes a copy of the list, and all copies stay. So this is only for short lists, such as that of dispatchers.
#[derive(Debug)]
pub struct Growing<T> {
    items: Box<[T]>,
    longer: OnceLock<Box<Self>>,
}

impl<T: Clone> Growing<T> {
    /// A list that begins with these items.
    pub fn new(items: impl Into<Box<[T]>>) -> Self {
        Self { items: items.into(), longer: OnceLock::new() }
    }

    fn versions(&self) -> impl Iterator<Item = &Self> {
        successors(Some(self), |version| version.longer.get().map(|longer| &**longer))
    }

    /// The items that the list has now.
    pub fn all(&self) -> &[T] {
        &self.versions().last().unwrap_or(self).items
    }

    /// Adds the item with this index, unless another thread has been first.
    pub fn add(&self, index: usize, item: T) {
        if let Some(shorter) = self.versions().find(|version| version.items.len() == index) {
            shorter.longer.get_or_init(|| Box::new(Self::new([&shorter.items[..], &[item]].concat())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_borrowed_slice_stays_and_each_index_is_taken_once() {
        let list = Growing::new([1]);
        let before = list.all();
        [(1, 2), (1, 9), (3, 9), (2, 3)].into_iter().for_each(|(index, item)| list.add(index, item));
        assert_eq!((before, list.all()), (&[1][..], &[1, 2, 3][..]));
    }
}
