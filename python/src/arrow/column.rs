//! An array of Arrow as it lies in memory.

use std::ptr;

/// The error is the reason why the data is invalid.
pub(super) type Checked<T> = Result<T, &'static str>;

pub(super) const OUT_OF_BOUNDS: &str = "an offset or an index is out of bounds";

/// The bytes of one view.
pub(crate) const VIEW: usize = 16;

/// How the rows of a type lie in its buffers. A number is the width of a value or an offset in bytes, unless its variant says otherwise.
pub(crate) enum Layout {
    Null,
    Bits,
    Fixed(usize),
    Text(usize),
    Views,
    List(usize),
    ListView(usize),
    /// Each row has this many rows of the child.
    FixedList(usize),
    Struct,
    /// A sparse union, with the code of each child.
    Sparse(Vec<u8>),
    /// A dense union, with the code of each child.
    Dense(Vec<u8>),
    RunEnds,
}

impl Layout {
    /// Reads a format string of the C data interface.
    pub(crate) fn of(format: &str) -> Option<Self> {
        let (name, arguments) = format.split_once(':').unwrap_or((format, ""));
        let codes = || arguments.split_terminator(',').map(|code| code.parse().ok()).collect::<Option<_>>();
        Some(match name {
            "n" => Self::Null,
            "b" => Self::Bits,
            "c" | "C" => Self::Fixed(1),
            "s" | "S" | "e" => Self::Fixed(2),
            "i" | "I" | "f" | "tdD" | "tts" | "ttm" | "tiM" => Self::Fixed(4),
            "l" | "L" | "g" | "tdm" | "ttu" | "ttn" | "tiD" => Self::Fixed(8),
            "tss" | "tsm" | "tsu" | "tsn" | "tDs" | "tDm" | "tDu" | "tDn" => Self::Fixed(8),
            "tin" => Self::Fixed(16),
            "d" => Self::Fixed(arguments.split(',').nth(2).unwrap_or("128").parse::<usize>().ok()? / 8),
            "w" => Self::Fixed(arguments.parse().ok()?),
            "u" | "z" => Self::Text(4),
            "U" | "Z" => Self::Text(8),
            "vu" | "vz" => Self::Views,
            "+l" | "+m" => Self::List(4),
            "+L" => Self::List(8),
            "+vl" => Self::ListView(4),
            "+vL" => Self::ListView(8),
            "+w" => Self::FixedList(arguments.parse().ok()?),
            "+s" => Self::Struct,
            "+us" => Self::Sparse(codes()?),
            "+ud" => Self::Dense(codes()?),
            "+r" => Self::RunEnds,
            _ => return None,
        })
    }

    pub(crate) fn has_bitmap(&self) -> bool {
        !matches!(self, Self::Null | Self::Sparse(_) | Self::Dense(_) | Self::RunEnds)
    }
}

pub(crate) struct Column<'a> {
    pub(crate) layout: Layout,
    pub(crate) is_nullable: bool,
    /// The number of rows that the buffers have before the first one of this array.
    pub(crate) offset: usize,
    pub(crate) len: usize,
    /// The bitmap, unless it is known that no row is null.
    pub(crate) validity: Option<&'a [u8]>,
    /// The other buffers, in the order of Arrow's format. They are all empty if the array is.
    pub(crate) buffers: Vec<&'a [u8]>,
    pub(crate) children: Vec<Self>,
    /// If this is set, the array's own values are indices.
    pub(crate) dictionary: Option<Box<Dictionary<'a>>>,
}

pub(crate) struct Dictionary<'a> {
    /// Its number in the schema's message.
    pub(crate) id: usize,
    pub(crate) has_signed_indices: bool,
    pub(crate) is_ordered: bool,
    pub(crate) values: Column<'a>,
}

impl Column<'_> {
    /// Returns true if two arrays of one type are the same memory.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let dictionaries = self.dictionary.as_ref().zip(other.dictionary.as_ref());
        (self.offset, self.len) == (other.offset, other.len)
            && self.validity.map(ptr::from_ref) == other.validity.map(ptr::from_ref)
            && self.buffers.iter().copied().map(ptr::from_ref).eq(other.buffers.iter().copied().map(ptr::from_ref))
            && self.children.iter().zip(&other.children).all(|(ours, theirs)| ours.is_same(theirs))
            && dictionaries.is_none_or(|(ours, theirs)| ours.values.is_same(&theirs.values))
    }
}
