//! The credentials of a channel and of its calls.
//!
//! A server identifies a connection by its first request, and a client cannot tell whether two tokens prove the same identity. So a
//! call keeps the credentials of its start, and a connection admits only calls with the credentials of its first one. A call that meets
//! another connection makes the channel leave that, or takes a [detour](super::detour).

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ucrpc_transport::__private::Mutex;

/// A token, or the lack of one, which is an identity too. Comparing two clones does not read the token.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Credentials(Option<Arc<Bytes>>);

impl Credentials {
    pub(crate) fn new(token: Bytes) -> Self {
        Self(Some(Arc::new(token)))
    }

    pub(super) fn token(&self) -> Option<&[u8]> {
        self.0.as_deref().map(|token| &token[..])
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// The credentials that new calls of a channel take.
#[derive(Default)]
pub(super) struct Newest {
    /// Spares a channel without a token the lock.
    has_token: AtomicBool,
    credentials: Mutex<Credentials>,
}

impl Newest {
    #[inline]
    pub(super) fn get(&self) -> Credentials {
        if self.has_token.load(Ordering::Acquire) { self.credentials.lock().clone() } else { Credentials::default() }
    }

    /// Returns false if it has this token already.
    pub(super) fn set(&self, token: Bytes) -> bool {
        let mut credentials = self.credentials.lock();
        let is_new = credentials.token() != Some(&token);
        if is_new {
            *credentials = Credentials::new(token);
        }
        self.has_token.store(true, Ordering::Release);
        is_new
    }
}
