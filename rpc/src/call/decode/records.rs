//! Walks over the records of a serialized message, without taking memory.
//!
//! It reads with prost's own functions, and notices the end of a nested message as late as prost does. So it gets at least as far into
//! a malformed message as decoding would.

use bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// How deep messages may be nested. prost's own limit of 100 comes first.
const MAX_DEPTH: u32 = 128;

/// The bytes are no valid message.
#[derive(Debug)]
pub(super) struct Malformed;

/// A message that is being read.
#[derive(Clone, Copy)]
pub(super) struct Records {
    /// How many bytes of the buffer lie behind the message. A group has 0, because it has no length.
    behind: usize,
    /// The number of the group, whose last record repeats it.
    group: Option<u32>,
    depth: u32,
}

/// The key of a record. Its value follows in the buffer.
#[derive(Clone, Copy)]
pub(super) struct Key {
    pub(super) number: u32,
    pub(super) wire: WireType,
}

impl Records {
    /// The message that fills the buffer.
    pub(super) const OUTERMOST: Self = Self { behind: 0, group: None, depth: 0 };

    /// Reads the next key, or returns `None` at the end of the message.
    #[inline(always)]
    pub(super) fn next(self, bytes: &mut impl Buf) -> Result<Option<Key>, Malformed> {
        if bytes.remaining() <= self.behind {
            return if bytes.remaining() == self.behind && self.group.is_none() { Ok(None) } else { Err(Malformed) };
        }
        let (number, wire) = decode_key(bytes).map_err(|_| Malformed)?;
        if wire == WireType::EndGroup {
            return if self.group == Some(number) { Ok(None) } else { Err(Malformed) };
        }
        Ok(Some(Key { number, wire }))
    }

    /// Begins the message or the group that follows `key`.
    #[inline]
    pub(super) fn enter(self, key: Key, bytes: &mut impl Buf) -> Result<Self, Malformed> {
        let depth = self.depth + 1;
        match key.wire {
            _ if depth > MAX_DEPTH => Err(Malformed),
            WireType::LengthDelimited => {
                let len = length(bytes)?;
                Ok(Self { behind: bytes.remaining() - len, group: None, depth })
            }
            WireType::StartGroup => Ok(Self { behind: 0, group: Some(key.number), depth }),
            _ => Err(Malformed),
        }
    }
}

impl Key {
    /// Passes over the value.
    #[inline(always)]
    pub(super) fn skip(self, bytes: &mut impl Buf) -> Result<(), Malformed> {
        match self.wire {
            WireType::Varint => varint(bytes).map(drop),
            _ => skip_field(self.wire, self.number, bytes, DecodeContext::default()).map_err(|_| Malformed),
        }
    }
}

#[inline(always)]
pub(super) fn varint(bytes: &mut impl Buf) -> Result<u64, Malformed> {
    decode_varint(bytes).map_err(|_| Malformed)
}

/// Reads the length of a value, and checks that the buffer has that many more bytes.
#[inline]
pub(super) fn length(bytes: &mut impl Buf) -> Result<usize, Malformed> {
    usize::try_from(varint(bytes)?).ok().filter(|len| *len <= bytes.remaining()).ok_or(Malformed)
}
