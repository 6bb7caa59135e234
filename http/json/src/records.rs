//! The records of a serialized message: each is a field's number and one value.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field};

/// A value on the wire.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) number: u32,
    pub(crate) wire: WireType,
    /// The value of a varint, or of a fixed number of bytes.
    pub(crate) bits: u64,
    /// What follows a length, or the inside of a group.
    pub(crate) bytes: &'a [u8],
}

impl<'a> Record<'a> {
    pub(crate) fn new(number: u32, wire: WireType, bits: u64, bytes: &'a [u8]) -> Self {
        Self { number, wire, bits, bytes }
    }

    /// Takes a record from the front of `rest`. Returns `None` if it is corrupt.
    pub(crate) fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let (number, wire) = decode_key(rest).ok()?;
        Self::take_value(number, wire, rest)
    }

    /// Takes a value that has no key, as in a packed list.
    pub(crate) fn take_value(number: u32, wire: WireType, rest: &mut &'a [u8]) -> Option<Self> {
        let mut record = Self::new(number, wire, 0, &[]);
        let all = *rest;
        match wire {
            WireType::Varint => record.bits = decode_varint(rest).ok()?,
            WireType::ThirtyTwoBit => {
                (record.bits, *rest) =
                    all.split_first_chunk().map(|(it, rest)| (u32::from_le_bytes(*it).into(), rest))?;
            }
            WireType::SixtyFourBit => {
                (record.bits, *rest) = all.split_first_chunk().map(|(it, rest)| (u64::from_le_bytes(*it), rest))?;
            }
            WireType::LengthDelimited => {
                let len = decode_varint(rest).ok()?.try_into().ok()?;
                (record.bytes, *rest) = (*rest).split_at_checked(len)?;
            }
            WireType::StartGroup => loop {
                record.bytes = &all[..all.len() - rest.len()];
                match decode_key(rest).ok()? {
                    (end, WireType::EndGroup) if end == number => break,
                    (inner, wire) => skip_field(wire, inner, rest, DecodeContext::default()).ok()?,
                }
            },
            WireType::EndGroup => return None,
        }
        Some(record)
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.bits == 0 && self.bytes.is_empty()
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        encode_key(self.number, self.wire, out);
        self.put_value(out);
    }

    pub(crate) fn put_value(&self, out: &mut Vec<u8>) {
        match self.wire {
            WireType::Varint => encode_varint(self.bits, out),
            WireType::ThirtyTwoBit => out.extend((self.bits as u32).to_le_bytes()),
            WireType::SixtyFourBit => out.extend(self.bits.to_le_bytes()),
            WireType::LengthDelimited => {
                encode_varint(self.bytes.len() as u64, out);
                out.extend(self.bytes);
            }
            WireType::StartGroup | WireType::EndGroup => {
                out.extend(self.bytes);
                encode_key(self.number, WireType::EndGroup, out);
            }
        }
    }
}

/// The records in `rest`, up to the first one that is corrupt.
pub(crate) fn records(mut rest: &[u8]) -> impl Iterator<Item = Record<'_>> {
    // At the end, prost would allocate an error.
    std::iter::from_fn(move || if rest.is_empty() { None } else { Record::take(&mut rest) })
}
