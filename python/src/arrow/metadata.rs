//! Writes the FlatBuffers before the body of a message. The tables are those of `Message.fbs` in Arrow's format.

use super::body::{ALIGNMENT, Body};

/// Each message begins with these bytes, and then the length of its metadata.
const CONTINUATION: [u8; 4] = [0xff; 4];
const PREFIX: usize = 8;

pub(super) const END: [u8; PREFIX] = [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];

/// `MetadataVersion::V5`.
const V5: i16 = 4;

// The kinds of messages.
const DICTIONARY_BATCH: u8 = 2;
const RECORD_BATCH: u8 = 3;

/// The bytes of each table. It begins with the distance to its vtable, and its fields have at most the following 20.
const TABLE: u16 = 24;

/// An offset in FlatBuffers points forwards, so each table is written before those that it refers to.
struct Writer(Vec<u8>);

impl Writer {
    fn set(&mut self, at: usize, bytes: &[u8]) {
        self.0[at..][..bytes.len()].copy_from_slice(bytes);
    }

    fn set_long(&mut self, at: usize, number: usize) {
        self.set(at, &(number as u64).to_le_bytes());
    }

    /// Pads the metadata until `ahead` more bytes would align it, and lets the offset at `from` point there.
    fn point_here(&mut self, from: usize, ahead: usize) -> usize {
        let at = (self.0.len() + ahead).next_multiple_of(ALIGNMENT) - ahead;
        self.0.resize(at, 0);
        self.set(from, &((at - from) as u32).to_le_bytes());
        at
    }

    /// Adds a table with its fields at these `places`, where 0 leaves one out. Returns their positions in the metadata.
    fn table<const N: usize>(&mut self, from: usize, places: [u16; N]) -> [usize; N] {
        let vtable = self.0.len();
        self.0.extend([4 + 2 * N as u16, TABLE].into_iter().chain(places).flat_map(u16::to_le_bytes));
        let at = self.point_here(from, 0);
        self.0.resize(at + usize::from(TABLE), 0);
        self.set(at, &((at - vtable) as u32).to_le_bytes());
        places.map(|place| at + usize::from(place))
    }

    fn vector<const N: usize>(&mut self, from: usize, items: &[[usize; N]]) {
        self.point_here(from, size_of::<u32>());
        self.0.extend((items.len() as u32).to_le_bytes());
        self.0.extend(items.as_flattened().iter().flat_map(|number| (*number as u64).to_le_bytes()));
    }
}

/// All bytes of a message that come before its body.
pub(super) fn of(body: &Body<'_>) -> Vec<u8> {
    let vectors = size_of_val(&body.nodes[..]) + size_of_val(&body.buffers[..]) + size_of_val(&body.text_buffers[..]);
    let mut writer = Writer(Vec::with_capacity(8 * usize::from(TABLE) + vectors));
    writer.0.resize(PREFIX + size_of::<u32>(), 0);

    let [version, kind, mut header, body_len] = writer.table(PREFIX, [16, 18, 4, 8]);
    writer.set(version, &V5.to_le_bytes());
    writer.set(kind, &[if body.id.is_some() { DICTIONARY_BATCH } else { RECORD_BATCH }]);
    writer.set_long(body_len, body.len);
    if let Some(number) = body.id {
        let [id, data] = writer.table(header, [8, 4]);
        writer.set_long(id, number);
        header = data;
    }

    let [rows, nodes, buffers, _compression, text_buffers] = writer.table(header, [8, 4, 16, 0, 20]);
    writer.set_long(rows, body.rows);
    writer.vector(nodes, &body.nodes);
    writer.vector(buffers, &body.buffers);
    writer.vector(text_buffers, &body.text_buffers);

    writer.set(0, &CONTINUATION);
    writer.set(CONTINUATION.len(), &((writer.0.len() - PREFIX) as u32).to_le_bytes());
    writer.0
}
