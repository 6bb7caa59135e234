//! Shortcuts for the frames of nearly all calls.
//!
//! The most common response has success, an id and a message. Its meta consists of five known bytes and a number, so one
//! comparison replaces the decoder. The most common request has names, perhaps a timeout, an id and a message. A server
//! compares its names with those of the last methods, and then need not look up the method.

use super::pb::{Back, LEN, Reader, Sink as _, VARINT, signed, skip_padding};
use super::{FRAME_HEADER_LEN, Limits, PRPC_MAGIC};

/// `response { error_code: 0 }`.
const START: [u8; 4] = [0x12, 2, 0x08, 0];

/// The tags of `correlation_id` and `request`.
const ID: u8 = 0x20;
const REQUEST: u8 = 0x0a;
/// The number of the field `attachment_size`.
const ATTACHMENT: u32 = 5;
/// The tags of a request's `service_name`, `method_name` and `timeout_ms`.
const SERVICE: u8 = 0x0a;
const METHOD: u8 = 0x12;
const TIMEOUT: u8 = 0x40;

/// The sizes in the header of a call's frame, of meta with payload and of the meta alone, if they are within `limits`.
#[inline]
fn sizes(header: &[u8; FRAME_HEADER_LEN], limits: &Limits) -> Option<(u32, u32)> {
    let [p, r, p2, c, b0, b1, b2, b3, m0, m1, m2, m3] = *header;
    let body_size = u32::from_be_bytes([b0, b1, b2, b3]);
    let meta_size = u32::from_be_bytes([m0, m1, m2, m3]);
    let fit = [p, r, p2, c] == PRPC_MAGIC && body_size <= limits.max_body_size && meta_size <= limits.max_meta_size;
    fit.then_some((body_size, meta_size))
}

/// Returns the meta if `head`, with `body` more bytes, is the whole frame of a call within `limits`.
#[inline(always)]
fn meta<'a>(head: &'a [u8], body: usize, limits: &Limits) -> Option<&'a [u8]> {
    let (header, payload) = head.split_first_chunk()?;
    let (body_size, meta_size) = sizes(header, limits)?;
    if payload.len() + body != body_size as usize {
        return None;
    }
    payload.get(..meta_size as usize)
}

/// If `head`, with `body` more bytes, is such a response within `limits`, returns its id and where the message starts.
/// Otherwise use [`super::parse()`].
#[inline(always)]
pub(crate) fn plain_response(head: &[u8], body: usize, limits: &Limits) -> Option<(i64, usize)> {
    let meta = meta(head, body, limits)?;
    let id = skip_padding(meta)?.strip_prefix(&START)?.len();
    let message_at = FRAME_HEADER_LEN + meta.len();
    Some((last_number(&head[..message_at], id, ID)? as i64, message_at))
}

/// The number in the last `len` bytes, if those are one field with this tag. It undoes [`put_number`].
#[inline(always)]
fn last_number(bytes: &[u8], len: usize, tag: u8) -> Option<u64> {
    let (2..=8, Some(word)) = (len, bytes.last_chunk()) else { return long_number(&bytes[bytes.len() - len..], tag) };
    // After this, the marks of a whole varint are all zero.
    let word = (u64::from_le_bytes(*word) ^ MORE >> 8) >> (64 - 8 * len);
    if word & (MORE | 0xff) != u64::from(tag ^ 0x80) {
        return None;
    }
    let bytes = word >> 8;
    let quarters = bytes - ((bytes & !EIGHTHS) >> 1);
    let halves = quarters - 3 * ((quarters & !QUARTERS) >> 2);
    Some(u64::from(halves as u32) | (halves >> 32) << 28)
}

#[cold]
fn long_number(field: &[u8], tag: u8) -> Option<u64> {
    let mut number = Reader::new(field.strip_prefix(&[tag])?);
    number.varint().ok().filter(|_| number.is_empty())
}

/// Writes `bytes` to the end of `room`, and returns the rest of the room.
#[inline(always)]
pub(super) fn put<'a>(room: &'a mut [u8], bytes: &[u8]) -> Option<&'a mut [u8]> {
    let (rest, end) = room.split_at_mut(room.len().checked_sub(bytes.len())?);
    end.copy_from_slice(bytes);
    Some(rest)
}

/// A tag and a number, encoded at the end of one word.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Number {
    word: u64,
    len: u8,
}

impl Number {
    /// `value` has at most 49 bits.
    #[inline(always)]
    fn new(tag: u8, value: u64) -> Self {
        // Each seven bits go to a byte of their own, and all bytes but the last are marked.
        let len = (value | 1).ilog2() * 37 / 256 + 2;
        let halves = value & 0x0fff_ffff | (value >> 28) << 32;
        let quarters = halves + 3 * (halves & !QUARTERS);
        let bytes = quarters + (quarters & !EIGHTHS);
        Self { word: (bytes << 8 | u64::from(tag ^ 0x80)) << (64 - 8 * len) ^ MORE >> 8, len: len as u8 }
    }

