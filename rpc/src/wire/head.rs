//! Writing a frame's head: header, meta and message in one contiguous buffer.

use std::mem;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use ucrpc_transport::__private::gather::{FEW, Gather, LARGE, Memory};
use ucrpc_transport::{
    __private::{free_list::FreeList, small},
    Frame,
};

use super::header::Header;
use super::pb::{Writer, padding, write_padding};
use super::{EncodeError, FRAME_HEADER_LEN, Limits, RpcMeta, Segments, StreamFrameMeta, StreamSettings};

/// Space for the header and the meta of a response, or of a request without its names. It is enough for ids, a trace, a checksum
/// and about 200 bytes of metadata. A longer meta moves the message.
const HEADROOM: usize = 320;

/// A message without an attachment is the body of its frame if it has at least this many bytes. The transport then reads it
/// directly into a buffer of its own, or fetches it by rendezvous.
pub(crate) const MESSAGE_AS_BODY: usize = 16 << 10;

/// A spare buffer keeps room for this many pieces, which is enough for a message with one large field.
const SPARE_PIECES: usize = 4;

thread_local! {
    static SPARE: FreeList<Parts> = const { FreeList::new() };
}

/// A serialized message with room in front of it for the header and the meta.
///
/// Header and meta are written last, because they depend on the message's length and checksum. If they fit into the
/// room, the message is not moved. Large `Bytes` in the message are not copied: each stays a piece of its own.
pub struct MessageBuf(Option<Box<Parts>>);

struct Parts {
    /// The first piece lies between `start` and `end`, or the end of this memory. The other bytes are those of earlier messages.
    buf: Memory,
    start: usize,
    end: usize,
    rest: Vec<Bytes>,
    /// Bytes of the header and the meta that [`MessageBuf::place`] has written before `start`, and of their whole frame.
    message_at: usize,
    frame_len: usize,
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
    /// The head of a frame that has no message.
    pub(crate) fn without_message(bytes: Bytes) -> Self {
        Self { message_at: bytes.len(), bytes, rest: None }
    }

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

    /// All bytes and then those of `attachment`, for a response that travels inside a stream.
    pub(crate) fn into_segments(self, attachment: &Segments) -> Segments {
        let rest = self.rest.into_iter().flat_map(|rest| rest.into_vec());
        std::iter::once(self.bytes).chain(rest).chain(attachment.pieces().iter().cloned()).collect()
    }

    /// Builds the transport's frame.
    #[inline]
    pub(crate) fn into_frame(mut self, attachment: Segments) -> Frame {
        if !attachment.is_empty() || (self.rest.is_none() && self.bytes.len() - self.message_at < MESSAGE_AS_BODY) {
            return Frame::new(self.bytes, attachment.into_body());
        }
        let first = self.bytes.split_off(self.message_at);
        let Some(mut pieces) = self.rest.map(|rest| rest.into_vec()) else { return Frame::new(self.bytes, first) };
        pieces.insert(0, first);
        Frame::new(self.bytes, Segments::from(pieces).into_body())
    }
}

impl MessageBuf {
    /// A message of `len` arbitrary bytes.
    #[inline]
    fn with_len(len: usize, names: usize) -> Self {
        let mut parts = SPARE.try_with(FreeList::take).ok().flatten().unwrap_or_else(Parts::new);
        (parts.start, parts.end) = (HEADROOM + names, HEADROOM + names + len);
        if parts.buf.len() < parts.end {
            parts.enlarge();
        }
        Self(Some(parts))
    }

    #[inline]
    fn parts(&mut self) -> &mut Parts {
        self.0.as_mut().expect("taken only by the destructor")
    }

    /// An empty message with room for `capacity` bytes, and for `names` bytes of names and metadata in the meta.
    pub fn with_capacity(capacity: usize, names: usize) -> Self {
        let mut this = Self::with_len(0, names);
        if capacity > 0 {
            this.out().reserve(capacity);
        }
        this
    }

    /// Serializes `message`. `names` as in [`Self::with_capacity`].
    #[inline]
    pub fn encode<M: Message>(message: &M, names: usize) -> Self {
        Self::encode_with_len(message, message.encoded_len(), names)
    }

    /// Serializes a message whose `encoded_len` the caller has computed already.
    #[inline]
    pub(crate) fn encode_with_len<M: Message>(message: &M, len: usize, names: usize) -> Self {
        if len >= LARGE {
            return Self::gather(len, names, &|gather| message.encode_raw(gather));
        }
        let mut this = Self::with_len(len, names);
        let Parts { buf, start, end, .. } = this.parts();
        let mut room = &mut buf[*start..*end];
        message.encode_raw(&mut room);
        // Earlier messages must not be sent when this one is shorter than it says.
        *end -= room.len();
        this
    }

