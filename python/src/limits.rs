//! What the option `max_message` means for frames.

use pyo3::prelude::*;
use ucrpc::raw::wire::Limits;

use crate::errors::invalid;

/// Limits under which a message and its arrays may have so many bytes together. In Rust, a low `max_message` leaves
/// attachments at 64 MiB.
pub(crate) fn for_messages(max_message: usize) -> PyResult<Limits> {
    let mut limits = Limits::DEFAULT;
    // brpc's lengths have a sign.
    let largest = i32::MAX.cast_unsigned() - limits.max_meta_size;
    let room = u32::try_from(max_message).ok().filter(|room| *room <= largest);
    let room =
        room.ok_or_else(|| invalid(format!("max_message can be {largest} at most: send more in several calls")))?;
    limits.max_body_size = room + limits.max_meta_size;
    Ok(limits)
}
