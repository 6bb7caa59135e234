//! What the option `max_message` means for frames.

use ucrpc::raw::wire::Limits;

/// The most bytes of a message with its arrays that do not travel in pieces. brpc's lengths have a sign.
pub(crate) const MAX_FRAME: usize = i32::MAX as usize - Limits::DEFAULT.max_meta_size as usize;

/// Limits under which a message and its arrays may have so many bytes together. In Rust, a low `max_message` leaves
/// attachments at 64 MiB.
pub(crate) fn for_messages(max_message: usize) -> Limits {
    let mut limits = Limits::DEFAULT;
    limits.max_body_size = max_message.min(MAX_FRAME) as u32 + limits.max_meta_size;
    limits
}
