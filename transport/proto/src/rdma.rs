//! The policies of connections over UCX.
//!
//! `rails` chooses a connection's ports. `transfers` decides which way each body takes, and tracks it until it is released. `shares` limits
//! what one connection may hold of a worker. `inline` and `padding` control which short messages a ConnectX sends inline.

pub(crate) mod inline;
pub(crate) mod padding;
pub(crate) mod rails;
pub(crate) mod shares;
pub(crate) mod transfers;
