//! Arrays of views, whose rows may share their text.

use std::{borrow::Cow, ops::Range};

use pyo3::prelude::*;

use super::{
    bits,
    body::Body,
    column::{Checked, Column, OUT_OF_BOUNDS, VIEW},
    numbers,
    rows::{Cover, Rows},
};
use crate::{
    errors::invalid,
    memory::export::{Export, copying},
};

/// A view is four integers: the length, and then a prefix, a buffer and an offset, unless the text fits in their place.
type View = [u8; VIEW];

const NUMBER: usize = 4;
const MAX_INLINE: usize = VIEW - NUMBER;

/// A *position* has the offset in its lower bits, and the buffer above them. An offset and a length of 32 bits cannot carry into that.
const OFFSET_BITS: u32 = 33;

const INVALID_TEXT: &str = "a view has invalid UTF-8";

#[inline]
fn length(view: &View) -> usize {
    numbers::read(&view[..NUMBER])
}

/// The buffer and the offset of a view that is not inline.
#[inline]
fn place(view: &View) -> (usize, usize) {
    (numbers::read(&view[2 * NUMBER..3 * NUMBER]), numbers::read(&view[3 * NUMBER..]))
}

/// The positions of a view's text, unless that is inline.
#[inline]
fn positions(view: &View) -> Option<Range<usize>> {
    let (buffer, offset) = place(view);
    // No array has that many buffers, so a negative number stays out of bounds.
    let start = (buffer.min(i32::MAX as usize) << OFFSET_BITS) + offset;
    (length(view) > MAX_INLINE).then(|| start..start + length(view))
}

/// The buffer and the offset of a position.
fn split(position: usize) -> (usize, usize) {
    (position >> OFFSET_BITS, position % (1 << OFFSET_BITS))
}

fn text_at<'a>(buffers: &[&'a [u8]], positions: &Range<usize>) -> Checked<&'a [u8]> {
    let (buffer, offset) = split(positions.start);
    buffers.get(buffer).and_then(|text| text.get(offset..)?.get(..positions.len())).ok_or(OUT_OF_BOUNDS)
}

/// Adds the views of these rows, and the text that those in `shown` refer to. Text that several views share stays shared.
pub(super) fn add<'a>(body: &mut Body<'a>, column: &Column<'a>, rows: &Rows, shown: Option<Vec<u8>>) -> Checked<()> {
    let mut views = rows.gather(column.buffers[0], VIEW)?;
    for null in shown.iter().flat_map(|shown| bits::zeros(shown, 0..rows.len())) {
        // A builder has written zeros there, which saves the copy.
        if views.as_chunks::<VIEW>().0[null] != [0; VIEW] {
            views.to_mut().as_chunks_mut::<VIEW>().0[null] = [0; VIEW];
        }
    }
    let cover = Cover::of(views.as_chunks().0.iter().filter_map(positions));

    // Each buffer that is in use becomes one without gaps. `places` has the new buffer and offset of each run.
    let (mut buffers, mut places) = (Vec::new(), Vec::with_capacity(cover.runs.len()));
    for runs in cover.runs.chunk_by(|a, b| split(a.start).0 == split(b.start).0) {
        let (mut parts, mut offset) = (Vec::with_capacity(runs.len()), 0);
        for run in runs {
            parts.push(Cow::Borrowed(text_at(&column.buffers[1..], run)?));
            places.push((buffers.len(), offset));
            offset += run.len();
        }
        buffers.push(parts);
    }

    if cover.runs.iter().zip(&places).any(|(run, place)| split(run.start) != *place) {
        let mut run = 0;
        for view in views.to_mut().as_chunks_mut().0 {
            let Some(Range { start, .. }) = positions(view) else { continue };
            run = cover.find(start, run);
            let (buffer, offset) = places[run];
            let place = [buffer, offset + start - cover.runs[run].start].map(numbers::bytes_of::<NUMBER>);
            view[2 * NUMBER..].copy_from_slice(place.as_flattened());
        }
    }
    body.add(views);
    body.text_buffers.push([buffers.len()]);
    buffers.into_iter().for_each(|parts| body.join(parts));
    Ok(())
}

