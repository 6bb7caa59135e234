//! The former paths of the protocols.

pub(crate) mod prpc;

pub use crate::server::protocol::Protocol;
