//! Typed data that interceptors leave for handlers.

use std::any::Any;
use std::sync::Arc;

/// One value of each type. Interceptors insert values, and handlers read them.
#[derive(Clone, Default)]
pub struct Extensions(Vec<Arc<dyn Any + Send + Sync>>);

impl Extensions {
    /// No values. Allocates nothing.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Inserts a value, and replaces a former one of the same type.
    pub fn insert<T: Send + Sync + 'static>(&mut self, value: T) {
        self.0.retain(|other| !other.is::<T>());
        self.0.push(Arc::new(value));
    }

    /// The value of type `T`.
    pub fn get<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.0.iter().find_map(|value| value.downcast_ref())
    }
}

debug!(Extensions, |this| len: this.0.len());
