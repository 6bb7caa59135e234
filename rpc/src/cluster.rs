//! Channels to many servers: how they are found, and how one is chosen.
//!
//! [`Channel::cluster`](crate::Channel::cluster) makes such a channel from a name. `docs/cluster.md` is the manual.

#[doc(hidden)]
pub use crate::client::balance::shared_watch;
pub use crate::client::balance::{
    Balance, Endpoint, Feed, Group, Hash, MAX_LIST, MAX_SERVERS, Parallel, Part, ResolveError, Resolver, ServerHealth,
    ServerState, feed, parse_list, usable, watch,
};
