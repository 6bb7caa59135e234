//! Arrow's bitmaps, in which the lowest bit of a byte comes first.

use std::ops::Range;

const WORD: usize = 64;

/// A word with its lowest `count` bits set. `count` is at least 1.
fn ones(count: usize) -> u64 {
    u64::MAX >> (WORD - count)
}

/// The bits from `at` on, with zeros beyond the bitmap's end.
#[inline]
fn word_at(bitmap: &[u8], at: usize) -> u64 {
    let rest = &bitmap[at / 8..];
    let bytes = rest.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 16];
        padded[..rest.len()].copy_from_slice(rest);
        padded
    });
    (u128::from_le_bytes(bytes) >> (at % 8)) as u64
}

#[inline]
pub(super) fn is_set(bitmap: &[u8], at: usize) -> bool {
    (bitmap[at / 8] >> (at % 8)) & 1 == 1
}

/// The positions of the zeros in a range of a bitmap.
pub(super) fn zeros(bitmap: &[u8], range: Range<usize>) -> impl Iterator<Item = usize> {
    let end = range.end;
    range.step_by(WORD).flat_map(move |at| {
        let mut left = !word_at(bitmap, at) & ones(WORD.min(end - at));
        std::iter::from_fn(move || {
            let found = left.lowest_one()?;
            left &= left - 1;
            Some(at + found as usize)
        })
    })
}

pub(super) fn count_ones(bitmap: &[u8], len: usize) -> usize {
    (0..len).step_by(WORD).map(|at| (word_at(bitmap, at) & ones(WORD.min(len - at))).count_ones() as usize).sum()
}

/// A bitmap that is being written. The bits after its end are zero.
#[derive(Default)]
pub(super) struct Bits {
    words: Vec<[u8; 8]>,
    /// The bits that do not fill a word yet.
    last: u64,
    len: usize,
}

impl Bits {
    /// Appends `count` bits. `word` gets the number of those that it has given so far, and returns the next ones.
    #[inline]
    fn extend(&mut self, count: usize, word: impl Fn(usize) -> u64) {
        self.words.reserve(count / WORD + 1);
        for done in (0..count).step_by(WORD) {
            let (used, taken) = (self.len % WORD, WORD.min(count - done));
            let bits = word(done) & ones(taken);
            self.last |= bits << used;
            if used + taken >= WORD {
                self.words.push(self.last.to_le_bytes());
                self.last = bits.unbounded_shr((WORD - used) as u32);
            }
            self.len += taken;
        }
    }

    pub(super) fn copy(&mut self, bitmap: &[u8], range: Range<usize>) {
        self.extend(range.len(), |done| word_at(bitmap, range.start + done));
    }

    pub(super) fn repeat(&mut self, bit: bool, count: usize) {
        self.extend(count, |_| if bit { u64::MAX } else { 0 });
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.words.push(self.last.to_le_bytes());
        let mut bytes = self.words.into_flattened();
        bytes.truncate(self.len.div_ceil(8));
        bytes
    }
}

/// Copies rows of `width` bytes, and writes zeros for those whose bit in `shown` is zero.
pub(super) fn copy_shown(target: &mut [u8], rows: &[u8], width: usize, shown: &[u8]) {
    let done = match width {
        1 => copy_masked::<1>(target, rows, shown),
        2 => copy_masked::<2>(target, rows, shown),
        4 => copy_masked::<4>(target, rows, shown),
        8 => copy_masked::<8>(target, rows, shown),
        _ => 0,
    };
    target[done * width..].copy_from_slice(&rows[done * width..]);
    for at in zeros(shown, done..rows.len().checked_div(width).unwrap_or(0)) {
        target[at * width..][..width].fill(0);
    }
}

/// Does the work of [`copy_shown`] for whole bytes of `shown`, without branches. Returns the number of rows that it has copied.
fn copy_masked<const WIDTH: usize>(target: &mut [u8], rows: &[u8], shown: &[u8]) -> usize {
    // These are the masks of four rows, for each value of their four bits.
    let masks = &const {
        let mut masks = [[[0_u8; WIDTH]; 4]; 16];
        let mut at = 0;
        while at < 16 * 4 {
            if ((at / 4) >> (at % 4)) & 1 == 1 {
                masks[at / 4][at % 4] = [u8::MAX; WIDTH];
            }
            at += 1;
        }
        masks
    };
    let (targets, sources) = (target.as_chunks_mut::<WIDTH>().0.as_chunks_mut::<8>().0, rows.as_chunks::<WIDTH>().0);
    for ((target, source), bits) in targets.iter_mut().zip(sources.as_chunks::<8>().0).zip(shown) {
        let mask = [masks[usize::from(bits & 0xf)], masks[usize::from(bits >> 4)]];
        let bytes = target.as_flattened_mut().iter_mut().zip(source.as_flattened());
        bytes.zip(mask.as_flattened().as_flattened()).for_each(|((target, source), mask)| *target = source & mask);
    }
    sources.len() / 8 * 8
}
