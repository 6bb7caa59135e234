//! A message of a stream, which is never joined into one buffer.

use ucrpc::{
    __generated::prost::{
        self, DecodeError,
        bytes::{Buf, BufMut},
        encoding::{DecodeContext, WireType},
    },
    Streaming,
    raw::{streaming::StreamSender, wire::Segments},
};

/// Its encoding is exactly its bytes.
#[derive(Debug, Default)]
pub(crate) struct Item {
    pub(crate) pieces: Segments,
    watched: Option<StreamSender<()>>,
}

impl Item {
    pub(crate) fn new(pieces: impl Into<Segments>) -> Self {
        Self { pieces: pieces.into(), watched: None }
    }

    /// Returns a stream that ends when this item has left its queue.
    pub(crate) fn watch(&mut self) -> Streaming<()> {
        let (watched, end) = Streaming::channel(1);
        self.watched = Some(watched);
        end
    }
}

impl prost::Message for Item {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        for piece in self.pieces.pieces() {
            buf.put(piece.clone());
        }
    }

    fn encoded_len(&self) -> usize {
        self.pieces.len()
    }

    fn merge(&mut self, mut buf: impl Buf) -> Result<(), DecodeError> {
        while buf.has_remaining() {
            self.pieces.push(buf.copy_to_bytes(buf.chunk().len()));
        }
        Ok(())
    }

    fn merge_field(&mut self, _: u32, _: WireType, _: &mut impl Buf, _: DecodeContext) -> Result<(), DecodeError> {
        unreachable!("an item is never a field of another message")
    }

    fn clear(&mut self) {
        self.pieces = Segments::default();
    }
}
