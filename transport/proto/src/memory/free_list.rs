//! Lets the boxes of a call take the memory of earlier ones on the same thread. Few handlers wait at the same time,
//! and most messages are sent before many others are encoded.

use std::{
    alloc::{Layout, dealloc},
    cell::{Cell, RefCell},
    fmt,
    mem::{ManuallyDrop, MaybeUninit},
    pin::Pin,
};

/// Memory of the global allocator with this layout and without a value. A size of 0 means none.
struct Spare(*mut u8, Layout);

/// A larger box is kept only until the next one is recycled, bytes.
const SMALL_BOX: usize = 8 << 10;

thread_local!(static SPARE: RefCell<Vec<Spare>> = const { RefCell::new(Vec::new()) });

impl Drop for Spare {
    #[inline]
    fn drop(&mut self) {
        let Self(memory, layout) = *self;
        if layout.size() > 0 {
            // SAFETY: the invariant of `Spare`, which is the memory's only owner.
            unsafe { dealloc(memory, layout) };
        }
    }
}

/// Does the same as [`Box::pin`].
#[inline]
pub fn boxed<T>(value: T) -> Pin<Box<T>> {
    boxed_with(|| value)
}

/// Does the same with the result of `make`, which the compiler can then build in place.
#[inline]
pub fn boxed_with<T>(make: impl FnOnce() -> T) -> Pin<Box<T>> {
    // One that does not fit is freed, because it would hide those below it.
    let mut memory: Box<MaybeUninit<T>> = match SPARE.try_with(|spares| spares.borrow_mut().pop()) {
        Ok(Some(spare)) if size_of::<T>() > 0 && spare.1 == Layout::new::<T>() => {
            // SAFETY: the memory has been that of a box with the layout of `T`. It holds no value, and nobody else has it.
            unsafe { Box::from_raw(ManuallyDrop::new(spare).0.cast()) }
        }
        _ => Box::new_uninit(),
    };
    memory.write(make());
    // SAFETY: the value has just been written.
    Box::into_pin(unsafe { memory.assume_init() })
}

/// Drops a value, and keeps its memory for [`boxed`].
#[inline]
pub fn recycle<T: ?Sized>(value: Pin<Box<T>>) {
    let layout = Layout::for_value(&*value);
    // SAFETY: the value is dropped where it is, before its memory is used again.
    let value = Box::into_raw(unsafe { Pin::into_inner_unchecked(value) });
    // It frees the memory if the destructor panics.
    let empty = Spare(value.cast(), layout);
    // SAFETY: the box is gone, so nothing else drops or uses the value.
    unsafe { value.drop_in_place() };
    _ = SPARE.try_with(|spares| {
        let spares = &mut *spares.borrow_mut();
        let is_full = spares.len() >= SPARES;
        match spares.last_mut() {
            Some(last) if is_full || last.1.size() > SMALL_BOX => *last = empty,
            _ => spares.push(empty),
        }
    });
}

/// How many values [`recycle`] or a [`FreeList`] keeps: about 1 MiB at most, if they are small boxes or buffers of small messages.
const SPARES: usize = 128;

/// Unused values, which keep the memory that they own. For a `thread_local!`.
#[derive(Debug, Default)]
pub struct FreeList<T>(Stack<T>);

#[derive(Default)]
struct Stack<T> {
    /// Most values are taken before the next one is left, and never reach the list.
    last: Cell<Option<Box<T>>>,
    earlier: RefCell<Vec<Box<T>>>,
}

impl<T> fmt::Debug for Stack<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stack").finish_non_exhaustive()
    }
}

impl<T> FreeList<T> {
    /// An empty list.
    #[must_use]
    pub const fn new() -> Self {
        Self(Stack { last: Cell::new(None), earlier: RefCell::new(Vec::new()) })
    }

    /// Takes the value that was left last.
    #[inline(always)]
    pub fn take(&self) -> Option<Box<T>> {
        self.0.last.take().or_else(|| self.0.earlier.borrow_mut().pop())
    }

    /// Keeps a value. If enough are kept, it replaces the last one.
    #[inline]
    pub fn leave(&self, value: Box<T>) {
        if let Some(before) = self.0.last.replace(Some(value)) {
            self.push(before);
        }
    }

    #[inline(never)]
    fn push(&self, value: Box<T>) {
        let earlier = &mut *self.0.earlier.borrow_mut();
        if earlier.len() + 1 < SPARES {
            earlier.push(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{panic::catch_unwind, rc::Rc};

    use super::*;

    #[test]
    fn memory_is_used_again_only_for_its_layout_and_each_value_is_dropped_once() {
        #[repr(align(64))]
        struct Aligned(#[expect(dead_code, reason = "it counts")] Rc<()>);
        SPARE.take();
        let count = Rc::new(());
        let first = boxed([(); 8].map(|()| count.clone()));
        let place = first.as_ptr().addr();
        recycle::<[Rc<()>]>(first);
        assert_eq!(Rc::strong_count(&count), 1);
        let (same, another) = (boxed([7_usize; 8]), boxed([8_usize; 8]));
        assert_eq!((same.as_ptr().addr(), *same, *another), (place, [7; 8], [8; 8]));
        recycle(same);
        let aligned = boxed(Aligned(count.clone()));
        assert!(std::ptr::from_ref(&*aligned).is_aligned() && SPARE.with_borrow(Vec::is_empty));
        recycle(boxed(()));
        recycle(aligned);
        assert_eq!(Rc::strong_count(&count), 1);
    }

    #[test]
    fn many_small_boxes_are_kept_and_one_large_one() {
        SPARE.take();
        let kept = || SPARE.with_borrow(Vec::len);
        [(); 3].map(|()| boxed([0_u8; SMALL_BOX + 1])).into_iter().for_each(recycle);
        assert_eq!(kept(), 1);
        [(); 2 * SPARES].map(|()| boxed(0_u64)).into_iter().for_each(recycle);
        assert_eq!(kept(), SPARES);
    }

    #[test]
    fn a_destructor_may_box_and_panic() {
        struct Wild(u64);
        impl Drop for Wild {
            fn drop(&mut self) {
                recycle(boxed(0_u64));
                std::panic::panic_any(self.0);
            }
        }
        let panic = catch_unwind(|| recycle(boxed(Wild(7)))).expect_err("a panic");
        assert_eq!((panic.downcast_ref(), *boxed(9_u64)), (Some(&7_u64), 9));
    }
}