    fn gather(len: usize, names: usize, encode: &dyn Fn(&mut Gather)) -> Self {
        let mut this = Self::with_len(FEW, names);
        let parts = this.parts();
        let mut gather = Gather::reusing(parts.take_buf(), mem::take(&mut parts.rest), parts.start, len);
        encode(&mut gather);
        ((parts.buf, parts.rest), parts.end) = (gather.finish(), usize::MAX);
        this
    }

    /// Copies a serialized message.
    pub fn copy_from_slice(message: &[u8], names: usize) -> Self {
        let mut this = Self::with_len(message.len(), names);
        let Parts { buf, start, end, .. } = this.parts();
        buf[*start..*end].copy_from_slice(message);
        this
    }

    /// Room for a message of up to `len` bytes. It has those of earlier messages, so [`Self::truncate`] must follow the writing.
    pub(super) fn unwritten(len: usize) -> Self {
        Self::with_len(len, 0)
    }

    /// The room of [`Self::unwritten`].
    #[inline]
    pub(super) fn room(&mut self) -> &mut [u8] {
        let Parts { buf, start, end, .. } = self.parts();
        &mut buf[*start..*end]
    }

    pub(super) fn truncate(&mut self, len: usize) {
        let parts = self.parts();
        parts.end = parts.end.min(parts.start + len);
    }

    /// A message that is serialized already, to be sent again. Large ones are not copied.
    pub(crate) fn again(message: &Segments, names: usize) -> Self {
        let (first, rest) = match message.pieces() {
            [one] if one.len() < LARGE => (&one[..], &[][..]),
            pieces => (&[][..], pieces),
        };
        let mut this = Self::copy_from_slice(first, names);
        this.parts().rest.extend_from_slice(rest);
        this
    }

