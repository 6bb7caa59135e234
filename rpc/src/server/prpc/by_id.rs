//! Finds the calls of a connection by their correlation ids.

use std::collections::HashMap;

use slab::Slab;

/// The entries of a connection's calls, which a cancellation finds by the id that the client has chosen.
///
/// Such ids need a hash that resists flooding, and that would be the most expensive step of a call. So only a cancellation builds
/// the index. It is then kept up to date for as many new calls as that took steps, which keeps the average cost constant.
pub(super) struct Calls<T> {
    entries: Slab<(i64, T)>,
    /// One key for each id. An honest client does not use an id twice at a time.
    by_id: HashMap<i64, usize>,
    /// The index is dropped after so many new calls. There is none if this is 0.
    index_lasts: usize,
}

impl<T> Default for Calls<T> {
    fn default() -> Self {
        Self { entries: Slab::new(), by_id: HashMap::new(), index_lasts: 0 }
    }
}

impl<T> Calls<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    #[inline]
    pub(super) fn insert(&mut self, id: i64, value: T) -> usize {
        let key = self.entries.insert((id, value));
        match self.index_lasts {
            0 => return key,
            1 => self.by_id = HashMap::new(),
            _ => _ = self.by_id.insert(id, key),
        }
        self.index_lasts -= 1;
        key
    }

    #[inline]
    pub(super) fn remove(&mut self, key: usize) -> T {
        let (id, value) = self.entries.remove(key);
        if self.index_lasts > 0 && self.by_id.get(&id) == Some(&key) {
            self.by_id.remove(&id);
        }
        value
    }

    pub(super) fn find(&mut self, id: i64) -> Option<&T> {
        if self.index_lasts == 0 {
            self.by_id = self.entries.iter().map(|(key, (id, _))| (*id, key)).collect();
        }
        self.index_lasts = self.entries.capacity();
        self.by_id.get(&id).map(|key| &self.entries[*key].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_found_however_seldom_they_are_cancelled() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut calls = Calls::default();
        let mut keys = HashMap::new();
        let mut builds = 0;
        for step in 0..20_000 {
            let id = random.i64(0..40);
            match keys.remove(&id) {
                Some(key) => assert_eq!(calls.remove(key), -id),
                None => _ = keys.insert(id, calls.insert(id, -id)),
            }
            if random.u32(..if step < 10_000 { 200 } else { 4 }) == 0 {
                builds += u32::from(calls.index_lasts == 0);
                (0..40).for_each(|id| assert_eq!(calls.find(id).copied(), keys.get(&id).map(|_| -id)));
            }
            assert!(calls.by_id.len() <= keys.len());
        }
        assert!((10..100).contains(&builds), "the index is dropped only between rare cancellations: {builds}");
    }
}