fn is_inside_character(byte: Option<&u8>) -> bool {
    byte.is_some_and(|byte| byte & 0xc0 == 0x80)
}

#[inline]
fn check_inline(view: &View, is_text: bool) -> Checked<()> {
    let content = u128::from_le_bytes(*view) >> (8 * NUMBER);
    if content >> (8 * length(view)) != 0 {
        return Err("a short view is not padded with zeros");
    }
    let is_ascii = content & u128::from_le_bytes([0x80; VIEW]) == 0;
    if !is_text || is_ascii || str::from_utf8(&view[NUMBER..]).is_ok() { Ok(()) } else { Err(INVALID_TEXT) }
}

/// Reads each byte of `buffers` at most twice, however many views refer to it.
fn check<'a>(views: impl Iterator<Item = &'a View>, buffers: &[&[u8]], is_text: bool) -> Checked<()> {
    // A part of valid text is valid if it neither begins nor ends inside a character.
    let are_valid: Vec<_> = buffers.iter().map(|text| !is_text || str::from_utf8(text).is_ok()).collect();
    let mut doubtful = Vec::new();
    for view in views {
        let ((buffer, offset), len) = (place(view), length(view));
        if len <= MAX_INLINE {
            check_inline(view, is_text)?;
            continue;
        }
        let rest = buffers.get(buffer).and_then(|text| text.get(offset..));
        let rest = rest.filter(|rest| len <= rest.len() && (len | offset) < numbers::limit(NUMBER));
        let rest = rest.ok_or(OUT_OF_BOUNDS)?;
        if rest[..NUMBER] != view[NUMBER..2 * NUMBER] {
            return Err("the prefix of a view differs from its text");
        }
        if !are_valid[buffer] {
            doubtful.extend(positions(view));
        } else if is_text && (is_inside_character(rest.first()) || is_inside_character(rest.get(len))) {
            return Err(INVALID_TEXT);
        }
    }

    // A buffer may have any bytes where no view refers to it.
    let cover = Cover::of(doubtful.iter().cloned());
    let runs = cover.runs.iter().map(|run| str::from_utf8(text_at(buffers, run)?).map_err(|_| INVALID_TEXT));
    let (runs, mut run) = (runs.collect::<Checked<Vec<_>>>()?, 0);
    for Range { start, end } in doubtful {
        run = cover.find(start, run);
        runs[run].get(start - cover.runs[run].start..end - cover.runs[run].start).ok_or(INVALID_TEXT)?;
    }
    Ok(())
}

/// Raises `ValueError` for what Arrow's full validation refuses in an array of views without an offset.
///
/// `buffers` are the bitmap, the views, and those with text. `is_text` asks for UTF-8.
#[pyfunction]
pub(crate) fn check_views(
    py: Python<'_>,
    buffers: Vec<Option<Bound<'_, PyAny>>>,
    len: usize,
    nulls: usize,
    is_text: bool,
) -> PyResult<()> {
    let exports = buffers.iter().map(|buffer| buffer.as_ref().map(Export::readable).transpose());
    let exports = exports.collect::<PyResult<Vec<_>>>()?;
    let buffers: Vec<_> = exports.iter().map(|export| export.as_ref().map_or(&[][..], Export::as_ref)).collect();
    let checked = copying(py, buffers.iter().map(|buffer| buffer.len()).sum(), || {
        let [bitmap, views, text @ ..] = &buffers[..] else { return Err(OUT_OF_BOUNDS) };
        let views = views.as_chunks().0.get(..len).ok_or(OUT_OF_BOUNDS)?.iter();
        if bitmap.is_empty() && nulls == 0 {
            return check(views, text, is_text);
        }
        if bitmap.len() < len.div_ceil(8) || len - bits::count_ones(bitmap, len) != nulls {
            return Err("the number of nulls differs from their bitmap");
        }
        check(views.enumerate().filter(|(row, _)| bits::is_set(bitmap, *row)).map(|(_, view)| view), text, is_text)
    });
    checked.map_err(invalid)
}
