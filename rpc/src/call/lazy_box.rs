//! Values that most calls do not set.

use std::ops::{Deref, DerefMut};
use std::thread::LocalKey;

use ucrpc_transport::__private::free_list::FreeList;

/// Has the default value until somebody writes to it. Only then does it take memory: that of an earlier box which this
/// thread has dropped, if there is one.
#[derive(Debug, Default)]
pub(super) struct LazyBox<T: StaticDefault>(Option<Box<T>>);

/// A type that [`LazyBox`] can hold.
pub(super) trait StaticDefault: Default + 'static {
    /// The default value.
    fn static_default() -> &'static Self;

    /// Where this thread keeps unused boxes.
    fn spares() -> &'static LocalKey<FreeList<Self>>;

    /// Returns to the default value. It may keep small allocations. Assigning a whole new value would cost about twice as much.
    fn reset(&mut self);
}

impl<T: StaticDefault> LazyBox<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Some(Box::new(value)))
    }

    /// The values, if any may have been set.
    #[inline]
    pub(super) fn get(&self) -> Option<&T> {
        self.0.as_deref()
    }

    /// The same, to change them.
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
        self.0.get_or_insert_with(reuse)
    }
}

impl<T: StaticDefault> Drop for LazyBox<T> {
    #[inline]
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(recycle);
    }
}

#[inline(never)]
fn reuse<T: StaticDefault>() -> Box<T> {
    T::spares().try_with(FreeList::take).ok().flatten().unwrap_or_default()
}

#[inline(never)]
fn recycle<T: StaticDefault>(mut value: Box<T>) {
    value.reset();
    // A thread that is ending has no spares any more.
    let _ = T::spares().try_with(|spares| spares.leave(value));
}
