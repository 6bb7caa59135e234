//! The name of a method.

use std::borrow::Cow;

/// The name of a method on the wire.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MethodName {
    /// The service's full name: `package.Service`.
    pub service: Cow<'static, str>,
    /// The method's bare name.
    pub method: Cow<'static, str>,
}

impl MethodName {
    /// A name known at compile time.
    pub const fn from_static(service: &'static str, method: &'static str) -> Self {
        Self { service: Cow::Borrowed(service), method: Cow::Borrowed(method) }
    }

    /// A name known at run time.
    pub fn new(service: impl Into<Cow<'static, str>>, method: impl Into<Cow<'static, str>>) -> Self {
        Self { service: service.into(), method: method.into() }
    }

    pub(crate) fn len(&self) -> usize {
        self.service.len() + self.method.len()
    }
}
