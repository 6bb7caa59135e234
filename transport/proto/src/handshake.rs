//! Opens a connection: the messages that both sides exchange, and the choice of a transport.
//!
//! `hello` has the messages. With `auth`, both sides show that they have the same cluster `key`. `negotiate` then chooses the transport,
//! and has the reasons to fall back to TCP. Before a path over UCX is used, a message in each direction validates it: `validation_slots`
//! limits how many of those a server runs at once, and `validation_timeout` says when a silent path has failed.

pub(crate) mod auth;
pub(crate) mod hello;
pub(crate) mod key;
pub(crate) mod negotiate;
pub(crate) mod validation_slots;
pub(crate) mod validation_timeout;
