//! Tells whether two results of the authenticator stand for the same client.

use std::sync::Arc;

use bytes::Bytes;

use crate::call::Identity;

/// The program's comparison. It returns `None` for identities of another type.
pub(in crate::server) type Comparison = dyn Fn(&Identity, &Identity) -> Option<bool> + Send + Sync;

/// Compares identities that are plain names or numbers. `None` for other types, which need not implement `PartialEq`.
pub(super) fn compare_plain(one: &Identity, other: &Identity) -> Option<bool> {
    fn equal<I: PartialEq + 'static>(one: &Identity, other: &Identity) -> Option<bool> {
        Some(one.downcast_ref::<I>()? == other.downcast_ref::<I>()?)
    }
    macro_rules! first_of {
        ($($type:ty),*) => { None$(.or_else(|| equal::<$type>(one, other)))* };
    }
    first_of!((), String, &'static str, Box<str>, Arc<str>, Bytes, Vec<u8>)
        .or_else(|| first_of!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize))
}
