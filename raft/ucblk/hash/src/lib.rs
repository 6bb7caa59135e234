//! twox-hash is compiled into its caller. With this crate as the caller, it is optimised even in a debug build of `ucblk`.

/// The 64 bits of XXH3, without a seed.
#[inline(never)]
pub fn xxh3(bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot(bytes)
}
