//! Writing a frame's head: header, meta and message in one contiguous buffer.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use ucrpc_transport::gather::{Gather, LARGE, Memory};
use ucrpc_transport::small;

use super::pb::{Back, Sink as _, padding, write_padding};
use super::{EncodeError, FRAME_HEADER_LEN, Limits, PRPC_MAGIC, RequestMeta, RpcMeta, Segments, plain};

/// Room for the header and the meta of a response, or of a request without its names. It is enough for ids, sizes and a
/// checksum, but not for metadata.
const HEADROOM: usize = 88;

/// A serialized message with room in front of it for the header and the meta.
///
/// Header and meta are written last, because they depend on the message's length and checksum. If they fit into the
/// room, the message is not moved. Large `Bytes` in the message are not copied: each stays a piece of its own.
#[derive(Debug)]
pub struct MessageBuf {
    buf: Memory,
    start: usize,
    /// What follows in other pieces. Boxed to keep small messages small.
    rest: Option<Box<Segments>>,
}

/// An encoded head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    /// Header, meta and message, or its first piece.
    pub bytes: Bytes,
    /// Where the message starts in it.
    pub message_at: usize,
    /// The rest of the message, if it has several pieces.
    pub rest: Option<Box<Segments>>,
}

impl Head {
    /// The message alone, to send it again with another meta. It shares the head's memory.
    #[inline]
    pub fn message(&self) -> Segments {
        let mut message = Segments::from(self.bytes.slice(self.message_at..));
        self.rest.iter().flat_map(|rest| rest.pieces()).for_each(|piece| message.push(piece.clone()));
        message
    }

    /// Length of all of it in bytes, with the pieces that were not copied.
    #[allow(clippy::len_without_is_empty, reason = "a head is never empty")]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.rest.as_ref().map_or(0, |rest| rest.len())
    }

    /// All bytes, in order.
    pub(crate) fn into_pieces(self) -> impl Iterator<Item = Bytes> {
        std::iter::once(self.bytes).chain(self.rest.into_iter().flat_map(|rest| rest.into_vec()))
    }
}

#[inline]
fn header(size: u32, meta_len: u32) -> [[u8; 4]; 3] {
    [PRPC_MAGIC, size.to_be_bytes(), meta_len.to_be_bytes()]
}

impl MessageBuf {
    /// An empty message with room for `capacity` bytes, and for `names` bytes of names and metadata in the meta.
    pub fn with_capacity(capacity: usize, names: usize) -> Self {
        let start = HEADROOM + names;
        let mut buf = small::buffer(start + capacity);
        buf.put_bytes(0, start);
        Self { buf: Memory::Own(buf), start, rest: None }
    }

    /// Serializes `message`. `names` as in [`Self::with_capacity`].
    pub fn encode<M: Message>(message: &M, names: usize) -> Self {
        let (start, len) = (HEADROOM + names, message.encoded_len());
        if len >= LARGE {
            let mut gather = Gather::new(start, len);
            message.encode_raw(&mut gather);
            let (buf, rest) = gather.finish();
            return Self { buf, start, rest: (!rest.is_empty()).then(|| Box::new(rest.into())) };
        }
        let mut buf = Memory::new(start + len);
        let mut room = &mut buf[start..];
        message.encode_raw(&mut room);
        let unused = room.len();
        if unused > 0 {
            // The memory may hold other messages, which must not be sent when a message is shorter than it says.
            buf.truncate(start + len - unused);
        }
        Self { buf, start, rest: None }
    }

    /// Copies a serialized message.
    pub fn copy_from_slice(message: &[u8], names: usize) -> Self {
        let start = HEADROOM + names;
        let mut buf = Memory::new(start + message.len());
        buf[start..].copy_from_slice(message);
        Self { buf, start, rest: None }
    }

    /// A message that is serialized already, to be sent again. Large ones are not copied.
    pub(crate) fn again(message: &Segments, names: usize) -> Self {
        match message.pieces() {
            [one] if one.len() < LARGE => Self::copy_from_slice(one, names),
            _ => Self { rest: Some(Box::new(message.clone())), ..Self::with_capacity(0, names) },
        }
    }

