//! Authenticates clients: `identify` checks the credentials and the certificate of a new connection, and `recheck` repeats that while the
//! connection is open.

pub(super) mod identify;
pub(super) mod recheck;
