//! Received data that counts against the bound for silent peers, instead of the receive quota. That bound is as large as the quota.

use super::{pool::Pool, quota::Purpose};

/// The bytes of one silent peer. They count against the receive quota again when this is dropped.
pub(crate) struct SetAside {
    pool: Pool,
    /// Those that have found room within the bound.
    granted: u64,
    wanted: u64,
}

impl SetAside {
    pub(crate) fn new(pool: &Pool, bytes: u64) -> Self {
        let mut aside = Self { pool: pool.clone(), granted: 0, wanted: 0 };
        aside.resize(bytes);
        aside
    }

    pub(crate) fn resize(&mut self, bytes: u64) {
        (self.granted, self.wanted) = (self.pool.set_aside(self.granted, bytes), bytes);
    }

    /// Returns true if some of the bytes still take room from other connections.
    pub(crate) fn is_beyond_bound(&self) -> bool {
        self.granted < self.wanted && self.pool.stats().receive_in_use > self.pool.quota(Purpose::Receive)
    }
}

impl Drop for SetAside {
    fn drop(&mut self) {
        self.resize(0);
    }
}
