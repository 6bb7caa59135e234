//! Lets the boxes of a call take the memory of earlier ones on the same thread. Most handlers end before the next one begins,
//! and most messages are sent before many others are encoded.

use std::{
    alloc::{Layout, dealloc},
    cell::{Cell, RefCell},
    pin::Pin,
};

/// Memory of the global allocator with this layout and without a value. A size of 0 means none.
struct Spare(Cell<(*mut u8, Layout)>);

const NONE: (*mut u8, Layout) = (std::ptr::null_mut(), Layout::new::<()>());

thread_local!(static SPARE: Spare = const { Spare(Cell::new(NONE)) });

impl Drop for Spare {
    #[inline]
    fn drop(&mut self) {
        let (memory, layout) = self.0.get();
        if layout.size() > 0 {
            // SAFETY: the invariant of `Spare`, which is the memory's only owner.
            unsafe { dealloc(memory, layout) };
        }
    }
}

/// Does the same as [`Box::pin`].
#[inline]
pub fn boxed<T>(value: T) -> Pin<Box<T>> {
    let fits = |spare: &Spare| size_of::<T>() > 0 && spare.0.get().1 == Layout::new::<T>();
    let memory: *mut T = match SPARE.try_with(|spare| fits(spare).then(|| spare.0.replace(NONE).0)) {
        Ok(Some(memory)) => memory.cast(),
        _ => Box::into_raw(Box::<T>::new_uninit()).cast(),
    };
    // SAFETY: the memory has been that of a box with the layout of `T`. It holds no value, and nobody else has it.
    unsafe {
        memory.write(value);
        Box::into_pin(Box::from_raw(memory))
    }
}

/// Drops a value, and keeps its memory for [`boxed`].
#[inline]
pub fn recycle<T: ?Sized>(value: Pin<Box<T>>) {
    let layout = Layout::for_value(&*value);
    // SAFETY: the value is dropped where it is, before its memory is used again.
    let value = Box::into_raw(unsafe { Pin::into_inner_unchecked(value) });
    // It frees the memory if the destructor panics.
    let empty = Spare(Cell::new((value.cast(), layout)));
    // SAFETY: the box is gone, so nothing else drops or uses the value.
    unsafe { value.drop_in_place() };
    _ = SPARE.try_with(|spare| empty.0.set(spare.0.replace(empty.0.get())));
}

/// How many values a [`Spares`] keeps: about 1 MiB at most, if they are buffers of small messages.
const SPARES: usize = 128;

/// Unused values, which keep the memory that they own. For a `thread_local!`.
#[derive(Debug, Default)]
pub struct Spares<T>(RefCell<Vec<Box<T>>>);

impl<T> Spares<T> {
    /// An empty list.
    #[must_use]
    pub const fn new() -> Self {
        Self(RefCell::new(Vec::new()))
    }

    /// Takes the value that was left last.
    #[inline]
    pub fn take(&self) -> Option<Box<T>> {
        self.0.borrow_mut().pop()
    }

    /// Keeps a value, or drops it if enough are kept.
    #[inline]
    pub fn leave(&self, value: Box<T>) {
        let spares = &mut *self.0.borrow_mut();
        if spares.len() < SPARES {
            spares.push(value);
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
        let count = Rc::new(());
        let first = boxed([(); 8].map(|()| count.clone()));
        let place = first.as_ptr().addr();
        recycle::<[Rc<()>]>(first);
        assert_eq!(Rc::strong_count(&count), 1);
        let (aligned, same, another) = (boxed(Aligned(count.clone())), boxed([7_usize; 8]), boxed([8_usize; 8]));
        assert_eq!((same.as_ptr().addr(), *same, *another), (place, [7; 8], [8; 8]));
        recycle(same);
        recycle(boxed(()));
        recycle(aligned);
        assert_eq!(Rc::strong_count(&count), 1);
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
