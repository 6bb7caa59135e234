//! Memory that belongs to a value of the application's.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    panic::{RefUnwindSafe, UnwindSafe},
    ptr::NonNull,
};

/// A leaked box. Moving a real one would invalidate pointers into it.
pub(super) struct Owner(NonNull<dyn Send>);

impl Owner {
    /// Also returns the memory of `owner`, which is valid until the result is dropped.
    pub(super) fn new(owner: impl AsMut<[u8]> + Send + 'static) -> (Self, NonNull<[u8]>) {
        let mut leaked = NonNull::from(Box::leak(Box::new(owner)));
        let owner = Self(leaked);
        // SAFETY: this is the only use of the owner until it is dropped, so it stays borrowed for that long.
        let memory = NonNull::from(unsafe { leaked.as_mut() }.as_mut());
        (owner, memory)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        // SAFETY: it was leaked from a box, and whoever borrows its memory keeps this value alive.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

/// The memory of any owner: see [`RecvBuf::from_owner`](crate::RecvBuf::from_owner).
pub struct ForeignBuf {
    memory: NonNull<[u8]>,
    _owner: Owner,
}

// SAFETY: the owner is `Send`, and is only ever dropped. The bytes are reached only through this value.
unsafe impl Send for ForeignBuf {}
// SAFETY: as above.
unsafe impl Sync for ForeignBuf {}

// Nobody sees the owner again, so a panic cannot expose a broken one.
impl UnwindSafe for ForeignBuf {}
impl RefUnwindSafe for ForeignBuf {}

impl ForeignBuf {
    pub(crate) fn new(owner: impl AsMut<[u8]> + Send + 'static) -> Self {
        let (owner, memory) = Owner::new(owner);
        Self { memory, _owner: owner }
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.memory = NonNull::slice_from_raw_parts(self.memory.cast(), len.min(self.memory.len()));
    }
}

impl Deref for ForeignBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the owner has lent these bytes exclusively, and lives as long as this value.
        unsafe { self.memory.as_ref() }
    }
}

impl DerefMut for ForeignBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `self` is borrowed by `&mut`.
        unsafe { self.memory.as_mut() }
    }
}

impl AsRef<[u8]> for ForeignBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for ForeignBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ForeignBuf({} bytes)", self.len())
    }
}