    /// The pieces of the message, in order.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().flat_map(|parts| [parts.first()].into_iter().chain(parts.rest.iter().map(|piece| &piece[..])))
    }

    /// Bytes of the message.
    pub fn len(&self) -> usize {
        self.0.as_deref().map_or(0, Parts::len)
    }

    /// Whether the message has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Where to append to the message. Joins its pieces.
    pub fn out(&mut self) -> &mut BytesMut {
        let Parts { buf, start, end, rest, .. } = self.parts();
        buf.truncate(mem::replace(end, usize::MAX));
        let buf = buf.grow();
        // The caller sees the room, too.
        buf[..*start].fill(0);
        mem::take(rest).into_iter().for_each(|piece| buf.put_slice(&piece));
        buf
    }

    /// The message without the room in front. A large one is copied only if it has several pieces.
    pub fn freeze(mut self) -> Bytes {
        self.segments().into_bytes()
    }

    /// The pieces of the message after another protocol's `prefix`, which may have up to 64 bytes. Large ones are not copied.
    pub fn with_prefix<const N: usize>(mut self, prefix: [u8; N]) -> Segments {
        const { assert!(N <= 64 && 64 <= HEADROOM) };
        let Parts { buf, start, .. } = self.parts();
        *start -= N;
        buf[*start..][..N].copy_from_slice(&prefix);
        self.segments()
    }

    /// The pieces of the message, without the room in front.
    pub(crate) fn segments(&mut self) -> Segments {
        match self.parts().share(0) {
            Head { bytes, rest: None, .. } => bytes.into(),
            head => head.into_segments(&Segments::new()),
        }
    }

    /// Writes header and meta before the message. Uses `attachment_len`, and ignores `meta.attachment_size`.
    ///
    /// # Errors
    ///
    /// If the meta or the frame would exceed `limits`. The message is lost then.
    #[doc(hidden)]
    pub fn into_head(
        mut self,
        meta: &RpcMeta<'_>,
        attachment_len: usize,
        limits: &Limits,
    ) -> Result<Head, EncodeError> {
        let attachment_size = attachment_len.try_into().unwrap_or(i64::MAX);
        self.place(
            &RpcMeta { attachment_size, stream_settings: None, ..*meta },
            meta.stream_settings.as_ref(),
            limits,
        )?;
        Ok(self.head())
    }

    /// Writes header and meta before the message, which is moved if they need more space. Returns the length of the frame.
    ///
    /// No other function gets `meta`, so the compiler need not build it. That is why its `stream_settings` come separately.
    #[inline(always)]
    pub(crate) fn place(
        &mut self,
        meta: &RpcMeta<'_>,
        stream: Option<&StreamSettings>,
        limits: &Limits,
    ) -> Result<usize, EncodeError> {
        let attached = meta.attachment_size as usize;
        // `attachment_size` is an int32 on the wire.
        if attached > i32::MAX as usize {
            return Err(EncodeError::AttachmentTooLarge { size: attached as u64 });
        }
        if attached > 0 && !self.parts().rest.is_empty() {
            // The receiver takes the message out of the head and the attachment out of the body, so a message in both would
            // be copied there.
            self.out();
        }
        let parts = self.parts();
        let (start, buf) = (parts.start, &mut *parts.buf);
        let payload = parts.end.min(buf.len()) - start + len_of(&parts.rest) + attached;
        let room = &mut buf[..start];
        let mut out = Writer::new(room);
        meta.write(stream, &mut out);
        let mut meta_len = out.len();
        if meta_len > limits.max_meta_size as usize {
            return Err(EncodeError::MetaTooLarge { size: meta_len as u64, limit: limits.max_meta_size.into() });
        }
        if meta_len + payload > limits.max_body_size as usize {
            let (size, limit) = ((meta_len + payload) as u64, limits.max_body_size.into());
            return Err(EncodeError::BodyTooLarge { size, limit });
        }
        if FRAME_HEADER_LEN + meta_len > start {
            return self.place_wider(meta_len, &RpcMeta { stream_settings: None, ..*meta }, stream, limits);
        }
        if meta_len + payload >= LARGE {
            meta_len += pad(&mut room[..start - meta_len], meta_len, payload, limits);
        }
        let header = Header { is_prpc: true, body: (meta_len + payload) as u32, meta: meta_len as u32 };
        let message_at = FRAME_HEADER_LEN + meta_len;
        room[start - message_at..][..FRAME_HEADER_LEN].copy_from_slice(header.encode().as_flattened());
        (parts.message_at, parts.frame_len) = (message_at, message_at + payload);
        Ok(parts.frame_len)
    }

    /// Writes a header and a meta before a short message of one piece, and returns the whole frame.
    #[inline(always)]
    fn frame_short(&mut self, is_prpc: bool, write_meta: impl FnOnce(&mut Writer<'_>)) -> Option<(Header, &[u8])> {
        let Parts { buf: Memory::Own(buf), start, end, rest, .. } = self.parts() else { return None };
        let whole = buf.get_mut(start.checked_sub(HEADROOM)?..*end).filter(|_| rest.is_empty())?;
        // With a constant length, the compiler leaves out most checks of the writer.
        let (room, message) = whole.split_first_chunk_mut::<HEADROOM>()?;
        let mut out = Writer::new(room);
        write_meta(&mut out);
        let before = out.into_free();
        let meta_len = HEADROOM - before.len();
        let (unused, place) = before.split_last_chunk_mut::<FRAME_HEADER_LEN>()?;
        let header = Header { is_prpc, body: (meta_len + message.len()) as u32, meta: meta_len as u32 };
        place.copy_from_slice(header.encode().as_flattened());
        let at = unused.len();
        Some((header, &whole[at..])).filter(|(_, frame)| frame.len() <= small::FRAME)
    }

    /// The frame of a call without an attachment, if it is small and within `limits`. All others need [`Self::place`].
    #[inline(always)]
    pub(crate) fn place_short(&mut self, meta: &RpcMeta<'_>, limits: &Limits) -> Option<&[u8]> {
        let (header, frame) = self.frame_short(
            true,
            #[inline(always)]
            |out| meta.write(None, out),
        )?;
        header.is_within(limits).then_some(frame)
    }

    /// The frame of a stream's message that has a [short length](Self::short_len).
    #[inline]
    pub(crate) fn place_in_stream(&mut self, meta: &StreamFrameMeta) -> &[u8] {
        self.frame_short(false, |out| meta.write(out)).expect("the message is short").1
    }

    /// The length of the message, if [`Self::place_in_stream`] takes it.
    #[inline]
    pub(crate) fn short_len(&mut self) -> Option<usize> {
        let parts = self.parts();
        Some(parts.end - parts.start).filter(|len| *len <= small::FRAME - HEADROOM && parts.rest.is_empty())
    }

    /// Makes space for a meta of so many bytes, and places it.
    #[cold]
    #[inline(never)]
    fn place_wider(
        &mut self,
        meta_len: usize,
        meta: &RpcMeta<'_>,
        stream: Option<&StreamSettings>,
        limits: &Limits,
    ) -> Result<usize, EncodeError> {
        let mut wider = Self::copy_from_slice(self.parts().first(), meta_len);
        wider.parts().rest = mem::take(&mut self.parts().rest);
        *self = wider;
        self.place(meta, stream, limits)
    }

    /// The frame that was [placed](Self::place), if it is small and has no attachment. Otherwise, send its [head](Self::head).
    #[inline]
    pub(crate) fn small(&mut self) -> Option<&[u8]> {
        let parts = self.parts();
        let at = parts.start - parts.message_at;
        let is_small = parts.frame_len <= small::FRAME && parts.rest.is_empty() && at + parts.frame_len <= parts.end;
        parts.buf.get(at..at + parts.frame_len).filter(|_| is_small)
    }

    /// The header and the meta that were placed, and the message. The message stays here too, for another attempt.
    pub(crate) fn head(&mut self) -> Head {
        let parts = self.parts();
        parts.share(parts.message_at)
    }
}

