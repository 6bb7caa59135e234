//! Values that most calls do not set.

use std::ops::{Deref, DerefMut};

/// Has the default value until somebody writes to it. Only then does it take memory.
#[derive(Debug, Default)]
pub(super) struct LazyBox<T>(Option<Box<T>>);

/// A type that [`LazyBox`] can hold.
pub(super) trait StaticDefault: Default + 'static {
    /// The default value.
    fn static_default() -> &'static Self;
}

impl<T> LazyBox<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Some(Box::new(value)))
    }

    /// The values, if any may have been set.
    #[inline]
    pub(super) fn set(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    #[inline]
    pub(super) fn is_unset(&self) -> bool {
        self.0.is_none()
    }
}

impl<T: StaticDefault> Deref for LazyBox<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        match &self.0 {
            Some(value) => value,
            None => T::static_default(),
        }
    }
}

impl<T: StaticDefault> DerefMut for LazyBox<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(Box::default)
    }
}
