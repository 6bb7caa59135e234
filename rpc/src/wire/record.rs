//! The records of a serialized message: each is a field's number and one value.

use prost::encoding::{DecodeContext, WireType, decode_varint, encode_varint, skip_field};

/// A value on the wire.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    /// The number of the field.
    pub number: u32,
    /// How the value is encoded.
    pub wire: WireType,
    /// The value of a varint, or of a fixed number of bytes.
    pub bits: u64,
    /// What follows a length, or the inside of a group.
    pub bytes: &'a [u8],
}

impl<'a> Record<'a> {
    /// A record with these fields.
    pub fn new(number: u32, wire: WireType, bits: u64, bytes: &'a [u8]) -> Self {
        Self { number, wire, bits, bytes }
    }

    /// Takes a record from the front of `rest`. Returns `None` if it is corrupt.
    #[inline(always)]
    pub fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let (number, wire) = take_key(rest)?;
        Self::take_value(number, wire, rest)
    }

    /// Takes a value that has no key, as in a packed list.
    #[inline(always)]
    pub fn take_value(number: u32, wire: WireType, rest: &mut &'a [u8]) -> Option<Self> {
        let mut record = Self::new(number, wire, 0, &[]);
        let all = *rest;
        match wire {
            WireType::Varint => record.bits = take_varint(rest)?,
            WireType::ThirtyTwoBit => {
                (record.bits, *rest) =
                    all.split_first_chunk().map(|(it, rest)| (u32::from_le_bytes(*it).into(), rest))?;
            }
            WireType::SixtyFourBit => {
                (record.bits, *rest) = all.split_first_chunk().map(|(it, rest)| (u64::from_le_bytes(*it), rest))?;
            }
            WireType::LengthDelimited => {
                let len = take_varint(rest)?.try_into().ok()?;
                (record.bytes, *rest) = (*rest).split_at_checked(len)?;
            }
            WireType::StartGroup => (record.bytes, *rest) = split_group(number, all)?,
            WireType::EndGroup => return None,
        }
        Some(record)
    }

    /// Returns true if the value is the default of its wire type.
    pub fn is_zero(&self) -> bool {
        self.bits == 0 && self.bytes.is_empty()
    }

    /// Appends the key and the value to `out`.
    #[inline(always)]
    pub fn put(&self, out: &mut Vec<u8>) {
        put_key(self.number, self.wire, out);
        self.put_value(out);
    }

    /// Appends the value without its key, as in a packed list.
    #[inline(always)]
    pub fn put_value(&self, out: &mut Vec<u8>) {
        match self.wire {
            WireType::Varint => put_varint(self.bits, out),
            WireType::ThirtyTwoBit => out.extend_from_slice(&(self.bits as u32).to_le_bytes()),
            WireType::SixtyFourBit => out.extend_from_slice(&self.bits.to_le_bytes()),
            WireType::LengthDelimited => {
                put_varint(self.bytes.len() as u64, out);
                out.extend(self.bytes);
            }
            WireType::StartGroup | WireType::EndGroup => {
                out.extend(self.bytes);
                put_key(self.number, WireType::EndGroup, out);
            }
        }
    }
}

/// Splits `all` that follows the start of a group into the inside of the group, and what follows its end.
fn split_group(number: u32, all: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = all;
    loop {
        let inside = &all[..all.len() - rest.len()];
        match take_key(&mut rest)? {
            (end, WireType::EndGroup) if end == number => return Some((inside, rest)),
            (inner, wire) => skip_field(wire, inner, &mut rest, DecodeContext::default()).ok()?,
        }
    }
}

/// Takes the number and the wire type of a record.
#[inline]
fn take_key(rest: &mut &[u8]) -> Option<(u32, WireType)> {
    let key = u32::try_from(take_varint(rest)?).ok().filter(|key| key >> 3 != 0)?;
    Some((key >> 3, WireType::try_from(u64::from(key & 7)).ok()?))
}

/// Takes a varint. Most have one byte, which costs less than the call of prost's function.
#[inline(always)]
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    if let [value @ ..0x80, after @ ..] = *rest {
        *rest = after;
        return Some((*value).into());
    }
    // Lending a copy to prost lets the caller keep `rest` in registers.
    let mut after = *rest;
    let value = decode_varint(&mut after).ok()?;
    *rest = after;
    Some(value)
}

/// Appends the key of a record to `out`.
#[inline]
pub fn put_key(number: u32, wire: WireType, out: &mut Vec<u8>) {
    put_varint((number << 3 | wire as u32).into(), out);
}

/// Writes a varint. Most have one byte, which costs less than the call of prost's function.
#[inline]
fn put_varint(value: u64, out: &mut Vec<u8>) {
    if value < 0x80 { out.push(value as u8) } else { encode_varint(value, out) }
}

/// The records in `rest`, up to the first one that is corrupt.
pub fn records(mut rest: &[u8]) -> impl Iterator<Item = Record<'_>> {
    // At the end, prost would allocate an error.
    std::iter::from_fn(move || if rest.is_empty() { None } else { Record::take(&mut rest) })
}