    /// The field for a timeout, which is not negative.
    #[inline]
    pub(crate) fn timeout(ms: Option<i32>) -> Self {
        ms.map_or_else(Self::default, |ms| Self::new(TIMEOUT, ms.unsigned_abs().into()))
    }

    /// Does the same as [`put`].
    #[inline(always)]
    fn put(self, room: &mut [u8]) -> Option<&mut [u8]> {
        *room.last_chunk_mut()? = self.word.to_le_bytes();
        let left = room.len() - usize::from(self.len);
        room.get_mut(..left)
    }
}

/// Does the same as [`put`] for a tag and any number.
#[inline(always)]
fn put_number(room: &mut [u8], tag: u8, value: u64) -> Option<&mut [u8]> {
    if value >> 49 == 0 { Number::new(tag, value).put(room) } else { put_long_number(room, tag, value) }
}

#[cold]
fn put_long_number(room: &mut [u8], tag: u8, value: u64) -> Option<&mut [u8]> {
    let mut back = Back::new(room);
    back.tagged(tag.into(), value);
    let len = back.len();
    room.len().checked_sub(len).map(|left| &mut room[..left])
}

/// The bits of a varint that say that another byte follows.
const MORE: u64 = 0x8080_8080_8080_8080;
/// The lower 14 bits of each half of a word, and the lower 7 bits of each quarter.
const QUARTERS: u64 = 0x0000_3fff_0000_3fff;
const EIGHTHS: u64 = 0x007f_007f_007f_007f;

/// The names of a request as they are on the wire.
#[derive(Debug, Default)]
pub(crate) struct Names(Vec<u8>);

impl Names {
    /// Returns true if these are the names.
    pub(crate) fn are(&self, service: &str, method: &str) -> bool {
        let Some(([_, len], rest)) = self.0.split_first_chunk() else { return false };
        let (first, rest) = rest.split_at(usize::from(*len));
        first == service.as_bytes() && rest[2..] == *method.as_bytes()
    }

    /// Replaces the names. Forgets them if one is longer than 127 bytes.
    pub(crate) fn set(&mut self, service: &str, method: &str) {
        self.0.clear();
        for (tag, name) in [(SERVICE, service), (METHOD, method)] {
            match u8::try_from(name.len()) {
                Ok(len) if len < 0x80 => self.0.extend_from_slice(&[tag, len]),
                _ => return self.0.clear(),
            }
            self.0.extend_from_slice(name.as_bytes());
        }
    }
}

/// What differs between two requests with the same names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PlainRequest {
    pub(crate) correlation_id: i64,
    pub(crate) timeout_ms: Option<i32>,
    pub(crate) message_at: usize,
}

/// If `head`, with `body` more bytes, is such a request within `limits` and has these names, returns the rest. Otherwise
/// use [`super::parse()`].
#[inline(always)]
pub(crate) fn plain_request(head: &[u8], body: usize, names: &Names, limits: &Limits) -> Option<PlainRequest> {
    let meta = meta(head, body, limits)?;
    let [REQUEST, len @ ..0x80, fields @ ..] = skip_padding(meta)? else { return None };
    let (request, id) = fields.split_at_checked(usize::from(*len))?;
    let timeout = request.strip_prefix(&names.0[..]).filter(|_| !names.0.is_empty())?.len();
    let message_at = FRAME_HEADER_LEN + meta.len();
    let timeout_ms =
        if timeout > 0 { Some(last_number(&head[..message_at - id.len()], timeout, TIMEOUT)? as i32) } else { None };
    Some(PlainRequest {
        correlation_id: last_number(&head[..message_at], id.len(), ID)? as i64,
        timeout_ms,
        message_at,
    })
}

/// The meta of such a request or response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PlainMeta<'a> {
    pub(crate) correlation_id: i64,
    /// The service, the method and the timeout. `None` for a response.
    pub(crate) request: Option<(&'a str, &'a str, Number)>,
}

impl PlainMeta<'_> {
    /// Writes it to the end of `room`, and returns the rest of the room. `None` if the names are very long.
    #[inline(always)]
    pub(super) fn write(self, room: &mut [u8]) -> Option<&mut [u8]> {
        let room = put_number(room, ID, signed(self.correlation_id))?;
        let Some((service, method, timeout)) = self.request else { return put(room, &START) };
        // If the length of all fits into one byte, so do those of the names.
        let len = i8::try_from(2 + service.len() + 2 + method.len() + usize::from(timeout.len)).ok()?;
        let room = put(put(timeout.put(room)?, method.as_bytes())?, &[METHOD, method.len() as u8])?;
        put(put(room, service.as_bytes())?, &[REQUEST, len as u8, SERVICE, service.len() as u8])
    }
}
