//! The credentials of a channel, which may change while it lives.

use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

use super::Channel;

/// Only the first requests of a connection look at this.
pub(super) struct Credentials(Mutex<Option<Bytes>>);

impl Credentials {
    pub(super) fn new(first: Option<Bytes>) -> Self {
        Self(Mutex::new(first))
    }

    #[cold]
    pub(super) fn get(&self) -> Option<Bytes> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.0.lock().unwrap_or_else(|e| e.into_inner())
    }
}

impl Channel {
    /// Replaces the credentials of this channel and its clones, for example before a token expires.
    ///
    /// A server checks credentials once for each connection. So later calls use new connections, while running calls and
    /// open streams end on the old ones. Nothing happens if the credentials are the same as before.
    pub fn set_credentials(&self, credentials: impl Into<Bytes>) {
        let new = credentials.into();
        let old = self.inner.credentials.lock().replace(new.clone());
        if old != Some(new) {
            self.inner.lanes.all.iter().filter_map(|lane| lane.open()).for_each(|conn| conn.retire());
        }
    }
}
