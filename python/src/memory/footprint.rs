//! The addresses that arrays occupy, and which arrays have a byte in common.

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

/// Where the elements of an array lie.
pub(super) struct Elements {
    /// The address of the element whose indices are all zero.
    pub(super) first: isize,
    pub(super) item_size: isize,
    pub(super) dimensions: Vec<Dimension>,
}

impl Elements {
    /// The bytes that they have on the wire.
    pub(super) fn bytes(&self) -> usize {
        self.dimensions.iter().fold(self.item_size, |len, it| len.saturating_mul(it.count)).cast_unsigned()
    }

    /// Returns true if they follow each other in row-major order.
    pub(super) fn are_contiguous(&self) -> bool {
        let extend = |run: isize, it: &Dimension| (it.count == 1 || it.stride == run).then(|| run * it.count);
        self.bytes() == 0 || self.dimensions.iter().rev().try_fold(self.item_size, extend).is_some()
    }

    /// Returns true if a dimension has the same elements at several indices.
    pub(super) fn repeat(&self) -> bool {
        self.bytes() > 0 && self.dimensions.iter().any(|it| it.count > 1 && it.stride == 0)
    }

    /// Returns `None` if there are no elements.
    pub(super) fn into_block(self) -> Option<Block> {
        (self.bytes() > 0).then(|| Block::new(self))
    }
}

/// The bytes of an array that is not empty: a contiguous run, which each dimension repeats.
#[derive(Clone)]
pub(crate) struct Block {
    start: isize,
    run: isize,
    /// Their strides are positive, and descend.
    dimensions: Vec<Dimension>,
}

impl Block {
    fn new(Elements { first: mut start, item_size, mut dimensions }: Elements) -> Self {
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

    /// This part without an outer dimension of `stride`, at its distance from `origin` modulo that stride.
    fn first_row(self, origin: isize, stride: isize) -> Self {
        let dimensions = &self.dimensions[usize::from(self.outer_stride() == stride)..];
        Self { start: (self.start - origin) % stride, dimensions, ..self }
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

/// Groups the indices of blocks that may overlap. Comparing each pair would take too long for the interleaved pages of a cache.
pub(super) fn groups<'a>(blocks: impl Iterator<Item = (usize, &'a Block)>) -> Vec<Vec<usize>> {
    let mut groups = Vec::new();
    find_groups(blocks.map(|(index, block)| (index, block.whole())).collect(), &mut groups);
    groups
}

/// Parts whose ranges intersect are still apart if their addresses differ modulo their largest stride.
fn find_groups(mut parts: Vec<(usize, Part<'_>)>, groups: &mut Vec<Vec<usize>>) {
    parts.sort_unstable_by_key(|(_, part)| part.start);
    let mut end = isize::MIN;
    let clusters = parts.chunk_by(|(_, earlier), (_, later)| {
        end = end.max(earlier.end());
        later.start < end
    });

    for cluster in clusters.filter(|cluster| cluster.len() > 1) {
        let origin = cluster[0].1.start;
        let stride = cluster.iter().map(|(_, part)| part.outer_stride()).max().filter(|stride| *stride > 0);
        let rows = stride.and_then(|stride| {
            let rows = cluster.iter().map(|(index, part)| (*index, part.first_row(origin, stride)));
            rows.map(|row| (row.1.end() <= stride).then_some(row)).collect()
        });
        match rows {
            Some(rows) => find_groups(rows, groups),
            None => groups.push(cluster.iter().map(|(index, _)| *index).collect()),
        }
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