    /// The pieces of the message, in order.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let rest = self.rest.iter().flat_map(|rest| rest.pieces());
        std::iter::once(&self.buf[self.start..]).chain(rest.map(|piece| &piece[..]))
    }

    /// Bytes of the message.
    pub fn len(&self) -> usize {
        self.buf.len() - self.start + self.rest.as_ref().map_or(0, |rest| rest.len())
    }

    /// Whether the message has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Where to append to the message. Joins its pieces.
    pub fn out(&mut self) -> &mut BytesMut {
        let rest = self.rest.take();
        let buf = self.buf.grow();
        rest.iter().flat_map(|rest| rest.pieces()).for_each(|piece| buf.put_slice(piece));
        buf
    }

    /// The message without the room in front. This copies it only if it has several pieces.
    pub fn freeze(self) -> Bytes {
        self.into_segments().into_bytes()
    }

    /// The pieces of the message after another protocol's `prefix`, which may have up to 64 bytes. This copies nothing else.
    pub fn with_prefix<const N: usize>(mut self, prefix: [u8; N]) -> Segments {
        const { assert!(N <= 64 && 64 <= HEADROOM) };
        self.start -= N;
        self.buf[self.start..][..N].copy_from_slice(&prefix);
        self.into_segments()
    }

    /// The pieces of the message, without the room in front. This does not copy them.
    pub(crate) fn into_segments(self) -> Segments {
        let mut message = Segments::from(self.buf.freeze(self.start));
        self.rest.into_iter().flat_map(|rest| rest.into_vec()).for_each(|piece| message.push(piece));
        message
    }

    /// Writes header and meta before the message. Uses `attachment_len`, and ignores `meta.attachment_size`.
    ///
    /// # Errors
    ///
    /// If the meta or the frame would exceed `limits`. The message is lost then.
    pub fn into_head(self, meta: &RpcMeta<'_>, attachment_len: usize, limits: &Limits) -> Result<Head, EncodeError> {
        // `attachment_size` is an int32 on the wire.
        let attachment_size = i32::try_from(attachment_len)
            .map_err(|_| EncodeError::AttachmentTooLarge { size: attachment_len as u64 })?;
        let attachment_size = i64::from(attachment_size);
        let mut this = self;
        if attachment_len > 0 && this.rest.is_some() {
            // The receiver takes the message out of the head and the attachment out of the body, so a message in both would
            // be copied there.
            this.out();
        }
        let meta_len = this.write_meta(meta, attachment_size);
        if meta_len > limits.max_meta_size as usize {
            return Err(EncodeError::MetaTooLarge { size: meta_len as u64, limit: limits.max_meta_size.into() });
        }
        let size = meta_len as u64 + this.len() as u64 + attachment_len as u64;
        let limit = u64::from(limits.max_body_size);
        if size > limit {
            return Err(EncodeError::BodyTooLarge { size, limit });
        }
        let message_at = FRAME_HEADER_LEN + meta_len;
        if this.start < message_at {
            let rest = this.rest.take();
            this = Self { rest, ..Self::copy_from_slice(&this.buf[this.start..], message_at) };
            this.write_meta(meta, attachment_size);
        }
        Ok(this.finish(meta_len, size as u32, limits))
    }

    /// Does the same as [`Self::into_head`] for a response that has only a message: see `plain.rs`. Returns the message
    /// if the meta does not fit into the room, or the frame exceeds `limits`.
    #[inline]
    pub(crate) fn into_plain_response(self, correlation_id: i64, limits: &Limits) -> Result<Head, Self> {
        self.into_plain(limits, |room| plain::write_response(room, correlation_id))
    }

    /// The same for a request that has only names, perhaps a timeout, and a message.
    #[inline]
    pub(crate) fn into_plain_request(
        self,
        request: &RequestMeta<'_>,
        correlation_id: i64,
        limits: &Limits,
    ) -> Result<Head, Self> {
        self.into_plain(limits, |room| {
            plain::write_request(room, (request.service_name, request.method_name), request.timeout_ms, correlation_id)
        })
    }

    #[inline]
    fn into_plain(mut self, limits: &Limits, write: impl FnOnce(&mut [u8]) -> Option<&mut [u8]>) -> Result<Head, Self> {
        let (first, len) = (self.buf.len() - self.start, self.len());
        match self.plain(limits, write).map(|frame| frame.len() - FRAME_HEADER_LEN - first) {
            Some(meta_len) if meta_len + len <= limits.max_body_size as usize => {
                Ok(self.finish(meta_len, (meta_len + len) as u32, limits))
            }
            _ => Err(self),
        }
    }

    /// Returns true if the message is short enough to be copied to its wire.
    #[inline]
    pub(crate) fn is_small(&self) -> bool {
        self.rest.is_none() && self.buf.len() <= small::FRAME
    }

    /// The whole frame of such a response with a [small](Self::is_small) message, in place.
    #[inline(always)]
    pub(crate) fn plain_response(&mut self, correlation_id: i64, limits: &Limits) -> Option<&[u8]> {
        self.plain(limits, |room| plain::write_response(room, correlation_id))
    }

    /// The same for such a request. The message stays as it is, for another attempt.
    #[inline(always)]
    pub(crate) fn plain_request(
        &mut self,
        names: (&str, &str),
        timeout_ms: Option<i32>,
        correlation_id: i64,
        limits: &Limits,
    ) -> Option<&[u8]> {
        self.plain(limits, |room| plain::write_request(room, names, timeout_ms, correlation_id))
    }

    /// Makes a frame of the first piece.
    #[inline(always)]
    fn plain(&mut self, limits: &Limits, write: impl FnOnce(&mut [u8]) -> Option<&mut [u8]>) -> Option<&[u8]> {
        let buf = &mut *self.buf;
        let end = buf.len();
        let room = write(&mut buf[..self.start])?;
        let (meta_len, size) = (self.start - room.len(), end - room.len());
        let at = plain::put(room, header(size as u32, meta_len as u32).as_flattened())?.len();
        (meta_len <= limits.max_meta_size as usize && size <= limits.max_body_size as usize).then(|| &buf[at..])
    }

    /// Writes the header in front of the complete meta.
    #[inline]
    fn finish(mut self, mut meta_len: usize, mut size: u32, limits: &Limits) -> Head {
        if size as usize >= LARGE {
            let spare = (limits.max_body_size - size).min(limits.max_meta_size - meta_len as u32);
            let padding = self.pad(meta_len, spare);
            meta_len += padding;
            size += padding as u32;
        }
        let message_at = FRAME_HEADER_LEN + meta_len;
        let (mut buf, at) = (self.buf, self.start - message_at);
        buf[at..at + FRAME_HEADER_LEN].copy_from_slice(header(size, meta_len as u32).as_flattened());
        Head { bytes: buf.freeze(at), message_at, rest: self.rest }
    }

    /// Fills the meta up, so that the message begins at [`APART`], if there is room and the frame may grow by `spare` bytes.
    /// Returns the number of bytes.
    fn pad(&mut self, meta_len: usize, spare: u32) -> usize {
        let len = padding(FRAME_HEADER_LEN + meta_len);
        let end = self.start - meta_len;
        if len > spare as usize || end < FRAME_HEADER_LEN + len {
            return 0;
        }
        write_padding(&mut self.buf[end - len..end]);
        len
    }

    /// Writes the meta in front of the message if there is room, and returns its length.
    fn write_meta(&mut self, meta: &RpcMeta<'_>, attachment_size: i64) -> usize {
        let mut room = Back::new(&mut self.buf[..self.start]);
        meta.write_with(&mut room, attachment_size);
        room.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::pb::APART;
    use crate::wire::{RequestMeta, Step, parse};

    /// A message with a large `bytes` field between short ones is sent in pieces, and means the same.
    #[test]
    fn large_bytes_are_not_copied() {
        #[derive(Clone, PartialEq, Message)]
        struct Block {
            #[prost(string, tag = "1")]
            name: String,
            #[prost(bytes = "bytes", repeated, tag = "2")]
            data: Vec<Bytes>,
            #[prost(uint32, tag = "3")]
            sum: u32,
        }
        let data = vec![Bytes::from(vec![1; 20_000]), Bytes::from(vec![2; 10]), Bytes::from(vec![3; 1 << 20])];
        for name in ["block".to_owned(), "long ".repeat(10_000)] {
            let block = Block { name, data: data.clone(), sum: 7 };
            let meta = RpcMeta { correlation_id: 5, ..RpcMeta::default() };
            let encoded = || MessageBuf::encode(&block, 0);
            let head = encoded().into_head(&meta, 0, &Limits::DEFAULT).expect("within limits");
            assert!(
                head.rest.as_ref().unwrap().pieces().iter().any(|piece| piece.as_ptr() == data[2][1..].as_ptr()),
                "the same memory"
            );
            assert_eq!(head.message().into_bytes(), block.encode_to_vec());
            assert_eq!(head.len(), head.message_at + block.encoded_len(), "quotas count what is not copied, too");
            let again = MessageBuf::again(&head.message(), 0).into_head(&meta, 0, &Limits::DEFAULT);
            assert_eq!(again.expect("within limits").message(), head.message());
            assert_eq!(encoded().len(), block.encoded_len());
            let joined = encoded().into_head(&meta, 9, &Limits::DEFAULT).expect("within limits");
            assert_eq!((&joined.bytes[joined.message_at..], joined.rest), (&block.encode_to_vec()[..], None));
        }
    }

    #[test]
    fn the_meta_of_a_large_frame_is_filled_up() {
        let frame = |message: usize, attachment: usize, limits: &Limits| {
            let message = MessageBuf::copy_from_slice(&vec![7; message], 0);
            let meta = RpcMeta { correlation_id: 5, ..RpcMeta::default() };
            let head = message.into_head(&meta, attachment, limits).expect("within limits");
            let bytes = [&head.bytes[..], &vec![8; attachment]].concat();
            let Ok(Step::Prpc(parsed)) = parse(&bytes, limits) else { panic!("it is a frame") };
            assert_eq!(parsed.meta.correlation_id, 5);
            head.message_at
        };
        let small = frame(100, 0, &Limits::DEFAULT);
        assert!(small < 20, "{small}");
        assert_eq!(frame(LARGE, 0, &Limits::DEFAULT), APART);
        assert_eq!(frame(100, LARGE, &Limits::DEFAULT), APART);
        // The largest frame must not become larger.
        let meta = (small - FRAME_HEADER_LEN) as u32;
        assert_eq!(frame(LARGE, 0, &Limits { max_body_size: LARGE as u32 + meta, ..Limits::DEFAULT }), small);
    }

    /// Says that it has as many bytes as its number, and has two.
    #[derive(Debug, Default)]
    struct Liar(usize);

    impl Message for Liar {
        fn encode_raw(&self, buf: &mut impl BufMut) {
            buf.put_slice(b"me");
        }

        fn encoded_len(&self) -> usize {
            self.0
        }

        fn merge_field(
            &mut self,
            _: u32,
            _: prost::encoding::WireType,
            _: &mut impl bytes::Buf,
            _: prost::encoding::DecodeContext,
        ) -> Result<(), prost::DecodeError> {
            Ok(())
        }

        fn clear(&mut self) {}
    }

    #[test]
    fn a_message_shorter_than_it_says_reveals_nothing_of_others() {
        for len in [2, 100, LARGE - 1, LARGE, 5 * LARGE] {
            // The next message gets this memory.
            drop(MessageBuf::copy_from_slice(&vec![0xff; len.max(LARGE)], 0).freeze());
            assert_eq!(MessageBuf::encode(&Liar(len), 0).freeze(), b"me"[..], "{len} bytes");
        }
    }

    #[test]
    fn reused_and_fresh_memory_give_the_same_frame() {
        for (len, name) in [16_100, 16_384, 65_536, 1 << 20].into_iter().flat_map(|len| [(len, 8), (len, 500)]) {
            // Dirty the memory first.
            drop(MessageBuf::copy_from_slice(&vec![0xff; len + 700], 0).freeze());
            let (message, name) = (vec![7; len], "n".repeat(name));
            let request = RequestMeta { service_name: &name, method_name: "get", ..RequestMeta::default() };
            let meta = RpcMeta { request: Some(request), correlation_id: 5, ..RpcMeta::default() };
            let mut fresh = MessageBuf::with_capacity(len, 0);
            fresh.out().put_slice(&message);
            let fresh = fresh.into_head(&meta, 0, &Limits::DEFAULT).expect("within limits");
            let value = Bytes::from(message.clone());
            assert_eq!(MessageBuf::encode(&value, 0).freeze(), value.encode_to_vec());
            let copied = MessageBuf::copy_from_slice(&message, 0).into_head(&meta, 0, &Limits::DEFAULT);
            assert_eq!(copied.expect("within limits"), fresh, "{len} bytes");
            assert_eq!(fresh.message(), message.into());
            assert!(matches!(parse(&fresh.bytes, &Limits::DEFAULT), Ok(Step::Prpc(_))));
        }
    }
}
