"""Cuts Arrow's arrays down to what their rows use, so that a slice or a filtered table carries no other rows.

pyarrow's writer sends whole dictionaries and all text behind views, and pads a slice with the bytes that follow it.
"""

import collections
from typing import Any

import numpy as np

from ._arrow_parts import (
    BUFFER,
    LENGTH,
    MAX_INLINE,
    OFFSET,
    Runs,
    Text,
    bitmap_of,
    children_of,
    identity,
    is_list_view,
    is_view,
    numbers,
    pyarrow,
    refers,
    validity,
    views_of,
)
from ._dtypes import Array


def trim(value: Any) -> Any:
    """Returns a batch or a table with the same rows. Its chunks share a dictionary if those of `value` do."""
    is_table = isinstance(value, pyarrow().Table)
    columns, has_changed = value.columns, False
    for at, column in enumerate(columns):
        if refers(column.type) or not _is_tight(column):
            chunks = _trim(column.chunks if is_table else [column])
            columns[at] = pyarrow().chunked_array(chunks, column.type) if is_table else chunks[0]
            has_changed = True
    return type(value).from_arrays(columns, schema=value.schema) if has_changed else value


def _is_tight(column: Any) -> bool:
    """Returns true if the rows cover all of the column's buffers. `nbytes` is the slower way to tell."""
    size = column.get_total_buffer_size()
    return bool((has_width(column.type) and size == len(column) * column.type.byte_width) or size == column.nbytes)


def has_width(kind: Any) -> bool:
    """Returns true for numbers and times, whose rows are whole bytes in one buffer."""
    types = pyarrow().types
    return bool(types.is_primitive(kind) and not (types.is_boolean(kind) or types.is_null(kind)))


def _trim(chunks: list[Any]) -> list[Any]:
    if not chunks:
        return []
    arrow, kind = pyarrow(), chunks[0].type
    if isinstance(kind, arrow.BaseExtensionType):
        return [arrow.ExtensionArray.from_storage(kind, it) for it in _trim([it.storage for it in chunks])]
    if isinstance(kind, arrow.DictionaryType):
        return _trim_dictionaries(chunks)
    if is_view(kind):
        return [it if _uses_all_text(it) else _trim_views(it, slice(None)) for it in chunks]
    if not refers(kind):
        return list(map(_trim_flat, chunks))

    parts = [_open(arrow.concat_arrays([it])) for it in chunks]
    columns = [_trim(list(it)) for it in zip(*(children for _, children in parts), strict=True)]
    return [
        arrow.Array.from_buffers(kind, len(chunk), buffers, children=list(children))
        for chunk, (buffers, _), children in zip(chunks, parts, zip(*columns, strict=True), strict=True)
    ]


def _trim_flat(array: Any) -> Any:
    """Ends the buffers of numbers and strings with the last row, and copies other types."""
    arrow, kind = pyarrow(), array.type
    is_text = kind in (arrow.string(), arrow.binary())
    if not (len(array) and (is_text or has_width(kind))):
        return arrow.concat_arrays([array])

    bitmap, *buffers = array.buffers()
    start, end = array.offset, array.offset + len(array)
    if is_text:
        offsets = buffers[0].slice(4 * start, 4 * (len(array) + 1))
        buffers = [offsets, buffers[1].slice(0, np.frombuffer(offsets, np.int32)[-1])]
    else:
        buffers = [buffers[0].slice(start * kind.byte_width, (end - start) * kind.byte_width)]
    return arrow.Array.from_buffers(kind, len(array), [bitmap_of(validity(array, bitmap)), *buffers])


def _open(array: Any) -> tuple[list[Any], list[Any]]:
    """The own buffers and the children of a nested array without an offset. Children lose the rows in no use."""
    arrow, kind = pyarrow(), array.type
    buffers, children = array.buffers()[: kind.num_buffers], children_of(array)
    if is_list_view(kind):
        dtype = np.int32 if isinstance(kind, arrow.ListViewType) else np.int64
        offsets, sizes = (numbers(array, it, dtype).copy() for it in buffers[1:])
        if (valid := validity(array, buffers[0])) is not None:
            sizes[~valid] = 0
        used = sizes > 0
        runs = Runs.covering(offsets[used], offsets[used] + sizes[used])
        offsets[used], offsets[~used] = runs.locate(offsets[used]), 0
        before = runs.before()
        rows = np.repeat(runs.starts - before[:-1], runs.ends - runs.starts) + np.arange(before[-1])
        return [buffers[0], arrow.py_buffer(offsets), arrow.py_buffer(sizes)], [_select(children[0], rows)]

    if isinstance(kind, arrow.DenseUnionType):
        codes, offsets = numbers(array, buffers[1], np.int8), numbers(array, buffers[2], np.int32).copy()
        for at, code in enumerate(kind.type_codes):
            rows, offsets[codes == code] = np.unique(offsets[codes == code], return_inverse=True)
            children[at] = _select(children[at], rows)
        return [*buffers[:2], arrow.py_buffer(offsets)], children
    return buffers, children


