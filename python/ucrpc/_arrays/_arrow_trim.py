"""Cuts Arrow's arrays down to what their rows use, so that a slice or a filtered table carries no other rows.

pyarrow's writer sends whole dictionaries and all text behind views, and pads a slice with the bytes that follow it.
"""

import collections
import operator
import struct
from typing import Any

import numpy as np

from ._arrow_clear import clear, may_hide
from ._arrow_parts import (
    BUFFER,
    LENGTH,
    MAX_INLINE,
    OFFSET,
    Runs,
    Text,
    bitmap_of,
    children_of,
    has_width,
    identity,
    is_list_view,
    is_text,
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
        kind = column.type
        if (
            has_width(kind)
            and not column.null_count
            and column.get_total_buffer_size() == len(column) * kind.byte_width
        ):
            continue
        originals = column.chunks if is_table else [column]
        if any(map(operator.is_not, chunks := _trim(originals), originals)):
            columns[at] = pyarrow().chunked_array(chunks, kind) if is_table else chunks[0]
            has_changed = True
    return type(value).from_arrays(columns, schema=value.schema) if has_changed else value


def _trim(chunks: list[Any]) -> list[Any]:
    if not chunks:
        return []
    arrow, kind = pyarrow(), chunks[0].type
    if any(map(may_hide, chunks)):
        chunks = list(map(clear, chunks))
    if has_width(kind) or is_text(kind):
        return list(map(_trim_flat, chunks))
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
    if not (len(array) and (is_text(kind) or has_width(kind))):
        # The last byte of a slice of booleans has the bits of further rows.
        is_tight = not (array.offset or arrow.types.is_boolean(kind)) and array.get_total_buffer_size() == array.nbytes
        return array if is_tight else arrow.concat_arrays([array])

    bitmap, *buffers = array.buffers()
    start, end = array.offset, array.offset + len(array)
    # The last byte of a bitmap may have the bits of further rows.
    is_whole = not start and (bitmap is None or not end % 8 or not bitmap[end // 8] >> end % 8)
    if is_text(kind):
        size = struct.unpack_from("i", buffers[0], 4 * end)[0]
        if is_whole and (buffers[0].size, buffers[1].size) == (4 * end + 4, size):
            return array
        buffers = [buffers[0].slice(4 * start, 4 * (len(array) + 1)), buffers[1].slice(0, size)]
    elif is_whole and buffers[0].size == end * kind.byte_width:
        return array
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
    if len(chunks) == 1 and _uses_all_values(chunks[0]):
        return chunks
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


def _uses_all_values(array: Any) -> bool:
    """A quick test that passes for what `dictionary_encode` has made of a column without nulls."""
    kind, dictionary = array.type.index_type, array.dictionary
    bitmap, data = array.buffers()
    if bitmap is not None or data is None or data.size != len(array) * kind.byte_width:
        return False
    # A long column mostly shows all of its values early.
    early = np.frombuffer(data, f"u{kind.byte_width}")[: 16 * len(dictionary)]
    if not 0 < len(dictionary) <= len(early):
        return False
    is_used = np.zeros(len(dictionary), bool)
    is_used.put(early, True, "clip")
    return np.count_nonzero(is_used) == len(is_used) and _trim([dictionary])[0] is dictionary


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
    _, data, *text = array.buffers()
    if not len(array) or data.size != 16 * len(array):
        return False
    # A view's second half has its offset in the upper 32 bits, and its buffer in the lower ones.
    heads, places = numbers(array, data, "2i8").T
    lengths = heads << 32
    if lengths.min() <= MAX_INLINE << 32:
        long = np.flatnonzero(lengths > MAX_INLINE << 32)
        lengths, places = lengths[long], places[long]
    if not len(places):
        return not any(it.size for it in text)

    # Each buffer must be one run of texts, from its start to its end.
    ends = np.add(lengths, places, out=lengths)
    lasts = np.flatnonzero(ends[:-1] != places[1:])
    firsts = places[np.append(0, lasts + 1)].tolist()
    sizes = [at + (it.size << 32) for at, it in enumerate(text)]
    return bool(firsts == list(range(len(text))) and ends[np.append(lasts, -1)].tolist() == sizes)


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
