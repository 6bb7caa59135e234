//! Reads a *plain* frame: a request with nothing but names, a timeout and metadata, a successful response with nothing but a
//! message, or a stream's frame. Almost all calls consist of two such frames. Either may have an attachment, if that is exactly
//! the body of the transport's frame.
//!
//! This reports no errors. It leaves each frame that it does not recognise to [`locate`](super::locate), which reads plain frames in
//! the same way, but has to fill a whole [`Meta`].

use super::header::{FRAME_HEADER_LEN, Header};
use super::meta::SUCCESS;
use super::pb::{Reader, Writer};
use super::{
    Limits, Meta, PrpcHead, RequestMeta, ResponseMeta, RpcMeta, Signal, Step, StreamFrameMeta, UserFields, parse,
};

/// The meta of a frame within `limits` that has `body_len` bytes after `head`, if it is of this protocol: `PRPC` or else `STRM`.
#[inline(always)]
fn meta_of<'a>(head: &'a [u8], body_len: u64, is_prpc: bool, limits: &Limits) -> Option<&'a [u8]> {
    let header = Header::decode(head).filter(|header| header.is_prpc == is_prpc)?;
    let meta = head[FRAME_HEADER_LEN..].get(..header.meta as usize)?;
    (header.frame_len().checked_sub(body_len) == Some(head.len() as u64) && header.is_within(limits)).then_some(meta)
}

/// Only large frames have padding.
#[inline(always)]
fn reader_of(meta: &[u8], body_len: u64) -> Reader<'_> {
    if body_len == 0 { Reader::new(meta) } else { Reader::of_meta(meta) }
}

/// Takes the correlation id, and the length of the attachment if the frame has a body. That is an `int32`.
#[inline(always)]
fn take_id(reader: &mut Reader<'_>, body_len: u64) -> Option<i64> {
    let id = reader.take_number(4)? as i64;
    (body_len == 0 || (reader.take_number(5)? == body_len && body_len <= i32::MAX as u64)).then_some(id)
}

/// The field `response`, with the code of success.
const SUCCEEDED: [u8; 4] = [0x12, SUCCESS.len() as u8, SUCCESS[0], SUCCESS[1]];

/// A plain response.
pub(crate) struct PlainResponse {
    pub(crate) correlation_id: i64,
    pub(crate) message_at: usize,
}

impl PlainResponse {
    #[inline(always)]
    pub(crate) fn decode(head: &[u8], body_len: u64, limits: &Limits) -> Option<Self> {
        let meta = meta_of(head, body_len, true, limits)?;
        let mut reader = Reader::new(reader_of(meta, body_len).rest().strip_prefix(&SUCCEEDED)?);
        let correlation_id = take_id(&mut reader, body_len)?;
        reader.is_empty().then_some(Self { correlation_id, message_at: FRAME_HEADER_LEN + meta.len() })
    }
}

/// A valid frame of a stream, with all of its data.
pub(crate) struct PlainStreamFrame {
    pub(crate) meta: StreamFrameMeta,
    pub(crate) data_at: usize,
}

impl PlainStreamFrame {
    #[inline(always)]
    pub(crate) fn decode(frame: &[u8], limits: &Limits) -> Option<Self> {
        let meta = meta_of(frame, 0, false, limits)?;
        Some(Self { meta: StreamFrameMeta::decode(meta).ok()?, data_at: FRAME_HEADER_LEN + meta.len() })
    }
}

/// The names of a method, as a request has them. Comparing them takes the place of decoding them.
pub(crate) struct EncodedNames(Box<[u8]>);

impl EncodedNames {
    pub(crate) fn new(service_name: &str, method_name: &str) -> Self {
        let names = RequestMeta { service_name, method_name, ..RequestMeta::default() };
        let mut count = Writer::default();
        names.write(&mut count);
        let mut bytes = vec![0; count.len()];
        names.write(&mut Writer::new(&mut bytes));
        Self(bytes.into())
    }

    /// The rest of a request that begins with these names.
    #[inline(always)]
    pub(crate) fn strip_from<'a>(&self, request: &'a [u8]) -> Option<&'a [u8]> {
        request.strip_prefix(&*self.0)
    }

    #[inline]
    pub(crate) fn are(&self, names: Names<'_>) -> bool {
        split_names(&self.0).is_some_and(|(own, _)| own == names)
    }
}

/// The names of a service and of its method, which may not be UTF-8.
pub(crate) type Names<'a> = [&'a [u8]; 2];

