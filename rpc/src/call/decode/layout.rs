//! Estimates how much memory a serialized message takes when it is decoded.
//!
//! Two bytes on the wire can be a record of any size in a list, so the length of a message says little about that.

use bytes::Buf;
use prost::encoding::WireType;

use super::records::{Key, Malformed, Records, length};

/// What an allocation takes in addition to its contents. The smallest block of glibc's allocator has this size.
const BLOCK: u64 = 32;

/// From this size on, a list has pages of its own, and the capacity that it never touches takes no memory.
const OWN_PAGES: u64 = 128 << 10;

/// Counting the numbers in this many bytes takes about as long as reading one record.
const VARINT_BYTES_PER_STEP: usize = 16;

/// The fields of a request that take memory when it is decoded. `ucrpc-build` writes one for each request that has a list, a map or a
/// recursive field.
#[derive(Debug)]
pub struct RequestLayout {
    /// The request's type comes first. The fields of each type are in the order of their numbers.
    types: &'static [&'static [Part]],
    /// The most memory that one byte on the wire can become.
    factor: u64,
}

/// A field that takes memory outside its message.
#[derive(Debug)]
pub struct Part {
    number: u32,
    kept: Kept,
    holds: Holds,
}

/// Where the values of a field are. The number is the size of one value, or of one entry.
#[derive(Debug, Clone, Copy)]
pub enum Kept {
    /// In the message itself.
    Inline,
    /// In a `Box`.
    Boxed(u32),
    /// In a `Vec`.
    List(u32),
    /// In a `HashMap` or a `BTreeMap`.
    Map(u32),
}

/// What the values of a field are.
#[derive(Debug, Clone, Copy)]
pub enum Holds {
    /// Numbers of varying length on the wire.
    Varints,
    /// Numbers with this many bytes on the wire.
    Fixed(u8),
    /// Strings or bytes.
    Text,
    /// Messages, whose type has this index in the layout.
    Messages(usize),
}

impl Part {
    /// Describes a field.
    pub const fn new(number: u32, kept: Kept, holds: Holds) -> Self {
        Self { number, kept, holds }
    }
}

impl Kept {
    /// The memory for `count` values, without what they point to.
    const fn memory(self, count: u64) -> u64 {
        match self {
            _ if count == 0 => 0,
            Self::Inline => 0,
            Self::Boxed(size) => count * (size as u64 + BLOCK),
            Self::List(size) if count * size as u64 >= OWN_PAGES => count * size as u64 + BLOCK,
            Self::List(size) => capacity(count, 4) * size as u64 + BLOCK,
            // A hash table is at most seven eighths full, and has one more byte for each bucket. Eight buckets also cover a tree's first node.
            Self::Map(size) => capacity(count + count / 7, 8) * (size as u64 + 1) + BLOCK,
        }
    }
}

const fn capacity(count: u64, least: u64) -> u64 {
    if count < least { least } else { count.next_power_of_two() }
}

impl RequestLayout {
    #[doc(hidden)]
    pub const fn new(types: &'static [&'static [Part]]) -> Self {
        let mut factor = 1;
        let mut index = 0;
        while index < types.len() {
            let mut at = 0;
            while at < types[index].len() {
                // A collection costs most for its first value, and each record has at least two bytes.
                let most = (types[index][at].kept.memory(1) + BLOCK).div_ceil(2);
                factor = if most > factor { most } else { factor };
                at += 1;
            }
            index += 1;
        }
        Self { types, factor }
    }

    /// The most memory that any message of `len` bytes takes.
    #[inline]
    pub(crate) fn at_most(&self, len: usize) -> u64 {
        self.factor.saturating_mul(len as u64)
    }

    /// The memory that this message takes. The scan stops when it has counted more than `limit`.
    ///
    /// For a malformed message, this is what prost takes before it finds the fault.
    pub(crate) fn memory(&self, message: impl Buf, limit: u64) -> u64 {
        self.scan(message, limit, usize::MAX).memory
    }

    /// As [`Self::memory`], but gives up after about `steps` records.
    pub(crate) fn memory_within(&self, message: impl Buf, limit: u64, steps: usize) -> Option<u64> {
        let scan = self.scan(message, limit, steps);
        (scan.steps > 0).then_some(scan.memory)
    }

    fn scan(&self, mut message: impl Buf, limit: u64, steps: usize) -> Scan {
        let mut scan = Scan { types: self.types, memory: 0, limit, steps };
        _ = scan.message(self.types[0], Records::OUTERMOST, &mut message);
        scan
    }
}

