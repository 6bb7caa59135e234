//! The name of a method in the log.

use std::fmt;

use super::overload::MethodKey;
use crate::service::{MethodDescriptor, MethodId, ServiceDescriptor};

/// A method, for a log.
#[derive(Clone, Copy)]
pub(super) struct Called {
    pub(super) service: &'static ServiceDescriptor,
    pub(super) method: MethodId,
    /// From [`Latencies::index`](super::latency::Latencies::index). It saves each call a hash of the service's name.
    pub(super) latency_index: u32,
}

impl Called {
    /// `None` if the service does not declare the method, as in a gateway.
    #[inline]
    pub(super) fn declared(self) -> Option<&'static MethodDescriptor> {
        self.service.methods.get(self.method.0 as usize)
    }

    /// All methods that the service does not declare share a key, so that callers cannot add keys.
    pub(super) fn key(self) -> MethodKey {
        let method = self.service.methods.len().min(self.method.0 as usize);
        MethodKey { service: std::ptr::from_ref(self.service).addr(), method }
    }
}

impl fmt::Display for Called {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service.name, self.declared().map_or("?", |method| method.name))
    }
}