/// The names that a request begins with, and its rest.
#[inline]
pub(crate) fn split_names(request: &[u8]) -> Option<(Names<'_>, &[u8])> {
    let mut reader = Reader::new(request);
    Some(([reader.take_bytes(1)?, reader.take_bytes(2)?], reader.rest()))
}

/// The names that the head of a request begins with. Nothing else is checked.
pub(crate) fn peek_names(head: &[u8]) -> Option<Names<'_>> {
    let header = Header::decode(head).filter(|header| header.is_prpc)?;
    let meta = head[FRAME_HEADER_LEN..].get(..header.meta as usize)?;
    Some(split_names(Reader::of_meta(meta).take_bytes(1)?)?.0)
}

/// Returns true if `head` begins a request or a successful response that has neither a signal nor a stream. With a concurrent server,
/// such a frame does not depend on those before it. An error may answer a fence, or end a stream.
pub(crate) fn is_independent(head: &[u8]) -> bool {
    let Some(header) = Header::decode(head).filter(|header| header.is_prpc) else { return false };
    let Some(bytes) = head[FRAME_HEADER_LEN..].get(..header.meta as usize) else { return false };

    let mut meta = Meta::default();
    let is_call = meta.decode(bytes, &Limits::DEFAULT).is_ok()
        && (meta.request.is_some() || meta.response.is_some_and(|response| response.error_code == 0));
    is_call && meta.signal == Signal::None && meta.stream_settings.is_none()
}

/// A plain request.
pub(crate) struct PlainRequest<'a> {
    pub(crate) correlation_id: i64,
    pub(crate) timeout_ms: Option<i32>,
    pub(crate) user_fields: UserFields<'a>,
    pub(crate) message_at: usize,
}

impl<'a> PlainRequest<'a> {
    /// Reads a request to a known method. `strip_names` gets the request's fields, and returns those after the names, and the method.
    #[inline(always)]
    pub(crate) fn decode<M>(
        head: &'a [u8],
        body_len: u64,
        limits: &Limits,
        strip_names: impl FnOnce(&'a [u8]) -> Option<(&'a [u8], M)>,
    ) -> Option<(Self, M)> {
        let meta = meta_of(head, body_len, true, limits)?;
        let mut reader = reader_of(meta, body_len);
        let request = reader.take_bytes(1)?;
        let correlation_id = take_id(&mut reader, body_len)?;
        let entries = reader.rest();
        let user_fields =
            if entries.is_empty() { UserFields::default() } else { UserFields::decode_only(entries, limits)? };
        let (rest, method) = strip_names(request)?;
        let mut rest = Reader::new(rest);
        let timeout_ms = if rest.is_empty() { None } else { Some(rest.take_number(8)? as i32) };
        let message_at = FRAME_HEADER_LEN + meta.len();
        rest.is_empty().then_some((Self { correlation_id, timeout_ms, user_fields, message_at }, method))
    }
}

