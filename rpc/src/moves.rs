//! Two ways to keep the compiler from calling a destructor that has nothing to do. It rarely inlines one, and it copies the values
//! around such a call, so each use saves a call 10 to 40 instructions.

/// Drops an option that is `None` in most calls.
#[inline(always)]
pub(crate) fn drop_rare<T>(value: Option<T>) {
    if let Some(value) = value {
        drop(value);
    }
}

/// Puts a value into an option that is empty.
#[inline(always)]
pub(crate) fn fill<T>(empty: &mut Option<T>, value: T) -> &mut T {
    debug_assert!(empty.is_none(), "the former value would leak");
    std::mem::forget(empty.replace(value));
    empty.as_mut().expect("it was just filled")
}
