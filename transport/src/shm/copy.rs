//! Copies into memory that another process reads, and out of memory that another process may be writing.
//!
//! Rust promises that nobody changes the bytes behind a `&[u8]`, and the compiler relies on it. A peer can break that promise
//! whenever it likes. So no reference ever points into its memory: the bytes are read once, with accesses that the compiler
//! must leave as they are, into memory of our own. A peer that writes at the same time only makes us see nonsense, which it
//! could have sent as well.
//!
//! Large messages begin in the middle of a page, because some processors copy slowly between nearly equal offsets. A
//! body whose length is a multiple of the page size is page-aligned all the same, because `O_DIRECT` needs that.

use crate::memory::COPY_PIECE as PIECE;

/// From this length on, the processor's own copy loop is faster than blocks.
#[cfg(all(target_arch = "x86_64", not(miri)))]
const LONG: usize = PIECE + 1;

/// True if `to` lies 1 to 31 bytes further in its page than `from`. On some processors, among them AMD's Zen 3, `rep movsb`
/// then takes 5 to 15 times as long.
#[inline]
fn is_slow(from: *const u8, to: *const u8) -> bool {
    (1..32).contains(&(to.addr().wrapping_sub(from.addr()) % 4096))
}

/// Copies all bytes.
///
/// # Safety
///
/// `to` is writable for the length of `bytes`, which lie elsewhere. Nobody else in this process uses it.
#[inline]
pub(super) unsafe fn copy_in(bytes: &[u8], to: *mut u8) {
    if bytes.len() <= PIECE || !is_slow(bytes.as_ptr(), to) {
        // SAFETY: by contract.
        return unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len()) };
    }
    let mut at = 0;
    for bytes in bytes.chunks(PIECE) {
        // SAFETY: by contract. The pieces together are as long as all bytes.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), to.add(at), bytes.len()) };
        at += bytes.len();
    }
}

/// Copies `len` bytes.
///
/// # Safety
///
/// `from` is readable and `to` writable for `len` bytes, and they do not overlap. Other processes may write to `from`;
/// nobody in this process does.
#[inline]
pub(super) unsafe fn copy_out(from: *const u8, to: *mut u8, len: usize) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    if len >= LONG && !is_slow(from, to) {
        // SAFETY: by contract. The direction flag is clear whenever Rust code runs. The compiler must assume that
        // the block accesses any memory.
        unsafe {
            std::arch::asm!(
                "rep movsb",
                inout("rcx") len => _,
                inout("rsi") from => _,
                inout("rdi") to => _,
                options(nostack, preserves_flags)
            );
        }
        return;
    }
    // A `u128` would take two loads there.
    #[cfg(target_arch = "x86_64")]
    type Wide = std::arch::x86_64::__m128i;
    #[cfg(not(target_arch = "x86_64"))]
    type Wide = u128;
    #[repr(C, packed)]
    struct Block(Wide);
    #[repr(C, packed)]
    struct Word(u64);
    // SAFETY: by contract: every block and byte below ends within `len`. A packed block may lie at any address.
    unsafe {
        let block = |at| to.add(at).cast::<Block>().write(from.add(at).cast::<Block>().read_volatile());
        if len == size_of::<Word>() {
            return to.cast::<Word>().write(from.cast::<Word>().read_volatile());
        }
        let Some(last) = len.checked_sub(size_of::<Block>()) else {
            return (0..len).for_each(|at| to.add(at).write(from.add(at).read_volatile()));
        };
        let mut at = 0;
        while at + 3 * size_of::<Block>() < last {
            (0..4).for_each(|number| block(at + number * size_of::<Block>()));
            at += 4 * size_of::<Block>();
        }
        while at < last {
            block(at);
            at += size_of::<Block>();
        }
        // It may overlap the one before. Nobody has looked at those bytes yet.
        block(last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_and_alignment_is_copied_and_nothing_around_it() {
        let source: Vec<u8> = (0..2000_u32).map(|n| (n * 31 + 7) as u8).collect();
        let longest = if cfg!(miri) { 40 } else { 700 };
        for len in (0..if cfg!(miri) { 40 } else { 150 }).chain([255, 256, 257, longest]) {
            for (skip, into) in (0..9).flat_map(|skip| (0..3).map(move |into| (skip, into))) {
                let mut target = vec![0xaa; len + 16];
                // SAFETY: both ranges are inside their vectors.
                unsafe { copy_out(source.as_ptr().add(skip), target.as_mut_ptr().add(into), len) };
                assert_eq!(target[into..into + len], source[skip..skip + len]);
                assert!(target[..into].iter().chain(&target[into + len..]).all(|&byte| byte == 0xaa));
            }
        }
    }

    #[test]
    fn all_bytes_are_copied_in_and_out_where_the_processor_is_slow() {
        let len = if cfg!(miri) { 300 } else { 3 * PIECE + 5 };
        let source: Vec<u8> = (0..len).map(|n| (n * 31 + n / 256) as u8).collect();
        let (mut shared, mut target) = (vec![0; len + 2 * 4096], vec![0; len + 2 * 4096]);
        for distance in [0, 1, 16, 31, 32] {
            let behind =
                |from: &[u8], to: &[u8]| (from.as_ptr().addr() + distance).wrapping_sub(to.as_ptr().addr()) % 4096;
            let place = behind(&source, &shared);
            // SAFETY: both ranges are inside their vectors.
            unsafe { copy_in(&source, shared.as_mut_ptr().add(place)) };
            assert!(shared[place..place + len] == source, "{distance}");
            let back = behind(&shared[place..], &target);
            // SAFETY: as above.
            unsafe { copy_out(shared.as_ptr().add(place), target.as_mut_ptr().add(back), len) };
            assert!(target[back..back + len] == source, "{distance}");
        }
    }
}
