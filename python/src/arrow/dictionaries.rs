//! Gives the batches of a stream their dictionaries, with only the values that their rows use.
//!
//! An ordered dictionary stays whole. It is the scale of its column, and a receiver cannot put parts of it together in their order.

use std::{borrow::Cow, iter, mem};

use super::{
    bits,
    body::{Body, Indices, Piece},
    column::{Checked, OUT_OF_BOUNDS},
    numbers,
    rows::Rows,
    select,
};

/// If a dictionary has this many times more values than there are rows, sorting the indices is cheaper than a flag for each value.
const SPARSE: usize = 64;

/// A long column mostly shows all of its values early, so the search looks at its result after this many rows.
const BLOCK: usize = 256;

/// Returns `bodies`, which have one schema, with the messages of their dictionaries between them.
///
/// Neighbours that share a dictionary go on sharing it.
pub(super) fn add_to(mut bodies: Vec<Body<'_>>) -> Checked<Vec<Body<'_>>> {
    let columns = bodies.first().map_or(0, |body| body.indices.len());
    if columns == 0 {
        return Ok(bodies);
    }

    let mut before: Vec<_> = iter::repeat_with(Vec::new).take(bodies.len()).collect();
    for column in 0..columns {
        let mut first = 0;
        let shares = |a: &Body<'_>, b: &Body<'_>| {
            a.indices[column].dictionary.values.is_same(&b.indices[column].dictionary.values)
        };
        for group in bodies.chunk_by_mut(shares) {
            before[first].extend(add_to(vec![shared_by(group, column)?])?);
            first += group.len();
        }
    }
    Ok(before.into_iter().zip(bodies).flat_map(|(before, body)| before.into_iter().chain([body])).collect())
}

/// The message for the dictionary of one column. It changes that column's indices to fit.
fn shared_by<'a>(group: &mut [Body<'a>], column: usize) -> Checked<Body<'a>> {
    let Indices { dictionary, width, .. } = group[0].indices[column];
    let needs_first = group.iter().any(|body| body.indices[column].needs_first);
    let mut count = dictionary.values.len;
    if dictionary.has_signed_indices {
        count = count.min(numbers::limit(width));
    }

    let mut pieces: Vec<_> = group.iter_mut().map(|body| &mut body.pieces[body.indices[column].piece]).collect();
    let mut used = match width {
        _ if dictionary.is_ordered => Ok(Rows::of(0..dictionary.values.len)),
        1 => compact::<1>(&mut pieces, count),
        2 => compact::<2>(&mut pieces, count),
        4 => compact::<4>(&mut pieces, count),
        _ => compact::<8>(&mut pieces, count),
    }?;
    if needs_first && used.len() == 0 {
        used.blank(1);
    }
    let mut body = Body::new(used.len(), Some(dictionary.id));
    select::add(&mut body, &dictionary.values, &used).map(|()| body)
}

/// Returns the used ones of `count` values, and lets the indices count only those.
fn compact<const WIDTH: usize>(pieces: &mut [&mut Piece<'_>], count: usize) -> Checked<Rows> {
    let rows = pieces.iter().map(|piece| piece.bytes.len() / WIDTH).sum::<usize>();
    if rows < count / SPARSE {
        let mut used = Vec::with_capacity(rows);
        for piece in &*pieces {
            each_shown::<WIDTH>(piece, 0, rows, |index| used.push(index));
        }
        used.sort_unstable();
        used.dedup();
        if used.last().is_some_and(|last| *last >= count) {
            return Err(OUT_OF_BOUNDS);
        }
        renumber::<WIDTH>(pieces, |index| used.partition_point(|other| *other < index));
        return Ok(used.iter().map(|index| *index..index + 1).collect());
    }

    // The last flag stands for all indices that are out of bounds.
    let mut is_used = vec![false; count + 1];
    let mut first_unused = 0;
    for piece in &*pieces {
        for start in (0..piece.bytes.len() / WIDTH).step_by(BLOCK) {
            each_shown::<WIDTH>(piece, start, BLOCK, |index| is_used[index.min(count)] = true);
            if is_used[count] {
                return Err(OUT_OF_BOUNDS);
            }
            while is_used[first_unused] {
                first_unused += 1;
            }
            if first_unused == count {
                // The receiver checks the bounds of the other indices.
                return Ok(Rows::of(0..count));
            }
        }
    }

    let mut used = 0;
    let numbers = is_used.iter().map(|is_used| {
        let next = used + usize::from(*is_used);
        mem::replace(&mut used, next)
    });
    let numbers: Vec<_> = numbers.collect();
    if first_unused < used {
        renumber::<WIDTH>(pieces, |index| numbers[index.min(count)]);
    }
    Ok((0..count).filter(|index| is_used[*index]).map(|index| index..index + 1).collect())
}

/// Visits the indices of up to `len` rows from `start` on, except for those of nulls and blank rows.
#[inline]
fn each_shown<const WIDTH: usize>(piece: &Piece<'_>, start: usize, len: usize, mut visit: impl FnMut(usize)) {
    let indices = piece.bytes.as_chunks::<WIDTH>().0[start..].iter().take(len).map(|index| numbers::read(index));
    match &piece.mask {
        None => indices.for_each(visit),
        Some((_, shown)) => {
            indices.zip(start..).filter(|(_, row)| bits::is_set(shown, *row)).for_each(|(index, _)| visit(index));
        }
    }
}

/// `number` also gets whatever lies under a null, and the piece's mask clears its result there.
fn renumber<const WIDTH: usize>(pieces: &mut [&mut Piece<'_>], number: impl Fn(usize) -> usize) {
    for piece in pieces {
        let indices = piece.bytes.as_chunks::<WIDTH>().0.iter();
        let changed: Vec<_> = indices.map(|index| numbers::bytes_of::<WIDTH>(number(numbers::read(index)))).collect();
        piece.bytes = Cow::Owned(changed.into_flattened());
    }
}
