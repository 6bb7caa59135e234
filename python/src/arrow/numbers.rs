//! Offsets and indices, which have 1 to 8 bytes in the host's order.

use std::ops::Range;

/// Where the lowest `width` bytes of a `u64` lie.
const fn lowest(width: usize) -> Range<usize> {
    if cfg!(target_endian = "big") { 8 - width..8 } else { 0..width }
}

/// Reads a number as unsigned.
#[inline]
pub(super) fn read(bytes: &[u8]) -> usize {
    let mut whole = [0; 8];
    whole[lowest(bytes.len())].copy_from_slice(bytes);
    u64::from_ne_bytes(whole) as usize
}

#[inline]
pub(super) fn bytes_of<const WIDTH: usize>(number: usize) -> [u8; WIDTH] {
    let mut bytes = [0; WIDTH];
    bytes.copy_from_slice(&(number as u64).to_ne_bytes()[lowest(WIDTH)]);
    bytes
}

pub(super) fn push(numbers: &mut Vec<u8>, width: usize, number: usize) {
    numbers.extend_from_slice(&(number as u64).to_ne_bytes()[lowest(width)]);
}

/// The number of values of a signed type that are not negative.
pub(super) fn limit(width: usize) -> usize {
    1 << (8 * width - 1)
}

/// Reads an item of a list of signed numbers. Returns `None` if it is missing or negative.
pub(crate) fn number_at(numbers: &[u8], width: usize, at: usize) -> Option<usize> {
    numbers.get(at * width..(at + 1) * width).map(read).filter(|number| *number < limit(width))
}
