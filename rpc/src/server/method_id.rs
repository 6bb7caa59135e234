//! Identifies a method: in the log, and in the tables that a server keeps for its methods.

use std::fmt;

use rustc_hash::FxHashMap;

use super::admission::overload::MethodKey;
use crate::service::{MethodDescriptor, MethodId, Registry, ServiceDescriptor};
use crate::wire::StreamKind;

/// A method of a server.
#[derive(Clone, Copy)]
pub(super) struct MethodRef {
    pub(super) service: &'static ServiceDescriptor,
    pub(super) method: MethodId,
    /// Its place in [`MethodTable::all`]. It saves each call a hash of the service's name.
    pub(super) index: u32,
}

impl MethodRef {
    /// `None` if the service does not declare the method, as in a gateway.
    #[inline]
    pub(super) fn declared(self) -> Option<&'static MethodDescriptor> {
        self.service.methods.get(self.method.0 as usize)
    }

    /// The kind of stream that the method's declaration allows, if it has one.
    #[inline]
    pub(super) fn kind(self) -> Option<StreamKind> {
        self.declared().map(|method| StreamKind::of_method(method.client_streaming, method.server_streaming))
    }

    /// Returns true if the method is declared with `stream`.
    pub(super) fn is_stream(self) -> bool {
        self.declared().is_some_and(|method| method.client_streaming || method.server_streaming)
    }

    /// All methods that the service does not declare share a key, so that callers cannot add keys.
    pub(super) fn key(self) -> MethodKey {
        let method = self.service.methods.len().min(self.method.0 as usize);
        MethodKey { service: std::ptr::from_ref(self.service).addr(), method }
    }
}

impl fmt::Display for MethodRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service.name, self.declared().map_or("?", |method| method.name))
    }
}

/// Numbers the methods that a server's services declare. All others share the next number, because callers choose their names.
#[derive(Default)]
pub(super) struct MethodTable {
    pub(super) all: Vec<MethodRef>,
    /// No peer chooses the keys, so a fast hash is safe.
    indices: FxHashMap<(&'static str, MethodId), u32>,
}

impl MethodTable {
    pub(super) fn new(registry: &Registry) -> Self {
        let methods = registry
            .services()
            .map(|service| service.descriptor())
            .flat_map(|service| (0..service.methods.len() as u32).map(move |method| (service, MethodId(method))));
        let all: Vec<_> =
            methods.zip(0..).map(|((service, method), index)| MethodRef { service, method, index }).collect();
        let indices = all.iter().map(|called| ((called.service.name, called.method), called.index)).collect();
        Self { all, indices }
    }

    /// How many numbers there are.
    pub(super) fn len(&self) -> usize {
        self.all.len() + 1
    }

    pub(super) fn called(&self, service: &'static ServiceDescriptor, method: MethodId) -> MethodRef {
        MethodRef { service, method, index: self.index(service.name, method) }
    }

    pub(super) fn index(&self, service: &'static str, method: MethodId) -> u32 {
        self.indices.get(&(service, method)).copied().unwrap_or(self.all.len() as u32)
    }
}