struct Scan {
    types: &'static [&'static [Part]],
    memory: u64,
    limit: u64,
    /// How many steps are left.
    steps: usize,
}

/// The message is malformed, or the scan has reached one of its limits.
struct Stop;

impl From<Malformed> for Stop {
    fn from(_: Malformed) -> Self {
        Self
    }
}

/// Records of one field that follow each other.
struct Run {
    part: Option<&'static Part>,
    number: u32,
    values: u64,
}

impl Scan {
    /// Each run of a field counts as a collection of its own. Protobuf's writers keep the records of a field together, and for
    /// others, the sum is no less than the memory that is touched.
    fn message(&mut self, parts: &'static [Part], records: Records, bytes: &mut impl Buf) -> Result<(), Stop> {
        let mut run = Run { part: None, number: 0, values: 0 };
        while let Some(key) = records.next(bytes)? {
            self.spend(1)?;
            if key.number != run.number {
                let part = parts.binary_search_by_key(&key.number, |part| part.number).ok().map(|at| &parts[at]);
                run = Run { part, number: key.number, values: 0 };
            }
            let Some(part) = run.part else {
                match key.wire {
                    // The records of an unknown group cost steps, too.
                    WireType::StartGroup => self.message(&[], records.enter(key, bytes)?, bytes)?,
                    _ => key.skip(bytes)?,
                }
                continue;
            };
            match part.holds {
                Holds::Varints | Holds::Fixed(_) => {
                    let values = self.numbers(part.holds, key, bytes)?;
                    self.add(part, &mut run, values, 0)?;
                }
                Holds::Text if key.wire == WireType::LengthDelimited => {
                    let len = length(bytes)?;
                    bytes.advance(len);
                    self.add(part, &mut run, 1, if len == 0 { 0 } else { len as u64 + BLOCK })?;
                }
                Holds::Text => return Err(Stop),
                Holds::Messages(index) => {
                    self.add(part, &mut run, 1, 0)?;
                    self.message(self.types[index], records.enter(key, bytes)?, bytes)?;
                }
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn spend(&mut self, steps: usize) -> Result<(), Stop> {
        self.steps = self.steps.saturating_sub(steps);
        if self.steps == 0 { Err(Stop) } else { Ok(()) }
    }

    /// Counts more values of a field, and the memory that they point to.
    #[inline(always)]
    fn add(&mut self, part: &Part, run: &mut Run, values: u64, contents: u64) -> Result<(), Stop> {
        let before = part.kept.memory(run.values);
        run.values += values;
        self.memory = self.memory - before + part.kept.memory(run.values) + contents;
        if self.memory > self.limit { Err(Stop) } else { Ok(()) }
    }

    /// Passes over one record of a list of numbers, which may be packed, and returns how many it has.
    fn numbers(&mut self, holds: Holds, key: Key, bytes: &mut impl Buf) -> Result<u64, Stop> {
        match (key.wire, holds) {
            (WireType::StartGroup, _) => Err(Stop),
            (WireType::LengthDelimited, Holds::Fixed(width)) => {
                let len = length(bytes)?;
                bytes.advance(len);
                Ok(len.div_ceil(width.into()) as u64)
            }
            (WireType::LengthDelimited, _) => {
                let len = length(bytes)?;
                self.spend(len / VARINT_BYTES_PER_STEP)?;
                Ok(count_varints(bytes, len))
            }
            _ => Ok(key.skip(bytes).map(|()| 1)?),
        }
    }
}

/// Passes over `len` bytes of packed numbers. Only the last byte of each has its high bit clear.
fn count_varints(bytes: &mut impl Buf, mut len: usize) -> u64 {
    let mut count = 0;
    while len > 0 {
        let step = len.min(bytes.chunk().len());
        count += bytes.chunk()[..step].iter().filter(|byte| **byte < 0x80).count() as u64;
        bytes.advance(step);
        len -= step;
    }
    count
}