/// For tests and fuzzing: returns true if `frame` is a plain one, or all of one but its attachment.
///
/// # Panics
///
/// If the full decoder reads such a frame in another way.
pub fn check_plain(frame: &[u8], limits: &Limits) -> bool {
    if let Some(PlainStreamFrame { meta, data_at }) = PlainStreamFrame::decode(frame, limits) {
        let Ok(Step::Strm(full)) = parse(frame, limits) else { panic!("a plain frame is valid") };
        assert_eq!((meta, data_at, frame.len() as u64), (full.meta, full.layout.head_len(), full.layout.frame_len()));
        return true;
    }
    let full = if let Ok(Step::Prpc(full)) = parse(frame, limits) { Some(full) } else { None };
    let body_len = Header::decode(frame).map_or(0, |header| header.frame_len().saturating_sub(frame.len() as u64));
    let own = full.as_ref().and_then(|full| full.meta.request).map(|own| (own.service_name, own.method_name));
    if let (Some(peeked), Some((service, method))) = (peek_names(frame), own) {
        assert_eq!(peeked, [service.as_bytes(), method.as_bytes()]);
    }
    let request = PlainRequest::decode(frame, body_len, limits, |request| {
        let (found, rest) = split_names(request)?;
        let mut known = [("kv.Store", "Get"), own.unwrap_or_default()].into_iter();
        let names = known.find(|names| EncodedNames::new(names.0, names.1).are(found))?;
        assert!(EncodedNames::new(names.0, names.1).strip_from(request).is_none_or(|stripped| stripped == rest));
        Some((rest, names))
    });
    let (plain, message_at) = match (request, PlainResponse::decode(frame, body_len, limits)) {
        (Some((plain, (service_name, method_name))), _) => {
            let PlainRequest { correlation_id, timeout_ms, user_fields, message_at } = plain;
            let request = Some(RequestMeta { service_name, method_name, timeout_ms, ..RequestMeta::default() });
            (RpcMeta { request, correlation_id, user_fields, ..RpcMeta::default() }, message_at)
        }
        (None, Some(PlainResponse { correlation_id, message_at })) => {
            (RpcMeta { response: Some(ResponseMeta::default()), correlation_id, ..RpcMeta::default() }, message_at)
        }
        (None, None) => return false,
    };
    let PrpcHead { layout, meta } = full.expect("a plain frame is valid");
    let plain = RpcMeta { attachment_size: body_len as i64, ..plain };
    assert_eq!((plain, message_at, frame.len()), (meta, layout.message_at(), layout.head_len()));
    true
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::wire::{MessageBuf, StreamFrameKind};

    const LIMITS: Limits = Limits::DEFAULT;

    fn any_number(random: &mut fastrand::Rng) -> i64 {
        random.i64(..) >> random.u32(..64)
    }

    /// Also checks that both encoders write the same frame.
    fn any_plain_frame(random: &mut fastrand::Rng) -> Vec<u8> {
        let text = |len| Bytes::from(vec![b'x'; len]);
        let entries: Vec<_> =
            (0..random.u8(..3)).map(|_| (text(random.usize(..20)), text(random.usize(..100)))).collect();
        let mut meta = RpcMeta { correlation_id: any_number(random), ..RpcMeta::default() };
        if random.bool() {
            let timeout_ms = random.bool().then(|| any_number(random) as i32);
            let method_name = ["Get", "GetAll"][random.usize(..2)];
            meta.request =
                Some(RequestMeta { service_name: "kv.Store", method_name, timeout_ms, ..Default::default() });
            meta.user_fields = entries.as_slice().into();
        } else {
            meta.response = Some(ResponseMeta::default());
        }
        let mut message = MessageBuf::copy_from_slice(&text(random.usize(..8)), 0);
        let frame = message.place_short(&meta, &LIMITS).expect("a short frame").to_vec();
        assert_eq!(frame, message.into_head(&meta, 0, &LIMITS).unwrap().bytes);
        frame
    }

    fn any_stream_frame(random: &mut fastrand::Rng) -> Vec<u8> {
        let kind = [StreamFrameKind::Data, StreamFrameKind::Feedback, StreamFrameKind::End][random.usize(..3)];
        let mut meta = StreamFrameMeta::new(kind, any_number(random), random.bool().then(|| any_number(random)));
        meta.consumed_size = (kind == StreamFrameKind::Feedback).then(|| any_number(random));
        let data = vec![b'x'; random.usize(..8)];
        [&meta.encode_head(data.len(), &LIMITS).unwrap()[..], &data].concat()
    }

    #[test]
    fn plain_frames_are_recognised_and_changed_ones_are_read_as_the_full_decoder_reads_them() {
        let mut random = fastrand::Rng::with_seed(47);
        let mut recognised = 0;
        for _ in 0..50_000 {
            let mut frame = match random.u8(..3) {
                0 => any_stream_frame(&mut random),
                1 => any_plain_frame(&mut random),
                _ => enlarged(&any_plain_frame(&mut random)).to_vec(),
            };
            assert!(check_plain(&frame, &LIMITS), "{frame:x?}");
            for _ in 0..random.u8(1..3) {
                let at = random.usize(..frame.len());
                frame[at] = if random.bool() { random.u8(..) } else { frame[at] ^ 1 << random.u8(..8) };
            }
            recognised += usize::from(check_plain(&frame, &LIMITS));
        }
        assert!((5_000..45_000).contains(&recognised), "both outcomes are tested: {recognised}");
    }

    /// The head of a frame like this one, but with so much data that it is padded if its meta is short.
    fn enlarged(frame: &[u8]) -> Bytes {
        match parse(frame, &LIMITS) {
            Ok(Step::Prpc(head)) => {
                MessageBuf::with_capacity(0, 0).into_head(&head.meta, 1 << 20, &LIMITS).unwrap().bytes
            }
            Ok(Step::Strm(head)) => head.meta.encode_head(1 << 20, &LIMITS).unwrap(),
            _ => panic!("a valid frame"),
        }
    }

    #[test]
    fn padding_is_skipped_as_any_unknown_field_is() {
        /// The field 2033, which leaves all others to the decoders' loops.
        const UNKNOWN: [u8; 3] = [0x8a, 0x7f, 0];

        let mut random = fastrand::Rng::with_seed(93);
        let mut padded = 0;
        for _ in 0..20_000 {
            let small = if random.u8(..3) == 0 { any_stream_frame(&mut random) } else { any_plain_frame(&mut random) };
            let head = enlarged(&small);
            assert_eq!(peek_names(&head), peek_names(&small));
            let id = |head, body_len| PlainResponse::decode(head, body_len, &LIMITS).map(|plain| plain.correlation_id);
            assert_eq!(id(&head, 1 << 20), id(&small, 0));
            assert_eq!([0, (1 << 20) - 1, (1 << 20) + 1, u64::MAX].map(|wrong| id(&head, wrong)), [None; 4]);

            let mut meta = head[FRAME_HEADER_LEN..].to_vec();
            assert_eq!(Reader::of_meta(&meta).rest()[0], small[FRAME_HEADER_LEN]);
            padded += usize::from(meta[0] != small[FRAME_HEADER_LEN]);

            let (anywhere, in_front) = (random.usize(..meta.len()), random.usize(..3));
            match random.u8(..4) {
                0 => meta[anywhere] = random.u8(..),
                1 => meta[in_front] = random.u8(..),
                2 => meta.truncate(anywhere),
                _ => {}
            }
            let slow = [&UNKNOWN[..], &meta].concat();
            assert_eq!(RpcMeta::decode(&meta, &LIMITS), RpcMeta::decode(&slow, &LIMITS), "{meta:x?}");
            assert_eq!(StreamFrameMeta::decode(&meta), StreamFrameMeta::decode(&slow), "{meta:x?}");
        }
        assert!(padded > 10_000, "{padded}");
    }

    #[test]
    fn only_calls_without_a_signal_a_stream_or_an_error_are_independent() {
        let mut random = fastrand::Rng::with_seed(3);
        for _ in 0..100 {
            let frame = any_plain_frame(&mut random);
            assert!(is_independent(&frame) && is_independent(&enlarged(&frame)));
            assert!(!is_independent(&frame[..FRAME_HEADER_LEN + 1]) && !is_independent(&any_stream_frame(&mut random)));
        }

        let request = Some(RequestMeta::default());
        let others = [
            RpcMeta::default(),
            RpcMeta { signal: Signal::Cancel, ..RpcMeta::default() },
            RpcMeta { request, signal: Signal::Hello, ..RpcMeta::default() },
            RpcMeta { request, stream_settings: Some(Default::default()), ..RpcMeta::default() },
            RpcMeta { response: Some(ResponseMeta { error_code: 1, ..Default::default() }), ..RpcMeta::default() },
        ];
        for meta in others {
            let head = MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &LIMITS).unwrap();
            assert!(!is_independent(&head.bytes), "{meta:?}");
        }
    }

    #[test]
    fn a_frame_is_plain_exactly_up_to_each_limit() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1_000 {
            let frame = any_plain_frame(&mut random);
            let Ok(Step::Prpc(PrpcHead { layout, meta })) = parse(&frame, &LIMITS) else { panic!("a valid frame") };
            let exact = Limits {
                max_body_size: layout.meta_len + layout.message_len,
                max_meta_size: layout.meta_len,
                max_user_fields: meta.user_fields.len(),
                ..LIMITS
            };
            assert!(check_plain(&frame, &exact));
            assert!(!check_plain(&frame, &Limits { max_body_size: exact.max_body_size - 1, ..exact }));
            assert!(!check_plain(&frame, &Limits { max_meta_size: exact.max_meta_size - 1, ..exact }));
            if let Some(max_user_fields) = exact.max_user_fields.checked_sub(1) {
                assert!(!check_plain(&frame, &Limits { max_user_fields, ..exact }));
            }
        }
    }

    #[test]
    fn a_frame_of_a_stream_is_plain_only_if_it_is_whole_and_within_the_limits() {
        let mut random = fastrand::Rng::with_seed(2);
        for _ in 0..1_000 {
            let frame = any_stream_frame(&mut random);
            let Header { body, meta, .. } = Header::decode(&frame).unwrap();
            let exact = Limits { max_body_size: body, max_meta_size: meta, ..LIMITS };
            assert!(check_plain(&frame, &exact));
            assert!(!check_plain(&frame, &Limits { max_body_size: body - 1, ..exact }));
            assert!(!check_plain(&frame, &Limits { max_meta_size: meta - 1, ..exact }));
            assert!(!check_plain(&frame[..frame.len() - 1], &LIMITS));
            assert!(!check_plain(&[&frame[..], b"x"].concat(), &LIMITS));
        }
    }
}
