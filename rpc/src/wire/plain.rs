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

/// If `bytes` begin with the meta of a call without an attachment, returns where its message starts and how long it is.
/// Whoever takes the frame apart decodes the meta, and refuses an invalid one. This saves decoding it twice.
pub(crate) fn lone_message(bytes: &[u8], limits: &Limits) -> Option<(usize, u32)> {
    let header: &[u8; FRAME_HEADER_LEN] = bytes.first_chunk()?;
    let (body_size, meta_size) = sizes(header, limits)?;
    let message_at = FRAME_HEADER_LEN + meta_size as usize;
    let mut fields = Reader::new(bytes.get(FRAME_HEADER_LEN..message_at)?);
    while let Some(field) = fields.field().ok()? {
        match field.wire_type {
            _ if field.number == ATTACHMENT => return None,
            VARINT => drop(fields.varint().ok()?),
            LEN => drop(fields.bytes().ok()?),
            _ => return None,
        }
    }
    Some((message_at, body_size.checked_sub(meta_size)?))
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
    back.varint(value);
    back.put(&[tag]);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::RequestMeta;
    use crate::wire::{Head, MessageBuf, ResponseMeta, RpcMeta, Step, parse};

    const LIMITS: Limits = Limits::DEFAULT;
    const IDS: [i64; 9] = [0, 1, 127, 128, 1 << 20, (1 << 34) - 1, i64::MAX, -1, i64::MIN];

    fn general(id: i64, message: &[u8]) -> Head {
        let meta = RpcMeta { response: Some(ResponseMeta::default()), correlation_id: id, ..RpcMeta::default() };
        MessageBuf::copy_from_slice(message, 0).into_head(&meta, 0, &LIMITS).expect("within limits")
    }

    #[test]
    fn large_frames_take_the_shortcuts_with_their_padding() {
        let (message, mut names) = (|| MessageBuf::copy_from_slice(&[7; 20_000], 2), Names::default());
        names.set("S", "M");
        assert!(names.are("S", "M") && !names.are("S", "N") && !names.are("", "M"));
        let request = PlainMeta { correlation_id: 5, request: Some(("S", "M", Number::timeout(None))) };
        let request = message().plain_head(request, &LIMITS).expect("room").bytes;
        assert_eq!(
            plain_request(&request, 0, &names, &LIMITS),
            Some(PlainRequest { correlation_id: 5, timeout_ms: None, message_at: 64 })
        );
        let response =
            message().plain_head(PlainMeta { correlation_id: 5, request: None }, &LIMITS).expect("room").bytes;
        assert_eq!(plain_response(&response, 0, &LIMITS), Some((5, 64)));
    }

    #[test]
    fn numbers_of_every_length_are_written_as_prost_writes_them() {
        let mut random = fastrand::Rng::with_seed(1);
        for bit in 0..64 {
            for value in [(1 << bit) - 1, 1 << bit, random.u64(..) >> bit] {
                let (mut room, mut wanted) = ([0xaa; 16], vec![ID]);
                prost::encoding::encode_varint(value, &mut wanted);
                let left = put_number(&mut room, ID, value).expect("room").len();
                assert_eq!(room[left..], wanted, "{value:#x}");
                assert_eq!(last_number(&room, wanted.len(), ID), Some(value));
            }
        }
    }

    #[test]
    fn both_ways_write_the_same_bytes_and_read_them_alike() {
        for (id, len) in IDS.into_iter().flat_map(|id| [0, 1, 64, 5000].map(|len| (id, len))) {
            let message = vec![len as u8; len];
            let head = general(id, &message);
            let plain = MessageBuf::copy_from_slice(&message, 0)
                .plain_head(PlainMeta { correlation_id: id, request: None }, &LIMITS)
                .expect("room");
            assert_eq!(plain, head);
            let Ok(Step::Prpc(parsed)) = parse(&head.bytes, &LIMITS) else { panic!("no frame") };
            let at = parsed.layout.message_at();
            for cut in [at, at + len / 2, head.len()] {
                assert_eq!(plain_response(&head.bytes[..cut], head.len() - cut, &LIMITS), Some((id, at)));
            }
        }
    }

    #[test]
    fn only_a_whole_frame_of_that_kind_within_limits_is_one() {
        let frame = general(77, b"message").bytes;
        for len in 0..frame.len() {
            assert_eq!(plain_response(&frame[..len], 0, &LIMITS), None, "cut at {len}");
        }
        assert_eq!(plain_response(&[&frame[..], b"x"].concat(), 0, &LIMITS), None);
        for at in 0..FRAME_HEADER_LEN + START.len() {
            let mut other = frame.to_vec();
            other[at] ^= 1;
            assert_eq!(plain_response(&other, 0, &LIMITS), None, "byte {at}");
        }
        let narrow = |limits: Limits| plain_response(&frame, 0, &limits).is_none();
        assert!(narrow(Limits { max_body_size: frame.len() as u32 - 13, ..LIMITS }));
        assert!(narrow(Limits { max_meta_size: START.len() as u32, ..LIMITS }));
        let refused = |limits| {
            MessageBuf::copy_from_slice(b"message", 0)
                .plain_head(PlainMeta { correlation_id: 77, request: None }, &limits)
                .is_none()
        };
        assert!(refused(Limits { max_body_size: 12, ..LIMITS }) && refused(Limits { max_meta_size: 5, ..LIMITS }));
    }

    const ECHO: (&str, &str) = ("test.EchoService", "Echo");

    fn names((service, method): (&str, &str)) -> Names {
        let mut names = Names::default();
        names.set(service, method);
        names
    }

    fn request(timeout_ms: Option<i32>) -> RequestMeta<'static> {
        RequestMeta { service_name: ECHO.0, method_name: ECHO.1, timeout_ms, ..RequestMeta::default() }
    }

    /// A frame as the general encoder writes it.
    fn frame_of(request: RequestMeta<'_>, more: RpcMeta<'_>) -> Vec<u8> {
        let meta = RpcMeta { request: Some(request), ..more };
        MessageBuf::copy_from_slice(b"message", 99).into_head(&meta, 0, &LIMITS).expect("within limits").bytes.to_vec()
    }

    #[test]
    fn both_ways_write_the_same_requests_and_read_them_alike() {
        for (id, timeout_ms) in
            IDS.into_iter().flat_map(|id| [None, Some(0), Some(200), Some(i32::MAX)].map(|t| (id, t)))
        {
            let frame = frame_of(request(timeout_ms), RpcMeta { correlation_id: id, ..RpcMeta::default() });
            let meta = PlainMeta { correlation_id: id, request: Some((ECHO.0, ECHO.1, Number::timeout(timeout_ms))) };
            let mut message = MessageBuf::copy_from_slice(b"message", 99);
            assert_eq!(message.plain_head(meta, &LIMITS).expect("room").bytes, frame);
            assert_eq!(message.small_frame(meta, &LIMITS), Some(&frame[..]));
            let expected = PlainRequest { correlation_id: id, timeout_ms, message_at: frame.len() - 7 };
            assert_eq!(plain_request(&frame, 0, &names(ECHO), &LIMITS), Some(expected));
        }
    }

    #[test]
    fn requests_with_other_names_or_more_fields_go_the_general_way() {
        let frame = frame_of(request(Some(5)), RpcMeta::default());
        let long = "x".repeat(128);
        for other in [("", ""), (ECHO.0, "Ech"), (ECHO.0, "Echo2"), ("test.Echo", "ServiceEcho"), (ECHO.0, &long)] {
            assert_eq!(plain_request(&frame, 0, &names(other), &LIMITS), None, "{other:?}");
        }
        assert_eq!(plain_request(&frame, 0, &Names::default(), &LIMITS), None);
        let plain = RpcMeta::default();
        for (request, more) in [
            (RequestMeta { log_id: Some(1), ..request(None) }, plain.clone()),
            (RequestMeta { request_id: Some(b"id"), ..request(None) }, plain.clone()),
            (RequestMeta { trace_id: Some(1), ..request(Some(5)) }, plain.clone()),
            (request(None), RpcMeta { compress_type: 1, ..plain.clone() }),
            (request(None), RpcMeta { checksum_type: 1, ..plain.clone() }),
            (request(None), RpcMeta { authentication_data: Some(b"token"), ..plain.clone() }),
            (request(None), RpcMeta { signal: crate::wire::Signal::Hello, ..plain.clone() }),
        ] {
            assert_eq!(plain_request(&frame_of(request, more.clone()), 0, &names(ECHO), &LIMITS), None, "{more:?}");
        }
    }

    #[test]
    fn a_message_with_an_attachment_is_not_alone() {
        let frame = frame_of(request(Some(5)), RpcMeta { correlation_id: 9, ..RpcMeta::default() });
        let message_at = frame.len() - 7;
        assert_eq!(lone_message(&frame[..message_at], &LIMITS), Some((message_at, 7)));
        assert_eq!(lone_message(&frame[..message_at - 1], &LIMITS), None, "the meta is not complete");
        assert_eq!(lone_message(&frame, &Limits { max_body_size: 9, ..LIMITS }), None);
        let meta = RpcMeta { request: Some(request(None)), ..RpcMeta::default() };
        let attached = MessageBuf::copy_from_slice(b"message", 99).into_head(&meta, 5, &LIMITS).expect("within limits");
        assert_eq!(lone_message(&attached.bytes, &LIMITS), None);
    }

    proptest::proptest! {
        /// Whatever the shortcut accepts means the same to the decoder.
        #[test]
        fn the_shortcut_never_contradicts_the_decoder(
            id: i64, timeout: Option<i32>, changes in proptest::collection::vec((0_usize..45, proptest::num::u8::ANY), 0..3),
        ) {
            let mut frame = frame_of(request(timeout), RpcMeta { correlation_id: id, ..RpcMeta::default() });
            changes.iter().for_each(|(at, byte)| frame[*at] = *byte);
            if let Some(found) = plain_request(&frame, 0, &names(ECHO), &LIMITS) {
                let Ok(Step::Prpc(parsed)) = parse(&frame, &LIMITS) else { panic!("the decoder refuses {frame:02x?}") };
                let meta = RpcMeta { request: Some(request(found.timeout_ms)), correlation_id: found.correlation_id, ..RpcMeta::default() };
                assert_eq!((parsed.meta, parsed.layout.message_at()), (meta, found.message_at));
            }
        }
    }

    #[test]
    fn other_metas_go_the_general_way() {
        let response = Some(ResponseMeta::default());
        let plain = RpcMeta { response, correlation_id: 5, ..RpcMeta::default() };
        let failed = Some(ResponseMeta { error_code: 112, error_text: b"busy", handler_ran: false });
        let others = [
            RpcMeta { response: failed, ..plain.clone() },
            RpcMeta { compress_type: 1, ..plain.clone() },
            RpcMeta { checksum_type: 1, ..plain.clone() },
            RpcMeta { signal: crate::wire::Signal::Hello, ..plain.clone() },
            RpcMeta { response: None, ..plain.clone() },
        ];
        for meta in others {
            let head = MessageBuf::copy_from_slice(b"m", 8).into_head(&meta, 0, &LIMITS).expect("within limits");
            assert_eq!(plain_response(&head.bytes, 0, &LIMITS), None, "{meta:?}");
        }
    }
}
