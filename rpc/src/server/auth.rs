//! Authenticates clients: `identify` checks the credentials and the certificate of a new connection, and `recheck` repeats that while the
//! connection is open. `compare` says whether a renewed token is of the same client.

pub(super) mod compare;
pub(super) mod identify;
pub(super) mod recheck;
