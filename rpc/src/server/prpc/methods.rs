//! The methods that a connection has called lately. Comparing their names with those in a request costs less than checking that
//! the names are UTF-8, and looking them up.

use crate::server::dispatch::Method;
use crate::server::shared::ServerInner;
use crate::server::stats::count;
use crate::wire::Meta;
use crate::{Code, Status};

/// How many methods a connection remembers.
const CAPACITY: usize = 8;

struct Entry {
    /// The names as the client writes them: first the service, and then the method.
    names: Box<[u8]>,
    service_len: usize,
    method: Method,
}

#[derive(Default)]
pub(super) struct MethodCache {
    entries: Vec<Entry>,
    /// The last method that its service does not declare. The code that has found it may answer differently next time.
    undeclared: Option<Method>,
}

impl MethodCache {
    /// Finds the method of a request. Refuses the call if the server is stopping.
    #[inline]
    pub(super) fn find(&mut self, server: &ServerInner, meta: &Meta<'_>) -> Result<&Method, Status> {
        match self.entries.iter().position(|entry| entry.names.split_at(entry.service_len) == meta.names()) {
            Some(at) => server.check_running().map(|()| &self.entries[at].method),
            None => self.resolve(server, meta),
        }
    }

    /// Asks the server for a method, and remembers it in place of the oldest one.
    #[inline(never)]
    fn resolve(&mut self, server: &ServerInner, meta: &Meta<'_>) -> Result<&Method, Status> {
        let (service, name) = meta.text_names().map_err(|error| {
            count(&server.counters.bad_frames);
            Status::new(Code::EREQUEST, format!("the meta of the request is invalid: {error}"))
        })?;
        let method = server.resolve(service, name)?;
        if method.called.declared().is_none() {
            return Ok(self.undeclared.insert(method));
        }
        self.entries.truncate(CAPACITY - 1);
        self.entries.reserve_exact(1);
        self.entries.insert(
            0,
            Entry { names: [service, name].concat().into_bytes().into(), service_len: service.len(), method },
        );
        Ok(&self.entries[0].method)
    }
}
