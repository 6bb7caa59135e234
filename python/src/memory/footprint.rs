//! The addresses that arrays occupy, and whether two sets of arrays have a byte in common.

use std::cmp::Reverse;

/// The work for one pair of arrays. Slices of one tensor take a few steps for each dimension. Only interleaved arrays with
/// unrelated strides can take more, and they then count as overlapping.
const MAX_STEPS: u32 = 1 << 14;

#[derive(Clone, Copy)]
pub(crate) struct Dimension {
    pub(crate) count: isize,
    /// In bytes.
    pub(crate) stride: isize,
}

/// The bytes of an array that is not empty: a contiguous run, which each dimension repeats.
pub(crate) struct Block {
    start: isize,
    run: isize,
    /// Their strides are positive, and descend.
    dimensions: Vec<Dimension>,
}

impl Block {
    /// `first` is the address of the element whose indices are all zero.
    pub(crate) fn new(first: isize, item_size: isize, mut dimensions: Vec<Dimension>) -> Self {
        let mut start = first;
        dimensions.retain(|it| it.count > 1 && it.stride != 0);
        for it in dimensions.iter_mut().filter(|it| it.stride < 0) {
            start += it.stride * (it.count - 1);
            it.stride = -it.stride;
        }
        dimensions.sort_unstable_by_key(|it| Reverse(it.stride));

        let mut run = item_size;
        while let Some(inner) = dimensions.pop_if(|it| it.stride <= run) {
            run += inner.stride * (inner.count - 1);
        }
        Self { start, run, dimensions }
    }

    fn whole(&self) -> Part<'_> {
        Part { start: self.start, run: self.run, dimensions: &self.dimensions }
    }
}

/// A block, or what is left of it when its outer indices are fixed.
#[derive(Clone, Copy)]
struct Part<'a> {
    start: isize,
    run: isize,
    dimensions: &'a [Dimension],
}

impl Part<'_> {
    fn end(self) -> isize {
        self.start + self.run + self.dimensions.iter().map(|it| it.stride * (it.count - 1)).sum::<isize>()
    }

    fn outer_stride(self) -> isize {
        self.dimensions.first().map_or(0, |it| it.stride)
    }

    fn overlaps(self, mut other: Self, steps_left: &mut u32) -> bool {
        if self.end() <= other.start || other.end() <= self.start {
            return false;
        }
        if self.outer_stride() < other.outer_stride() {
            return other.overlaps(self, steps_left);
        }
        let Some((outer, dimensions)) = self.dimensions.split_first() else { return true };
        let row = Self { dimensions, ..self };

        // If both have this stride, only the difference of their indices matters.
        let mut lowest = 0;
        if other.outer_stride() == outer.stride {
            lowest = 1 - other.dimensions[0].count;
            other.dimensions = &other.dimensions[1..];
        }

        let first = lowest.max((other.start - row.end()).div_euclid(outer.stride) + 1);
        let last = (outer.count - 1).min((other.end() - 1 - row.start).div_euclid(outer.stride));
        (first..=last).any(|index| {
            *steps_left = steps_left.saturating_sub(1);
            *steps_left == 0 || Self { start: row.start + index * outer.stride, ..row }.overlaps(other, steps_left)
        })
    }
}

/// The bytes of several arrays.
pub(crate) struct Footprint {
    /// In the order of their starts, each with the highest end among it and those before it.
    blocks: Vec<(Block, isize)>,
    start: isize,
    end: isize,
}

impl Footprint {
    pub(crate) fn new(mut blocks: Vec<Block>) -> Self {
        blocks.sort_unstable_by_key(|block| block.start);
        let start = blocks.first().map_or(0, |block| block.start);

        let mut end = start;
        let with_reach = |block: Block| {
            end = end.max(block.whole().end());
            (block, end)
        };
        let blocks = blocks.into_iter().map(with_reach).collect();
        Self { blocks, start, end }
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        if self.end <= other.start || other.end <= self.start {
            return false;
        }
        let (few, many) = if self.blocks.len() <= other.blocks.len() { (self, other) } else { (other, self) };
        few.blocks.iter().any(|(block, _)| many.contains_some_of(block.whole()))
    }

    fn contains_some_of(&self, part: Part<'_>) -> bool {
        let end = part.end();
        let earlier = &self.blocks[..self.blocks.partition_point(|(block, _)| block.start < end)];
        let mut candidates = earlier.iter().rev().take_while(|(_, reach)| *reach > part.start);
        candidates.any(|(block, _)| block.whole().overlaps(part, &mut { MAX_STEPS }))
    }
}
