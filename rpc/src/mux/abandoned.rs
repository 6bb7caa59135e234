//! The streams that a client has dropped before their responses came.
//!
//! The client could not reset them, because only the response has the server's id of a stream. A server does not answer a call that
//! was cancelled in time, so most of those responses never come, and only the latest ids are kept.

use std::collections::BTreeSet;

use crate::wire::PRPC_MAGIC;

/// So many ids take about 80 kB.
const MAX_IDS: usize = 4096;

#[derive(Default)]
pub(super) struct Abandoned {
    ids: BTreeSet<i64>,
    /// The highest id that was evicted.
    evicted: i64,
}

impl Abandoned {
    pub(super) fn insert(&mut self, id: i64) {
        self.ids.insert(id);
        if self.ids.len() > MAX_IDS {
            self.evicted = self.evicted.max(self.ids.pop_first().unwrap_or(0));
        }
    }

    /// Returns true if a frame with this `data` is for such a stream. Among evicted ids, a response is known by its first bytes.
    pub(super) fn contains(&self, id: i64, data: &[u8]) -> bool {
        self.ids.contains(&id) || (id <= self.evicted && data.starts_with(&PRPC_MAGIC[..]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_response_is_recognised_with_bounded_memory() {
        let mut abandoned = Abandoned::default();
        let even = (2..20_000).step_by(2);
        even.clone().for_each(|id| abandoned.insert(id));
        assert_eq!(abandoned.ids.len(), MAX_IDS);

        for id in even {
            assert!(abandoned.contains(id, b"PRPC"));
            assert!(!abandoned.contains(id + 1, b"a message"));
        }
    }
}
