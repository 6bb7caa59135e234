//! The methods that a connection has called lately. Comparing their names with those in a request costs less than checking that
//! the names are UTF-8, and looking them up.

use std::sync::Arc;

use crate::call::MethodName;
use crate::server::dispatch::{KnownMethod, Method};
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
    method: KnownMethod,
}

#[derive(Default)]
pub(super) struct MethodCache(Vec<Entry>);

impl MethodCache {
    #[inline]
    pub(super) fn get(&self, names: (&[u8], &[u8])) -> Option<&KnownMethod> {
        self.0.iter().find(|entry| entry.names.split_at(entry.service_len) == names).map(|entry| &entry.method)
    }

    /// Asks the server for a method that is not in the cache.
    #[inline(never)]
    pub(super) fn resolve<'a>(
        &mut self,
        server: &'a Arc<ServerInner>,
        meta: &Meta<'_>,
    ) -> Result<(Method<'a>, MethodName), Status> {
        let (service, name) = meta.text_names().map_err(|error| {
            count(&server.counters.bad_frames);
            Status::new(Code::EREQUEST, format!("the meta of the request is invalid: {error}"))
        })?;
        let method = server.resolve(service, name)?;
        self.insert(meta.names(), method);
        Ok((method, method.name(service, name)))
    }

    /// Remembers a method in place of the oldest one, if its service declares it.
    fn insert(&mut self, (service, name): (&[u8], &[u8]), method: Method<'_>) {
        let Some(method) = method.to_known() else { return };
        if self.0.len() == CAPACITY {
            self.0.remove(0);
        }
        self.0.reserve_exact(1);
        self.0.push(Entry { names: [service, name].concat().into(), service_len: service.len(), method });
    }
}
