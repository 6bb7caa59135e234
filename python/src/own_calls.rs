//! Lets a call to a server of this process share the claim of its caller, which would otherwise wait for it in vain.
//!
//! The call names that claim in its metadata. No other process has a use for that, so it is added only if the channel's address ends in the
//! port or the file name of a server here.

use std::{
    hash::{BuildHasher, RandomState},
    process,
    sync::{Arc, Mutex, Weak},
};

use ucrpc::{Metadata, transport::__private::PerProcess};

use crate::lock::lock;

pub(crate) const KEY: &str = "ucrpc-claim";

static SERVERS: PerProcess<Mutex<Vec<Weak<Places>>>> = PerProcess::new(Mutex::default);

/// Tells the claims of this process from those of any other.
static PREFIX: PerProcess<String> = PerProcess::new(|| format!("{:016x}.", RandomState::new().hash_one(process::id())));

/// The ports or file names in some addresses, which are the same however a host or a folder is spelled.
pub(crate) struct Places(Vec<String>);

impl Places {
    pub(crate) fn of(addresses: &[String]) -> Self {
        let all = addresses.iter().flat_map(|address| address.split(','));
        let places = all.filter_map(|address| address.split('?').next()?.rsplit([':', '/']).next());
        Self(places.map(str::to_owned).collect())
    }

    /// They count as those of a server here until the result is dropped.
    pub(crate) fn serve(self) -> Arc<Self> {
        let places = Arc::new(self);
        let mut servers = lock(SERVERS.get());
        servers.retain(|server| server.strong_count() > 0);
        servers.push(Arc::downgrade(&places));
        places
    }

    /// The value of [`KEY`] for a call to these places, if that may arrive in this process.
    pub(crate) fn name_claim(&self, claim: u64) -> Option<String> {
        let servers = lock(SERVERS.get());
        let mut served = servers.iter().filter_map(Weak::upgrade);
        let is_own = served.any(|server| self.0.iter().any(|place| server.0.contains(place)));
        is_own.then(|| format!("{}{claim}", PREFIX.get()))
    }
}

/// The claim that the caller of a request shares with it.
pub(crate) fn claim_in(metadata: &Metadata) -> Option<u64> {
    metadata.get(KEY)?.strip_prefix(PREFIX.get().as_str())?.parse().ok()
}
