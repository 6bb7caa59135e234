//! The name of a method in the log.

use std::fmt;

use crate::service::{MethodId, ServiceDescriptor};

/// A method, for a log.
#[derive(Clone, Copy)]
pub(super) struct Called {
    pub(super) service: &'static ServiceDescriptor,
    pub(super) method: MethodId,
}

impl fmt::Display for Called {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let method = self.service.methods.get(self.method.0 as usize).map_or("?", |method| method.name);
        write!(f, "{}/{method}", self.service.name)
    }
}