def _select(array: Any, rows: Array) -> Any:
    """`rows` are distinct, and ascend."""
    if len(rows) == len(array):
        return array
    if is_view(array.type):
        return _trim_views(array, rows)
    try:
        return array.take(rows)
    except pyarrow().ArrowNotImplementedError:
        runs = zip(*Runs.covering(rows, rows + 1), strict=True)
        return pyarrow().concat_arrays([array.slice(start, end - start) for start, end in runs] or [array.slice(0, 0)])


def _trim_dictionaries(chunks: list[Any]) -> list[Any]:
    """Each dictionary keeps the values that its chunks use, in their order."""
    arrow, kind = pyarrow(), chunks[0].type
    sharing = collections.defaultdict(list)
    for at, it in enumerate(chunks):
        sharing[tuple(identity(it.dictionary))].append(at)

    trimmed = chunks.copy()
    for group in sharing.values():
        dictionary = chunks[group[0]].dictionary
        parts = [chunks[at].indices for at in group]
        indices = arrow.concat_arrays(parts) if len(parts) > 1 else _trim_flat(parts[0])
        bitmap, data = indices.buffers()
        codes, valid = numbers(indices, data, kind.index_type.to_pandas_dtype()), validity(indices, bitmap)
        used = _distinct(codes if valid is None else codes[valid], len(dictionary))
        if len(used) < len(dictionary):
            codes = np.searchsorted(used, codes).astype(codes.dtype)
            data = arrow.py_buffer(codes if valid is None else codes * valid)
        [dictionary] = _trim([_select(dictionary, used)])

        whole = arrow.DictionaryArray.from_buffers(kind, len(indices), [bitmap, data], dictionary)
        start = 0
        for at in group:
            trimmed[at] = whole.slice(start, len(chunks[at]))
            start += len(chunks[at])
    return trimmed


def _distinct(codes: Array, count: int) -> Array:
    """The time follows the codes, however large the `count` of values is. May raise `ValueError` for a wrong code."""
    # A long column mostly shows all of its values early.
    if len(codes) > 64 * count > 0 and len(early := _distinct(codes[: 16 * count], count)) == count:
        return early
    if len(codes) and not 0 <= codes.min() <= codes.max() < count:
        raise ValueError("an index of a dictionary is out of bounds")
    if 16 * len(codes) < count:
        return np.unique(codes).astype(np.int64)
    is_used = np.zeros(count, bool)
    is_used[codes] = True
    return np.flatnonzero(is_used)


def _uses_all_text(array: Any) -> bool:
    """A quick test that passes for what a builder has made."""
    bitmap, data, *text = array.buffers()
    if not len(array) or data.size != 16 * len(array):
        return False
    lengths, _, in_buffer, offsets = numbers(array, data, "4i4").T
    if (valid := validity(array, bitmap)) is not None and lengths[~valid].any():
        return False
    if not (is_long := lengths > MAX_INLINE).all():
        lengths, in_buffer, offsets = lengths[is_long], in_buffer[is_long], offsets[is_long]
    if lengths.sum(dtype=np.int64) != sum(it.size for it in text):
        return False
    steps = np.diff(in_buffer)
    return bool(((steps > 0) | ((steps == 0) & (np.diff(offsets) >= lengths[:-1]))).all())


def _trim_views(array: Any, rows: Array | slice) -> Any:
    """Text that several views share stays shared."""
    arrow, buffers = pyarrow(), array.buffers()
    views, valid = views_of(array, buffers)[rows], validity(array, buffers[0])
    pieces: list[Any] = []
    if len(long := np.flatnonzero(views[:, LENGTH] > MAX_INLINE)):
        text = Text(views[long], buffers[2:])
        pieces, firsts = text.by_buffer()
        piece = np.searchsorted(text.runs.starts[firsts], text.starts, "right") - 1
        views[long, BUFFER] = piece
        views[long, OFFSET] = text.runs.locate(text.starts) - text.runs.before()[firsts][piece]
    bitmap = bitmap_of(None if valid is None else valid[rows])
    return arrow.Array.from_buffers(array.type, len(views), [bitmap, arrow.py_buffer(views), *pieces])
