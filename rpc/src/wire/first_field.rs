//! A `fixed64` at the start of a meta. It can be added to a finished frame and read from its first 22 bytes, and decoders skip it.

use bytes::{BufMut, Bytes};
use ucrpc_transport::__private::small;

use super::header::{FRAME_HEADER_LEN, Header};

const FIELD_LEN: u32 = 10;

/// Returns `head` with the field. `None` if it has no header, or the frame would be too long for one.
pub(super) fn insert(head: &[u8], tag: [u8; 2], value: u64) -> Option<Bytes> {
    let header = Header::decode(head)?;
    let (body, meta) = (header.body.checked_add(FIELD_LEN)?, header.meta.checked_add(FIELD_LEN)?);

    let mut out = small::buffer(head.len() + FIELD_LEN as usize);
    out.put_slice(Header { body, meta, ..header }.encode().as_flattened());
    out.put_slice(&tag);
    out.put_u64_le(value);
    out.put_slice(&head[FRAME_HEADER_LEN..]);
    Some(out.freeze())
}

/// Returns the header of a frame that begins with these `bytes`, and the value of the field if the meta begins with it.
pub(super) fn read(bytes: &[u8], tag: [u8; 2]) -> Option<(Header, u64)> {
    let header = Header::decode(bytes).filter(|header| header.meta >= FIELD_LEN)?;
    let value = bytes[FRAME_HEADER_LEN..].strip_prefix(&tag)?.first_chunk()?;
    Some((header, u64::from_le_bytes(*value)))
}
