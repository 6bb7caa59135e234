//! A message of a stream, which is never joined into one buffer.

use std::{iter, mem};

use ucrpc::{
    __generated::prost::{
        self, DecodeError,
        bytes::{Buf, BufMut},
        encoding::{DecodeContext, WireType},
    },
    SendLoan, Streaming,
    raw::{__private::Extra, streaming::StreamSender, wire::Segments},
};

use crate::file::OpenFile;

/// Its encoding is exactly its `pieces`.
#[derive(Debug, Default)]
pub(crate) struct Item {
    pub(crate) pieces: Segments,
    pub(crate) attachment: Segments,
    /// `pieces` is a loan, which only the transport should read.
    is_lent: bool,
    /// If this is set, the item stands for all blocks of the file's range.
    file: Option<Box<OpenFile>>,
    /// Few items have this, and each moves several times on its way.
    watched: Option<Box<StreamSender<()>>>,
}

impl Item {
    pub(crate) fn new(pieces: impl Into<Segments>) -> Self {
        Self { pieces: pieces.into(), ..Self::default() }
    }

    pub(crate) fn lent(loan: &SendLoan) -> Self {
        Self { is_lent: true, ..Self::new(loan) }
    }

    pub(crate) fn of_file(file: OpenFile) -> Self {
        Self { file: Some(Box::new(file)), ..Self::default() }
    }

    /// The bytes that the item holds in memory.
    pub(crate) fn len(&self) -> usize {
        self.pieces.len() + self.attachment.len()
    }

    pub(crate) fn is_file(&self) -> bool {
        self.file.is_some()
    }

    /// Returns true if `split` would find something.
    pub(crate) fn has_extra(&self) -> bool {
        self.is_file() || self.is_lent || !self.attachment.is_empty()
    }

    /// Takes what does not travel in the message.
    pub(crate) fn split(&mut self) -> Extra<Self> {
        if self.is_lent {
            return Extra::Encoding(self.pieces.clone());
        }
        let Some(file) = self.file.take() else { return Extra::Attachment(mem::take(&mut self.attachment)) };
        let mut watched = self.watched.take();
        let end = iter::from_fn(move || {
            drop(watched.take());
            None
        });
        Extra::Instead(file.range().into_stream().followed_by(Streaming::iter(end)))
    }

    /// Returns a stream that ends when this item has left its queue, or when the whole range of its file has been read.
    pub(crate) fn watch(&mut self) -> Streaming<()> {
        let (watched, end) = Streaming::channel(1);
        self.watched = Some(Box::new(watched));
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
