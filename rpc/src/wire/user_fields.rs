//! The entries of custom metadata in a meta.

use std::fmt;

use bytes::{Bytes, BytesMut};

use super::pb::{LEN, Reader, Writer, up_to};
use super::{Limits, MetaError};

/// The number of the entries' field in the meta.
const FIELD: u32 = 9;

/// A key and its value.
type Entry<'a> = (&'a [u8], &'a [u8]);

/// Returns the entry that `meta` begins with and the rest, if that entry is short and has its key first, as nearly all are.
#[inline(always)]
fn split_short(meta: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    const ENTRY: u8 = (FIELD as u8) << 3 | LEN;
    const KEY: u8 = 1 << 3 | LEN;
    const VALUE: u8 = 2 << 3 | LEN;

    let &[ENTRY, len @ ..0x80, KEY, key_len, ref rest @ ..] = meta else { return None };
    let (key, &[VALUE, value_len, ref rest @ ..]) = rest.split_at_checked(key_len.into())? else { return None };
    let (value, rest) = rest.split_at_checked(value_len.into())?;
    (usize::from(len) == 4 + key.len() + value.len()).then_some(((key, value), rest))
}

fn decode_entry(bytes: &[u8]) -> Result<Entry<'_>, MetaError> {
    let mut reader = Reader::new(bytes);
    let mut entry = (reader.take_bytes(1).unwrap_or_default(), reader.take_bytes(2).unwrap_or_default());
    while let Some(field) = reader.field(up_to(2))? {
        match field.number {
            1 => entry.0 = reader.slice(field)?,
            2 => entry.1 = reader.slice(field)?,
            _ => reader.skip(field)?,
        }
    }
    Ok(entry)
}

/// Takes the next entry from the rest of a valid meta.
#[inline(always)]
fn next_entry<'a>(meta: &mut &'a [u8]) -> Option<Entry<'a>> {
    let entry;
    (entry, *meta) = split_short(meta).or_else(|| find_entry(meta))?;
    Some(entry)
}

#[inline(never)]
fn find_entry(meta: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    let mut reader = Reader::new(meta);
    loop {
        let field = reader.field(0).ok()??;
        if field.number == FIELD {
            return Some((decode_entry(reader.bytes().ok()?).ok()?, reader.rest()));
        }
        reader.skip(field).ok()?;
    }
}

#[inline(always)]
fn write_entry(out: &mut Writer<'_>, key: &[u8], value: &[u8]) {
    let end = out.len();
    out.bytes(2, value);
    out.bytes(1, key);
    out.enclose(FIELD, end);
}

/// The custom metadata of a frame: pairs of key and value, in the order of the wire.
///
/// brpc declares both as `string`, but its C++ programs can send any bytes. If a key occurs twice, the last value
/// counts.
#[derive(Clone, Copy, Default)]
pub struct UserFields<'a>(Repr<'a>);

#[derive(Clone, Copy, Default)]
enum Repr<'a> {
    #[default]
    Empty,
    /// A valid meta from the first of its `count` entries on.
    Wire {
        meta: &'a [u8],
        count: usize,
    },
    Pairs(&'a [(Bytes, Bytes)]),
}

impl<'a> UserFields<'a> {
    /// The number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        match self.0 {
            Repr::Empty => 0,
            Repr::Wire { count, .. } => count,
            Repr::Pairs(pairs) => pairs.len(),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The entries, keys first.
    pub fn iter(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (mut rest, pairs) = match self.0 {
            Repr::Empty => ([].as_slice(), [].as_slice()),
            Repr::Wire { meta, .. } => (meta, [].as_slice()),
            Repr::Pairs(pairs) => ([].as_slice(), pairs),
        };
        let on_wire = std::iter::from_fn(move || next_entry(&mut rest));
        on_wire.chain(pairs.iter().map(|(key, value)| (key.as_ref(), value.as_ref())))
    }

    /// Decodes the end of a meta, if that consists of short entries within `limits`.
    pub(super) fn decode_only(meta: &'a [u8], limits: &Limits) -> Option<Self> {
        let mut rest = meta;
        let mut count = 0;
        while !rest.is_empty() {
            (_, rest) = split_short(rest)?;
            count += 1;
        }
        (count <= limits.max_user_fields).then_some(Self(Repr::Wire { meta, count }))
    }

    /// Checks and counts an entry of a meta that is being decoded. `from_tag` is the meta from that entry on.
    #[inline(always)]
    pub(super) fn add_entry(&mut self, entry: &[u8], from_tag: &'a [u8], limits: &Limits) -> Result<(), MetaError> {
        match &mut self.0 {
            Repr::Wire { count, .. } => *count += 1,
            other => *other = Repr::Wire { meta: from_tag, count: 1 },
        }
        let limit = limits.max_user_fields;
        if self.len() > limit { Err(MetaError::TooManyUserFields { limit }) } else { decode_entry(entry).map(drop) }
    }

    /// Appends the entries to `entries`. Those of a frame are copied into `texts` at once, so that whoever keeps one does not
    /// keep the frame. That allocates nothing if `texts` has enough memory, and nobody has kept an earlier entry.
    /// Returns how many bytes were copied.
    pub(crate) fn copy_into(&self, entries: &mut Vec<(Bytes, Bytes)>, texts: &mut BytesMut) -> usize {
        match self.0 {
            Repr::Empty => {}
            Repr::Pairs(pairs) => entries.extend_from_slice(pairs),
            Repr::Wire { meta, count } => {
                texts.extend_from_slice(meta);
                let copy = texts.split().freeze();
                let mut rest = &copy[..];
                // A key or a value lies in the copy unless it is empty. `Bytes::slice_ref` costs more, because it is not inlined.
                let part = |text: &[u8]| {
                    let at = if text.is_empty() { 0 } else { text.as_ptr().addr() - copy.as_ptr().addr() };
                    copy.slice(at..at + text.len())
                };
                entries.reserve(count);
                for _ in 0..count {
                    let Some((key, value)) = next_entry(&mut rest) else { break };
                    entries.push((part(key), part(value)));
                }
                return meta.len();
            }
        }
        0
    }

    /// Writes the entries, last one first.
    #[inline(always)]
    pub(super) fn write(&self, out: &mut Writer<'_>) {
        match self.0 {
            Repr::Empty => {}
            Repr::Pairs(pairs) => {
                for (key, value) in pairs.iter().rev() {
                    write_entry(out, key, value);
                }
            }
            // Only a frame that is passed on has these.
            Repr::Wire { .. } => {
                for (key, value) in self.iter().collect::<Vec<_>>().into_iter().rev() {
                    write_entry(out, key, value);
                }
            }
        }
    }
}

impl<'a> From<&'a [(Bytes, Bytes)]> for UserFields<'a> {
    #[inline]
    fn from(pairs: &'a [(Bytes, Bytes)]) -> Self {
        Self(Repr::Pairs(pairs))
    }
}

impl fmt::Debug for UserFields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(self.iter().map(|(k, v)| (String::from_utf8_lossy(k), String::from_utf8_lossy(v))))
            .finish()
    }
}

impl PartialEq for UserFields<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for UserFields<'_> {}
