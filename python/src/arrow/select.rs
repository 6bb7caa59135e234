//! Adds some rows of an array to a message, with what they refer to and nothing else. It has a function for each layout.

use std::{borrow::Cow, iter, ops::Range};

use super::{
    bits,
    body::{Body, Indices},
    column::{Checked, Column, Layout, OUT_OF_BOUNDS},
    numbers::{self, number_at},
    rows::{Cover, Rows, Run},
    views,
};

/// The bytes of an offset in a dense union.
const UNION_OFFSET: usize = 4;

const UNKNOWN_CODE: &str = "a union has a code without a child";

/// `rows` count from the array's first row. In the other functions of this file, they count from the start of its buffers.
pub(super) fn add<'a>(body: &mut Body<'a>, column: &'a Column<'a>, rows: &Rows) -> Checked<()> {
    if rows.shown().any(|range| range.end > column.len) {
        return Err(OUT_OF_BOUNDS);
    }
    let rows = &*rows.scaled(1, column.offset);
    let has_blanks = rows.has_blanks();
    add_node(body, column, rows, has_blanks);

    let shown = || (column.validity.is_some() || has_blanks).then(|| rows.bits(column.validity, false));
    match &column.layout {
        Layout::Null => {}
        Layout::Bits => {
            let mut values = rows.bits(Some(column.buffers[0]), false);
            values.iter_mut().zip(shown().unwrap_or_default()).for_each(|(values, shown)| *values &= shown);
            body.add(values);
        }
        &Layout::Fixed(width) => {
            let piece = body.add_shown(rows.gather(column.buffers[0], width)?, width, shown());
            if let Some(dictionary) = &column.dictionary {
                body.indices.push(Indices { dictionary, width, piece, needs_first: has_blanks && !column.is_nullable });
            }
        }
        &Layout::Text(width) => {
            let used = add_offsets(body, column, rows, width)?;
            let parts = used.shown().map(|range| column.buffers[1].get(range).map(Cow::Borrowed).ok_or(OUT_OF_BOUNDS));
            body.join(parts.collect::<Checked<Vec<_>>>()?);
        }
        Layout::Views => views::add(body, column, rows, shown())?,
        &Layout::List(width) => {
            let used = add_offsets(body, column, rows, width)?;
            add(body, &column.children[0], &used)?;
        }
        &Layout::ListView(width) => add_list_views(body, column, &rows.without_nulls(column.validity), width)?,
        &Layout::FixedList(size) => {
            add(body, &column.children[0], &rows.without_nulls(column.validity).scaled(size, 0))?;
        }
        Layout::Struct => {
            let rows = rows.without_nulls(column.validity);
            column.children.iter().try_for_each(|child| add(body, child, &rows))?;
        }
        Layout::Sparse(codes) => add_sparse(body, column, rows, codes)?,
        Layout::Dense(codes) => add_dense(body, column, rows, codes)?,
        Layout::RunEnds => add_runs(body, column, rows)?,
    }
    Ok(())
}

/// Adds the length and the bitmap. A blank row is null, unless its field is not nullable: Parquet would refuse that.
fn add_node(body: &mut Body<'_>, column: &Column<'_>, rows: &Rows, has_blanks: bool) {
    let mut nulls = if matches!(column.layout, Layout::Null) { rows.len() } else { 0 };
    if column.layout.has_bitmap() {
        let mut bitmap = Vec::new();
        if column.validity.is_some() || has_blanks {
            bitmap = rows.bits(column.validity, !column.is_nullable);
            nulls = rows.len() - bits::count_ones(&bitmap, rows.len());
        }
        body.join((nulls > 0).then_some(Cow::Owned(bitmap)));
    }
    body.nodes.push([rows.len(), nulls]);
}

/// Adds the offsets of texts or lists, in which nulls are empty. Returns the bytes or the child's rows that they cover.
fn add_offsets<'a>(body: &mut Body<'a>, column: &Column<'a>, rows: &Rows, width: usize) -> Checked<Rows> {
    if width == 4 { add_offsets_of::<4>(body, column, rows) } else { add_offsets_of::<8>(body, column, rows) }
}

fn add_offsets_of<'a, const WIDTH: usize>(body: &mut Body<'a>, column: &Column<'a>, rows: &Rows) -> Checked<Rows> {
    let (offsets, _) = column.buffers[0].as_chunks::<WIDTH>();
    let hides_content = |validity: &&[u8]| {
        rows.shown().any(|range| bits::zeros(validity, range).any(|null| offsets[null] != offsets[null + 1]))
    };
    let rows = rows.without_nulls(column.validity.filter(hides_content));

    let (mut used, mut moved) = (Rows::default(), vec![[0; WIDTH]]);
    for run in rows.runs() {
        match run {
            Run::Blank(count) => moved.extend(iter::repeat_n(numbers::bytes_of::<WIDTH>(used.len()), count)),
            Run::Shown(range) => {
                let at = |row| number_at(column.buffers[0], WIDTH, row);
                let (start, end) =
                    at(range.start).zip(at(range.end)).filter(|(start, end)| start <= end).ok_or(OUT_OF_BOUNDS)?;
                let shift = used.len().wrapping_sub(start);
                used.show(start..end);
                if shift == 0 && range.len() == rows.len() {
                    body.add(offsets[range.start..=range.end].as_flattened());
                    return Ok(used);
                }
                let ends = offsets[range.start + 1..=range.end].iter();
                moved.extend(ends.map(|end| numbers::bytes_of::<WIDTH>(numbers::read(end).wrapping_add(shift))));
            }
        }
    }
    body.add(moved.into_flattened());
    if used.len() < numbers::limit(WIDTH) { Ok(used) } else { Err(OUT_OF_BOUNDS) }
}

