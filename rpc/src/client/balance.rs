//! Load balancing: finds the servers of a channel, keeps connections to them, and picks one for each attempt.
//!
//! [`crate::cluster`] has the public items.

mod choice;
mod discovery;
mod dns;
mod endpoint;
mod endpoint_set;
mod events;
mod file;
mod group;
mod hash;
mod health;
mod limit;
mod merge;
mod names;
mod parallel;
mod pick;
mod policy;
mod pool;
mod report;
mod resolver;
mod ring;
mod routing;
mod stale;
mod subchannel;
mod subchannels;
#[cfg(test)]
mod tests;
mod tracked;
mod wait_queue;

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
pub(super) use self::subchannel::{GONE, Picked, Redial, Subchannel};
pub(super) use self::subchannels::{Search, Subchannels};
pub(super) use self::wait_queue::{Pick, Sending, Unsent, WaitQueue};
