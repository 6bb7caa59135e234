//! Which rows of an array travel, and in which order.

use std::{borrow::Cow, ops::Range};

use super::{
    bits::{self, Bits},
    column::{Checked, OUT_OF_BOUNDS},
};

#[derive(Clone)]
pub(super) enum Run {
    /// These rows of the array.
    Shown(Range<usize>),
    /// This many rows without content, which only keep a place: a parent is null there, or a sparse union has chosen another child.
    Blank(usize),
}

/// No run is empty.
#[derive(Clone, Default)]
pub(super) struct Rows {
    runs: Vec<Run>,
    len: usize,
}

impl Rows {
    pub(super) fn of(range: Range<usize>) -> Self {
        [range].into_iter().collect()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = Run> {
        self.runs.iter().cloned()
    }

    pub(super) fn shown(&self) -> impl Iterator<Item = Range<usize>> {
        self.runs().filter_map(|run| if let Run::Shown(range) = run { Some(range) } else { None })
    }

    /// The position of each row in the array, or `None` for a blank one.
    pub(super) fn each(&self) -> impl Iterator<Item = Option<usize>> {
        self.runs().flat_map(|run| {
            let (range, is_shown) = match run {
                Run::Shown(range) => (range, true),
                Run::Blank(count) => (0..count, false),
            };
            range.map(move |at| is_shown.then_some(at))
        })
    }

    pub(super) fn has_blanks(&self) -> bool {
        self.runs.iter().any(|run| matches!(run, Run::Blank(_)))
    }

    pub(super) fn show(&mut self, range: Range<usize>) {
        self.len += range.len();
        match self.runs.last_mut() {
            _ if range.is_empty() => {}
            Some(Run::Shown(last)) if last.end == range.start => last.end = range.end,
            _ => self.runs.push(Run::Shown(range)),
        }
    }

    pub(super) fn blank(&mut self, count: usize) {
        self.len += count;
        match self.runs.last_mut() {
            _ if count == 0 => {}
            Some(Run::Blank(last)) => *last += count,
            _ => self.runs.push(Run::Blank(count)),
        }
    }

    /// Makes `factor` rows of each one, and moves them by `offset`.
    pub(super) fn scaled(&self, factor: usize, offset: usize) -> Cow<'_, Self> {
        if (factor, offset) == (1, 0) {
            return Cow::Borrowed(self);
        }
        let mut scaled = Self::default();
        for run in self.runs() {
            match run {
                Run::Shown(range) => scaled.show(offset + range.start * factor..offset + range.end * factor),
                Run::Blank(count) => scaled.blank(count * factor),
            }
        }
        Cow::Owned(scaled)
    }

    /// Makes the rows blank that are null.
    pub(super) fn without_nulls(&self, validity: Option<&[u8]>) -> Cow<'_, Self> {
        let Some(validity) = validity else { return Cow::Borrowed(self) };
        let mut rows = Self::default();
        for run in self.runs() {
            match run {
                Run::Shown(mut rest) => {
                    for null in bits::zeros(validity, rest.clone()) {
                        rows.show(rest.start..null);
                        rows.blank(1);
                        rest.start = null + 1;
                    }
                    rows.show(rest);
                }
                Run::Blank(count) => rows.blank(count),
            }
        }
        Cow::Owned(rows)
    }

    /// One bit for each row: that of `bitmap` or else a one if the row is shown, and `blank` if not.
    pub(super) fn bits(&self, bitmap: Option<&[u8]>, blank: bool) -> Vec<u8> {
        let mut bits = Bits::default();
        for run in self.runs() {
            match (run, bitmap) {
                (Run::Shown(range), Some(bitmap)) => bits.copy(bitmap, range),
                (Run::Shown(range), None) => bits.repeat(true, range.len()),
                (Run::Blank(count), _) => bits.repeat(blank, count),
            }
        }
        bits.finish()
    }

    /// The `width` bytes of each row, with zeros for a blank one.
    pub(super) fn gather<'a>(&self, values: &'a [u8], width: usize) -> Checked<Cow<'a, [u8]>> {
        let part = |range: Range<usize>| values.get(range.start * width..range.end * width).ok_or(OUT_OF_BOUNDS);
        if let [Run::Shown(range)] = &self.runs[..] {
            return part(range.clone()).map(Cow::Borrowed);
        }
        let mut gathered = Vec::with_capacity(self.len * width);
        for run in self.runs() {
            match run {
                Run::Shown(range) => gathered.extend_from_slice(part(range)?),
                Run::Blank(count) => gathered.resize(gathered.len() + count * width, 0),
            }
        }
        Ok(Cow::Owned(gathered))
    }
}

impl FromIterator<Range<usize>> for Rows {
    fn from_iter<I: IntoIterator<Item = Range<usize>>>(ranges: I) -> Self {
        let mut rows = Self::default();
        ranges.into_iter().for_each(|range| rows.show(range));
        rows
    }
}

/// The positions that lie in any of some ranges, which may overlap.
pub(super) struct Cover {
    /// They ascend, and neither overlap nor touch.
    pub(super) runs: Vec<Range<usize>>,
}

impl Cover {
    /// No range may be empty. The time is linear if their starts ascend.
    #[inline]
    pub(super) fn of(mut ranges: impl Iterator<Item = Range<usize>>) -> Self {
        let mut runs = Vec::new();
        let Some(mut last) = ranges.next() else { return Self { runs } };
        for range in ranges {
            if (last.start..=last.end).contains(&range.start) {
                last.end = last.end.max(range.end);
            } else {
                runs.push(std::mem::replace(&mut last, range));
            }
        }
        runs.push(last);

        runs.sort_unstable_by_key(|run| run.start);
        runs.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        Self { runs }
    }

    /// The index of the run that has this position. `guess` is the last result, which makes ascending positions quick.
    #[inline]
    pub(super) fn find(&self, position: usize, guess: usize) -> usize {
        let near = (guess..guess + 2).find(|at| self.runs.get(*at).is_some_and(|run| run.contains(&position)));
        near.unwrap_or_else(|| self.runs.partition_point(|run| run.end <= position))
    }
}
