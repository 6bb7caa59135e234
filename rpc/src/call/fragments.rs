//! Decodes a stream's message that has arrived in several frames, without joining them first.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ucrpc_transport::__private::keep::Fields;

/// A message in pieces. A `bytes` field that lies in one piece shares its memory, and any other is copied.
pub(super) struct Pieces {
    /// It is empty only at the end.
    current: Fields,
    later: std::vec::IntoIter<Bytes>,
    /// Bytes in `later`.
    later_len: usize,
}

impl Pieces {
    pub(super) fn new(pieces: Vec<Bytes>) -> Self {
        let later_len = pieces.iter().map(Bytes::len).sum();
        let mut this = Self { current: Bytes::new().into(), later: pieces.into_iter(), later_len };
        this.skip_empty();
        this
    }

    fn skip_empty(&mut self) {
        while !self.current.has_remaining() {
            let Some(next) = self.later.next() else { return };
            self.later_len -= next.len();
            self.current = next.into();
        }
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.current.remaining() + self.later_len
    }

    fn chunk(&self) -> &[u8] {
        self.current.chunk()
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining(), "advanced beyond the end of a message");
        while count > 0 {
            let step = count.min(self.current.remaining());
            self.current.advance(step);
            count -= step;
            self.skip_empty();
        }
    }

    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        if len > self.current.remaining() {
            let mut joined = BytesMut::with_capacity(len);
            joined.put(self.take(len));
            return joined.freeze();
        }
        let field = self.current.copy_to_bytes(len);
        self.skip_empty();
        field
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use crate::call::decode::decode_streamed_response;
    use crate::wire::stream::{Stream, StreamConfig};
    use crate::wire::{MessageBuf, Segments};

    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct Chunk {
        #[prost(uint64, tag = "1")]
        offset: u64,
        #[prost(bytes = "bytes", tag = "2")]
        data: Bytes,
        #[prost(string, tag = "3")]
        name: String,
    }

    #[test]
    fn a_message_means_the_same_wherever_it_is_cut() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let data = (0..random.usize(..300)).map(|_| random.u8(..)).collect();
            let chunk = Chunk { offset: random.u64(..), data, name: "é".repeat(random.usize(..9)) };
            let mut rest = Bytes::from(chunk.encode_to_vec());
            if random.bool() {
                rest.truncate(random.usize(..=rest.len()));
            }
            let whole = Chunk::decode(rest.clone()).ok();
            let mut pieces = Vec::new();
            while !rest.is_empty() {
                pieces.push(rest.split_to(random.usize(..=rest.len().min(100))));
            }
            assert_eq!(Chunk::decode(Pieces::new(pieces)).ok(), whole);
        }
    }

    #[test]
    fn a_field_as_long_as_a_frame_stays_where_it_has_arrived() {
        let config = StreamConfig::default();
        let mut writer = Stream::client(1, config);
        writer.connect(&Stream::server(2, &writer.settings(true), config).settings(true));
        let chunk = Chunk { offset: 7, data: vec![7; config.max_segment].into(), name: "a".into() };
        let frames = writer.write(MessageBuf::encode(&chunk, 0).segments()).unwrap();
        let arrived: Segments = frames.map(|(_, data)| data.into_bytes()).collect();
        assert!(arrived.pieces().iter().all(|frame| frame.len() <= config.max_segment));
        let decoded: Chunk = decode_streamed_response(arrived.clone()).unwrap();
        assert!(decoded == chunk);
        assert!(arrived.pieces().iter().any(|frame| frame.as_ptr() == decoded.data.as_ptr()));
    }
}
