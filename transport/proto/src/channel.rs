//! The policies that span several connections to one server. `ucrpc-rpc` acts on them.
//!
//! The `gate` keeps the order of requests while a channel changes its connection, and `retry` says when it tries a better transport again.
//! `flows` decides how many side connections carry large frames. `outage` decides what waits for a peer that has gone silent.

pub(crate) mod flows;
pub(crate) mod gate;
pub(crate) mod outage;
pub(crate) mod retry;