/// Rows of the child that several lists share stay shared.
fn add_list_views<'a>(body: &mut Body<'a>, column: &'a Column<'a>, rows: &Rows, width: usize) -> Checked<()> {
    let range_of = |row: Option<usize>| {
        let Some(row) = row else { return Some(0..0) };
        let (start, size) = number_at(column.buffers[0], width, row).zip(number_at(column.buffers[1], width, row))?;
        Some(start..start + size)
    };
    let lists: Vec<Range<usize>> = rows.each().map(range_of).collect::<Option<_>>().ok_or(OUT_OF_BOUNDS)?;
    let cover = Cover::of(lists.iter().filter(|list| !list.is_empty()).cloned());
    let (mut used, mut starts) = (Rows::default(), Vec::new());
    for run in &cover.runs {
        starts.push(used.len());
        used.show(run.clone());
    }

    let (mut offsets, mut sizes, mut run) = (Vec::new(), Vec::new(), 0);
    for list in lists {
        let mut start = 0;
        if !list.is_empty() {
            run = cover.find(list.start, run);
            start = starts[run] + list.start - cover.runs[run].start;
        }
        numbers::push(&mut offsets, width, start);
        numbers::push(&mut sizes, width, list.len());
    }
    body.add(offsets);
    body.add(sizes);
    add(body, &column.children[0], &used)
}

/// Adds the codes of a union, and returns the child that each row has chosen. A blank row chooses the first.
fn add_codes(body: &mut Body<'_>, column: &Column<'_>, rows: &Rows, codes: &[u8]) -> Checked<Vec<usize>> {
    let child_of = |row: Option<usize>| match row {
        Some(row) => codes.iter().position(|code| *code == column.buffers[0][row]),
        None => (!codes.is_empty()).then_some(0),
    };
    let children: Vec<_> = rows.each().map(child_of).collect::<Option<_>>().ok_or(UNKNOWN_CODE)?;
    body.add(children.iter().map(|child| codes[*child]).collect::<Vec<_>>());
    Ok(children)
}

fn add_sparse<'a>(body: &mut Body<'a>, column: &'a Column<'a>, rows: &Rows, codes: &[u8]) -> Checked<()> {
    let chosen = add_codes(body, column, rows, codes)?;
    for (at, child) in column.children.iter().enumerate() {
        let mut used = Rows::default();
        for (row, chosen) in rows.each().zip(&chosen) {
            match row {
                Some(row) if *chosen == at => used.show(row..row + 1),
                _ => used.blank(1),
            }
        }
        add(body, child, &used)?;
    }
    Ok(())
}

/// The offsets for one child ascend, so rows that share a value follow each other among them. They go on sharing it.
fn add_dense<'a>(body: &mut Body<'a>, column: &'a Column<'a>, rows: &Rows, codes: &[u8]) -> Checked<()> {
    let chosen = add_codes(body, column, rows, codes)?;
    let (mut children, mut offsets) = (vec![(Rows::default(), None); codes.len()], Vec::new());
    for (row, chosen) in rows.each().zip(chosen) {
        let offset = row.map(|row| number_at(column.buffers[1], UNION_OFFSET, row).ok_or(OUT_OF_BOUNDS)).transpose()?;
        let (used, last) = &mut children[chosen];
        match offset {
            _ if last.replace(offset) == Some(offset) => {}
            Some(offset) => used.show(offset..offset + 1),
            None => used.blank(1),
        }
        numbers::push(&mut offsets, UNION_OFFSET, used.len() - 1);
    }
    body.add(offsets);
    column.children.iter().zip(&children).try_for_each(|(child, (used, _))| add(body, child, used))
}

fn add_runs<'a>(body: &mut Body<'a>, column: &'a Column<'a>, rows: &Rows) -> Checked<()> {
    let [ends @ Column { layout: Layout::Fixed(width), .. }, values] = &column.children[..] else {
        return Err("the ends of runs are no integers");
    };
    let end_of = |run: usize| number_at(ends.buffers[0], *width, ends.offset + run).ok_or(OUT_OF_BOUNDS);

    let (mut used, mut moved, mut done) = (Rows::default(), Vec::new(), 0);
    for run in rows.runs() {
        match run {
            Run::Blank(count) => {
                done += count;
                used.blank(1);
                numbers::push(&mut moved, *width, done);
            }
            Run::Shown(mut rest) => {
                // This is a binary search for the first run that ends after the start of `rest`.
                let (mut run, mut beyond) = (0, ends.len);
                while run < beyond {
                    let middle = run.midpoint(beyond);
                    (run, beyond) = if end_of(middle)? <= rest.start { (middle + 1, beyond) } else { (run, middle) };
                }
                while !rest.is_empty() {
                    let end = end_of(run)?.clamp(rest.start, rest.end);
                    done += end - rest.start;
                    used.show(run..run + 1);
                    numbers::push(&mut moved, *width, done);
                    (run, rest.start) = (run + 1, end);
                }
            }
        }
    }
    if done >= numbers::limit(*width) {
        return Err(OUT_OF_BOUNDS);
    }
    body.nodes.push([used.len(), 0]);
    body.join(None);
    body.add(moved);
    add(body, values, &used)
}
