//! Limits the connections of clusters, so that a long list leaves descriptors for the application.
//!
//! The clusters of a process share half of its descriptors, in proportion to their lists. A list that is longer than its
//! share is called long. Its connections open when calls need them, and idle ones close to make room.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};

/// A list with at most so many servers is never long.
pub(super) const SMALL: usize = 32;

/// When calls have waited this long because no connection is idle, they may take three quarters of the descriptors, or more
/// if streams hold those.
const PATIENCE: Duration = Duration::from_secs(1);

/// The connections that all clusters of the process would open without a limit.
static LISTED: AtomicUsize = AtomicUsize::new(0);

#[derive(Default)]
pub(super) struct Limit {
    /// This channel's part of [`LISTED`].
    listed: usize,
    /// The most servers with a connection. `None` if the list is not long.
    pub(super) servers: Option<usize>,
    blocked_since: Option<Instant>,
}

impl Limit {
    /// Computes the share of a list that needs `each` connections to every server. Returns true if it has changed.
    pub(super) fn update(&mut self, servers: usize, each: usize) -> bool {
        let added = (servers * each).wrapping_sub(std::mem::replace(&mut self.listed, servers * each));
        let listed = LISTED.fetch_add(added, Ordering::Relaxed).wrapping_add(added);
        let descriptors = (servers > SMALL).then(|| getrlimit(Resource::Nofile).current).flatten();
        let share = descriptors.map(|all| (servers.saturating_mul(all as usize / 2) / listed).max(SMALL));
        let share = share.filter(|share| *share < servers);
        if let (None, Some(connected)) = (self.servers, share) {
            log!(warn, servers, connected, "a channel cannot stay connected to all its servers: raise `ulimit -n`");
        }
        std::mem::replace(&mut self.servers, share) != share
    }

    /// Returns true if the limit gives way, because it has blocked calls for too long.
    pub(super) fn yields(&mut self, is_blocking: bool, now: Instant) -> bool {
        self.blocked_since = is_blocking.then(|| self.blocked_since.unwrap_or(now));
        self.blocked_since.is_some_and(|since| now >= since + PATIENCE)
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        LISTED.fetch_sub(self.listed, Ordering::Relaxed);
    }
}
