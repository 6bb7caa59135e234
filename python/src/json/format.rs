//! The keys of references, and the header of a message with packed values.

use pyo3::prelude::*;

pub(super) const ARRAY: &str = "$array";
pub(super) const BYTES: &str = "$bytes";

/// The first byte of a message with packed values. No text in UTF-8 has it, so a reader of plain JSON fails at once.
pub(super) const START: u8 = 0xff;

/// The length of `START` and of the `u64` after it, which counts the bytes of the packed values.
pub(crate) const HEADER: usize = 9;

/// Where the JSON begins in a message that begins with `header`. The result may lie beyond the end of a malformed message.
pub(crate) fn text_offset(header: &[u8]) -> usize {
    match header.split_first() {
        Some((&START, rest)) => rest
            .first_chunk()
            .and_then(|len| usize::try_from(u64::from_le_bytes(*len)).ok())
            .map_or(usize::MAX, |len| len.saturating_add(HEADER)),
        _ => 0,
    }
}

/// Where the JSON of a message begins. A message that ends within its packed values has none, so this is its length.
#[pyfunction]
pub(crate) fn text_start(message: &[u8]) -> usize {
    text_offset(message).min(message.len())
}
