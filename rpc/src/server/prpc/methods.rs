//! The methods that a connection has called. Finding one here allocates nothing, runs no code of its service, and saves checking
//! that its names are UTF-8.

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::FxHashMap;

use crate::call::{Binding, Peer};
use crate::server::dispatch::Method;
use crate::server::method_id::MethodRef;
use crate::server::metrics::stats::count;
use crate::server::shared::ServerInner;
use crate::wire::plain::{Names, split_names};
use crate::wire::{EncodedNames, Meta, StreamKind};
use crate::{Code, Status};

/// How many aliases a connection remembers. These are other names than the declared ones, which a fallback or a service's own
/// lookup accepts, so a client can make up any number of them.
const MAX_ALIASES: usize = 8;

/// A method, and what the contexts of its calls share.
pub(super) struct Found {
    pub(super) method: Method,
    pub(super) binding: Arc<Binding>,
}

impl Found {
    /// Fails if the caller expects another kind of stream than the method has. The handler would get other requests than were sent,
    /// or the caller other responses. A method that its service does not declare takes every kind.
    fn check_kind(&self, expected: StreamKind) -> Result<(), Status> {
        let called = self.method.called;
        let Some(actual) = called.kind().filter(|actual| *actual != expected) else { return Ok(()) };
        let declared = actual.signature();
        let text = match expected {
            StreamKind::Bytes => format!(
                "the client opens a stream of bytes beside {called}, which needs a method without `stream`, but the server has \
                 `{declared}`: call it with that declaration, and without `open_stream`"
            ),
            _ => format!(
                "the client calls {called} as `{}`, but the server has `{declared}`: give both the same declaration",
                expected.signature()
            ),
        };
        Err(Status::new(Code::EREQUEST, text))
    }
}

struct Entry {
    names: EncodedNames,
    found: Found,
}

#[derive(Default)]
pub(super) struct MethodCache {
    entries: Vec<Entry>,
    /// The entry of the last call. A call of the same method needs no hash.
    last: usize,
    /// The entries with declared names. No peer chooses the keys, so a fast hash is safe.
    declared: FxHashMap<Names<'static>, usize>,
    /// The other entries, the oldest first.
    aliases: VecDeque<usize>,
    /// The last method that its service does not declare. The code that has found it may answer differently next time.
    undeclared: Option<Found>,
}

impl MethodCache {
    /// Finds the known method whose names a request begins with. Returns the rest of the request too.
    #[inline(always)]
    pub(super) fn strip_known<'a>(&mut self, request: &'a [u8]) -> Option<(&'a [u8], &Found)> {
        if let Some(rest) = self.entries.get(self.last)?.names.strip_from(request) {
            return Some((rest, &self.entries[self.last].found));
        }

        let (names, rest) = split_names(request)?;
        self.last = self.position(names)?;
        Some((rest, &self.entries[self.last].found))
    }

    /// Finds the method of a request. Refuses the call if its stream is of the wrong kind. The `peer` must be the same each time.
    #[inline]
    pub(super) fn find(&mut self, server: &ServerInner, peer: &Arc<Peer>, meta: &Meta<'_>) -> Result<&Found, Status> {
        let found = self.find_by_name(server, peer, meta)?;
        if let Some(kind) = meta.stream_settings.as_ref().and_then(|settings| settings.kind) {
            found.check_kind(kind)?;
        }
        Ok(found)
    }

    #[inline]
    fn find_by_name(&mut self, server: &ServerInner, peer: &Arc<Peer>, meta: &Meta<'_>) -> Result<&Found, Status> {
        let names = meta.names().into();
        if !self.entries.get(self.last).is_some_and(|entry| entry.names.are(names)) {
            let Some(at) = self.position(names) else { return self.resolve(server, peer, meta) };
            self.last = at;
        }
        Ok(&self.entries[self.last].found)
    }

    #[inline(never)]
    fn position(&self, names: Names<'_>) -> Option<usize> {
        let alias = || self.aliases.iter().find(|at| self.entries[**at].names.are(names));
        self.declared.get(&names).or_else(alias).copied()
    }

    /// Asks the server for a method, and remembers it.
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

        let declared = as_declared(found.method.called, service, name);
        self.last = self.insert(declared, Entry { names: EncodedNames::new(service, name), found });
        Ok(&self.entries[self.last].found)
    }

    fn insert(&mut self, declared: Option<Names<'static>>, entry: Entry) -> usize {
        if declared.is_none() && self.aliases.len() == MAX_ALIASES {
            let oldest = self.aliases[0];
            self.aliases.rotate_left(1);
            self.entries[oldest] = entry;
            return oldest;
        }

        let at = self.entries.len();
        if at == 0 {
            // A push would make room for four. Many connections call only one method.
            self.entries.reserve_exact(1);
        }
        self.entries.push(entry);
        if let Some(names) = declared {
            self.declared.insert(names, at);
        } else {
            self.aliases.push_back(at);
        }
        at
    }
}

/// The descriptor's copy of these names, unless they are an alias.
fn as_declared(called: MethodRef, service: &str, method: &str) -> Option<Names<'static>> {
    let service = [called.service.name, called.service.bare_name()].into_iter().find(|name| *name == service)?;
    let method = called.declared().filter(|declared| declared.name == method)?;
    Some([service.as_bytes(), method.name.as_bytes()])
}
