//! The free parts of some memory. The pool's arena and the application's regions cut their buffers from them.

mod pairs;

use std::ops::Range;

use self::pairs::Pairs;

/// Ranges of which no two touch. Each change takes logarithmic time.
#[derive(Debug, Default)]
pub struct FreeRanges {
    /// Start and length of each range.
    by_start: Pairs,
    /// Aligned length and start of each range.
    by_length: Pairs,
    bytes: usize,
    /// One less than the alignment.
    mask: usize,
}

impl FreeRanges {
    /// No ranges, for buffers that begin at a multiple of `alignment`, which is a power of two. The default alignment is 1.
    pub fn aligned(alignment: usize) -> Self {
        Self { mask: alignment - 1, ..Self::default() }
    }

    /// The bytes from `start` to the next aligned place.
    #[inline]
    fn padding(&self, start: usize) -> usize {
        start.wrapping_neg() & self.mask
    }

    /// The length of the longest aligned buffer in `range`.
    pub fn aligned_len(&self, range: &Range<usize>) -> usize {
        range.len().saturating_sub(self.padding(range.start))
    }

    /// The sum of all lengths.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The ranges that have room for an aligned buffer of `len` bytes, shortest first.
    #[inline]
    pub fn at_least(&self, len: usize) -> impl DoubleEndedIterator<Item = Range<usize>> {
        self.by_length.range(len..usize::MAX).map(|(len, start)| start..start + self.padding(start) + len)
    }

    /// The ranges that begin within `bounds`.
    pub fn within(&self, bounds: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        self.by_start.range(bounds).map(|(start, len)| start..start + len)
    }

    /// Removes `range`, which is not empty. Returns `false`, and changes nothing, unless all of it is free.
    pub fn take(&mut self, range: &Range<usize>) -> bool {
        let Some(free) = self.last_from(range.start).filter(|free| range.end <= free.end) else { return false };
        self.remove(&free);
        self.insert(free.start..range.start);
        self.insert(range.end..free.end);
        true
    }

    /// Adds `range`, of which nothing is free, and joins it with its neighbours. Returns the result.
    pub fn give(&mut self, mut range: Range<usize>) -> Range<usize> {
        if let Some(after) = self.last_from(range.end).filter(|free| free.start == range.end) {
            self.remove(&after);
            range.end = after.end;
        }
        if let Some(before) = self.last_from(range.start).filter(|free| free.end == range.start) {
            self.remove(&before);
            range.start = before.start;
        }
        self.insert(range.clone());
        range
    }

    /// The last range that begins at `at` or before.
    #[inline]
    fn last_from(&self, at: usize) -> Option<Range<usize>> {
        self.by_start.last_up_to(at).map(|(start, len)| start..start + len)
    }

    fn insert(&mut self, range: Range<usize>) {
        if !range.is_empty() {
            self.by_start.insert((range.start, range.len()));
            self.by_length.insert((self.aligned_len(&range), range.start));
            self.bytes += range.len();
        }
    }

    fn remove(&mut self, range: &Range<usize>) {
        self.by_start.remove((range.start, range.len()));
        self.by_length.remove((self.aligned_len(range), range.start));
        self.bytes -= range.len();
    }
}
