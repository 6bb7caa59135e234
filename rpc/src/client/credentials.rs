//! The credentials of a channel, which may change while it lives.

use std::sync::MutexGuard;

use bytes::Bytes;
use ucrpc_transport::lock::Mutex;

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

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.0.lock()
    }
}