#[inline]
fn len_of(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}

/// Pads the meta of a large frame, as far as the `free` space before it and `limits` allow. Returns how many bytes it has added.
#[inline(never)]
fn pad(free: &mut [u8], meta_len: usize, payload: usize, limits: &Limits) -> usize {
    let len = padding(FRAME_HEADER_LEN + meta_len);
    let allowed = (limits.max_body_size as usize - payload).min(limits.max_meta_size as usize);
    if meta_len + len > allowed || free.len() < FRAME_HEADER_LEN + len {
        return 0;
    }
    write_padding(free.split_at_mut(free.len() - len).1);
    len
}

impl Drop for MessageBuf {
    #[inline]
    fn drop(&mut self) {
        if let Some(parts) = self.0.take() {
            parts.leave();
        }
    }
}

// It leaves out the bytes in front, which may be those of another call.
debug!(MessageBuf, |this| len: this.len());

impl Parts {
    #[cold]
    fn new() -> Box<Self> {
        Box::new(Self { buf: Memory::new(0), start: 0, end: 0, rest: Vec::new(), message_at: 0, frame_len: 0 })
    }

    #[inline(never)]
    fn enlarge(&mut self) {
        match &mut self.buf {
            Memory::Own(buf) if buf.capacity() >= self.end => buf.resize(self.end, 0),
            buf => *buf = Memory::new(if self.end < small::FRAME { self.end.next_multiple_of(FEW) } else { self.end }),
        }
    }

    /// Leaves small memory to the next message of this thread.
    #[inline]
    fn leave(mut self: Box<Self>) {
        if !self.rest.is_empty() {
            self.drop_rest();
        }
        if matches!(&self.buf, Memory::Own(buf) if buf.capacity() <= small::FRAME) {
            let _ = SPARE.try_with(|spare| spare.leave(self));
        }
    }

    #[cold]
    fn drop_rest(&mut self) {
        self.rest.clear();
        self.rest.shrink_to(SPARE_PIECES);
    }

    fn take_buf(&mut self) -> Memory {
        mem::replace(&mut self.buf, Memory::Own(BytesMut::new()))
    }

    #[inline]
    fn first(&self) -> &[u8] {
        &self.buf[self.start..self.end.min(self.buf.len())]
    }

    #[inline]
    fn len(&self) -> usize {
        self.first().len() + len_of(&self.rest)
    }

    /// The message with `message_at` bytes in front. A small first piece is copied, and a large one is shared from now on.
    fn share(&mut self, message_at: usize) -> Head {
        let (at, end) = (self.start - message_at, self.end.min(self.buf.len()));
        let rest = (!self.rest.is_empty()).then(|| {
            // With space for the first piece, which a frame's body begins with.
            let mut rest = Vec::with_capacity(self.rest.len() + 1);
            rest.extend_from_slice(&self.rest);
            Box::new(rest.into())
        });
        if end <= small::FRAME {
            return Head { bytes: small::copy(&self.buf[at..end]), message_at, rest };
        }
        self.buf.truncate(end);
        let bytes = self.take_buf().freeze(at);
        self.rest.insert(0, bytes.slice(message_at..));
        self.start = 0;
        Head { bytes, message_at, rest }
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
            std::assert_matches!(parse(&fresh.bytes, &Limits::DEFAULT), Ok(Step::Prpc(_)));
        }
    }
}
