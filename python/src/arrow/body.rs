//! One message of a batch or a dictionary, before its data is copied.

use std::borrow::Cow;

use super::{bits, column::Dictionary};

/// Each buffer begins at a multiple of this.
pub(super) const ALIGNMENT: usize = 8;

/// The lists of a body begin with room for this many entries, which spares a batch of a few columns their growth.
const USUAL: usize = 12;

pub(super) struct Piece<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    /// The width of a row, and a bitmap whose zeros are the rows to clear.
    pub(super) mask: Option<(usize, Vec<u8>)>,
    /// The number of zeros that follow it.
    padding: usize,
}

/// A column whose indices are still those of its whole dictionary.
pub(super) struct Indices<'a> {
    pub(super) dictionary: &'a Dictionary<'a>,
    pub(super) width: usize,
    /// Its position among the pieces.
    pub(super) piece: usize,
    /// Some blank rows are not null, so the dictionary needs a value for their index 0.
    pub(super) needs_first: bool,
}

#[derive(Default)]
pub(super) struct Body<'a> {
    pub(super) rows: usize,
    /// The id of the dictionary whose values these are.
    pub(super) id: Option<usize>,
    /// The length and the number of nulls of each array, with parents before their children.
    pub(super) nodes: Vec<[usize; 2]>,
    /// The start and the length of each buffer.
    pub(super) buffers: Vec<[usize; 2]>,
    /// For each array of views, the number of its buffers with text.
    pub(super) text_buffers: Vec<[usize; 1]>,
    pub(super) pieces: Vec<Piece<'a>>,
    pub(super) indices: Vec<Indices<'a>>,
    pub(super) len: usize,
}

impl<'a> Body<'a> {
    pub(super) fn new(rows: usize, id: Option<usize>) -> Self {
        let (nodes, buffers, pieces) =
            (Vec::with_capacity(USUAL), Vec::with_capacity(USUAL), Vec::with_capacity(USUAL));
        Self { rows, id, nodes, buffers, pieces, ..Self::default() }
    }

    /// Adds one buffer that consists of these parts.
    pub(super) fn join(&mut self, parts: impl IntoIterator<Item = Cow<'a, [u8]>>) {
        let start = self.len;
        for bytes in parts {
            self.len += bytes.len();
            self.pieces.push(Piece { bytes, mask: None, padding: 0 });
        }
        self.buffers.push([start, self.len - start]);
        if let Some(last) = self.pieces.last_mut() {
            last.padding += self.len.next_multiple_of(ALIGNMENT) - self.len;
        }
        self.len = self.len.next_multiple_of(ALIGNMENT);
    }

    pub(super) fn add(&mut self, bytes: impl Into<Cow<'a, [u8]>>) {
        self.join([bytes.into()]);
    }

    /// Adds a buffer with rows of `width` bytes, of which only those in `shown` keep their content. Returns the position of its piece.
    pub(super) fn add_shown(&mut self, rows: Cow<'a, [u8]>, width: usize, shown: Option<Vec<u8>>) -> usize {
        let at = self.pieces.len();
        self.add(rows);
        self.pieces[at].mask = shown.map(|shown| (width, shown));
        at
    }

    /// Fills all of `target`, which may hold the bytes of earlier messages.
    pub(super) fn write(&self, mut target: &mut [u8]) {
        for Piece { bytes, mask, padding } in &self.pieces {
            let place = take(&mut target, bytes.len());
            match mask {
                Some((width, shown)) => bits::copy_shown(place, bytes, *width, shown),
                None => place.copy_from_slice(bytes),
            }
            take(&mut target, *padding).fill(0);
        }
    }
}

/// Splits off the first `len` bytes.
pub(super) fn take<'a>(rest: &mut &'a mut [u8], len: usize) -> &'a mut [u8] {
    rest.split_off_mut(..len).expect("the length of the stream is the sum of its parts")
}
