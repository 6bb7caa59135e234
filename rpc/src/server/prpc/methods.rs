//! The methods that a connection has called lately. Comparing their names with those in a request costs less than checking that
//! the names are UTF-8, and looking them up.

use crate::server::dispatch::{KnownMethod, Method};

/// How many methods a connection remembers.
const CAPACITY: usize = 8;

struct Entry {
    /// The names as the client writes them: first the service, and then the method.
    names: Box<[u8]>,
    service_len: usize,
    method: KnownMethod,
}

#[derive(Default)]
pub(super) struct MethodCache(Vec<Entry>);

impl MethodCache {
    #[inline]
    pub(super) fn get(&self, names: (&[u8], &[u8])) -> Option<&KnownMethod> {
        self.0.iter().find(|entry| entry.names.split_at(entry.service_len) == names).map(|entry| &entry.method)
    }

    /// Remembers a method in place of the oldest one, if its service declares it.
    pub(super) fn insert(&mut self, (service, name): (&[u8], &[u8]), method: Method<'_>) {
        let Some(method) = method.to_known() else { return };
        if self.0.len() == CAPACITY {
            self.0.remove(0);
        }
        self.0.reserve_exact(1);
        self.0.push(Entry { names: [service, name].concat().into(), service_len: service.len(), method });
    }
}
