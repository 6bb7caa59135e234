//! The methods that a connection has called lately. Comparing their names with those in a request costs less than checking that
//! the names are UTF-8, and looking them up.

use std::sync::Arc;

use crate::call::{Binding, Peer};
use crate::server::dispatch::Method;
use crate::server::shared::ServerInner;
use crate::server::stats::count;
use crate::wire::{EncodedNames, Meta};
use crate::{Code, Status};

/// How many methods a connection remembers.
const CAPACITY: usize = 8;

/// A method, and what the contexts of its calls share.
pub(super) struct Found {
    pub(super) method: Method,
    pub(super) binding: Arc<Binding>,
}

struct Entry {
    /// The names as the client writes them.
    service: Box<[u8]>,
    method: Box<[u8]>,
    encoded: EncodedNames,
    found: Found,
}

#[derive(Default)]
pub(super) struct MethodCache {
    entries: Vec<Entry>,
    /// The last method that its service does not declare. The code that has found it may answer differently next time.
    undeclared: Option<Found>,
}

impl MethodCache {
    #[inline]
    pub(super) fn known(&self) -> impl Iterator<Item = (&EncodedNames, &Found)> {
        self.entries.iter().map(|entry| (&entry.encoded, &entry.found))
    }

    /// Finds the method of a request. Refuses the call if the server is stopping. The `peer` must be the same each time.
    #[inline]
    pub(super) fn find(&mut self, server: &ServerInner, peer: &Arc<Peer>, meta: &Meta<'_>) -> Result<&Found, Status> {
        let (service, method) = meta.names();
        match self.entries.iter().position(|entry| *entry.method == *method && *entry.service == *service) {
            Some(at) => server.check_running().map(|()| &self.entries[at].found),
            None => self.resolve(server, peer, meta),
        }
    }

    /// Asks the server for a method, and remembers it in place of the oldest one.
    #[inline(never)]
    fn resolve(&mut self, server: &ServerInner, peer: &Arc<Peer>, meta: &Meta<'_>) -> Result<&Found, Status> {
        let (service, name) = meta.text_names().map_err(|error| {
            count(&server.counters.bad_frames);
            Status::new(Code::EREQUEST, format!("the meta of the request is invalid: {error}"))
        })?;
        let method = server.resolve(service, name)?;
        let binding = Arc::new(Binding { method: method.name(meta.names()), peer: Some(peer.clone()) });
        let found = Found { method, binding };
        if found.method.called.declared().is_none() {
            return Ok(self.undeclared.insert(found));
        }
        self.entries.truncate(CAPACITY - 1);
        self.entries.reserve_exact(1);
        let encoded = EncodedNames::new(service, name);
        self.entries
            .insert(0, Entry { service: service.as_bytes().into(), method: name.as_bytes().into(), encoded, found });
        Ok(&self.entries[0].found)
    }
}
