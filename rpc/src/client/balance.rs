//! Load balancing: finds the servers of a channel, keeps connections to them, and picks one for each attempt.
//!
//! [`crate::cluster`] has the public items.

pub(super) mod choice;
mod discovery;
mod dns;
pub(super) mod endpoint;
mod endpoint_set;
pub(super) mod events;
mod file;
mod group;
mod hash;
pub(super) mod health;
mod limit;
mod names;
mod parallel;
mod pick;
mod policy;
mod report;
mod resolver;
mod ring;
mod routing;
mod stale;
#[cfg(test)]
mod tests;
mod tracked;

pub(super) use self::choice::Outcome;
pub(super) use self::discovery::DiscoveryTask;
pub use self::endpoint::{Endpoint, MAX_LIST, MAX_SERVERS, ResolveError, parse_list, usable};
pub(super) use self::endpoint_set::EndpointSet;
pub use self::group::Group;
pub(super) use self::health::outcome_of;
pub use self::health::{ServerHealth, ServerState};
pub(super) use self::names::{Source, needs_tls, source};
pub use self::parallel::{CombinedCall, MergedCall, Parallel, Part};
pub(super) use self::pick::LastConnection;
pub use self::policy::Balance;
pub(super) use self::policy::Policy;
pub use self::resolver::{Feed, Resolver, feed, shared_watch, watch};
pub use self::ring::Hash;
