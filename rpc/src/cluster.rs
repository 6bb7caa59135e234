//! Channels to many servers: how they are found, and how one is chosen.
//!
//! [`Channel::cluster`](crate::Channel::cluster) makes such a channel from a name. `docs/cluster.md` is the manual.

pub(crate) mod balance;
mod dns;
mod endpoint;
mod file;
mod hash;
pub(crate) mod names;
pub(crate) mod policy;
pub(crate) mod published;
mod resolver;
pub(crate) mod ring;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use self::endpoint::{Endpoint, MAX_LIST, MAX_SERVERS, ResolveError, parse_list, usable};
pub use self::policy::Balance;
pub use self::resolver::{Feed, Resolver, feed, watch};
pub use self::ring::Hash;
pub use crate::client::{Group, Parallel, Part, ServerHealth, ServerState};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
