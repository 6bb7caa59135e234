"""Clears what Arrow's arrays hold but do not show: the data under nulls, and the unselected slots of sparse unions.

Masking a column only sets bits, so pyarrow's writer would send all that the program has hidden.
"""

import itertools
from typing import Any

import numpy as np

from ._arrow_parts import bitmap_of, children_of, has_width, is_list_view, is_view, numbers, pyarrow, validity
from ._dtypes import Array


def may_hide(column: Any) -> bool:
    """Returns false for an array or a chunked one that has neither nulls nor children."""
    kind = column.type
    return bool(column.null_count or kind.num_fields or hasattr(kind, "storage_type"))


def clear(array: Any, shown: Array | None = None) -> Any:
    """Returns an equal array, except that the rows which are not `shown` become null.

    It leaves dictionaries, the text behind views, and the children of list views and dense unions to `_arrow_trim`,
    which removes their unused parts and then clears them. The result is `array` itself if that hides nothing.
    """
    arrow, kind = pyarrow(), array.type
    if shown is not None and shown.all():
        shown = None
    if not len(array) or arrow.types.is_null(kind) or (shown is None and not may_hide(array)):
        return array
    if isinstance(kind, arrow.BaseExtensionType):
        storage = clear(original := array.storage, shown)
        return array if storage is original else arrow.ExtensionArray.from_storage(kind, storage)
    if isinstance(kind, arrow.RunEndEncodedType):
        array = arrow.concat_arrays([array]) if shown is None else _with_null_runs(array, shown)
        return arrow.Array.from_buffers(kind, len(array), [None], children=[array.run_ends, clear(array.values)])
    if isinstance(kind, arrow.DenseUnionType):
        return array if shown is None else _with_null_runs(array, shown)
    if isinstance(kind, arrow.SparseUnionType):
        return _clear_sparse(array, shown)

    valid = validity(array, array.buffers()[0])
    valid = shown if valid is None else valid if shown is None else valid & shown
    if isinstance(kind, arrow.StructType):
        return _clear_children(array, valid, [array.field(at) for at in range(kind.num_fields)], 1)
    if isinstance(kind, arrow.FixedSizeListType):
        values = array.values.slice(array.offset * kind.list_size, len(array) * kind.list_size)
        return _clear_children(array, valid, [values], kind.list_size)
    if kind.num_fields and not is_list_view(kind):
        return _clear_lists(array, valid)
    return array if valid is None else _clear_leaves(array, valid, shown is None)


def _clear_leaves(array: Any, valid: Array, is_masked: bool) -> Any:
    """`is_masked` says that `valid` is the array's own bitmap."""
    arrow, kind, buffers = pyarrow(), array.type, array.buffers()
    if isinstance(kind, arrow.DictionaryType):
        indices = _clear_leaves(original := array.indices, valid, is_masked)
        if indices is original:
            return array
        return arrow.DictionaryArray.from_buffers(kind, len(array), indices.buffers(), array.dictionary)

    nulls = np.flatnonzero(~valid)
    if is_list_view(kind):
        dtype = np.int32 if isinstance(kind, arrow.ListViewType) else np.int64
        ranges = [arrow.py_buffer(numbers(array, it, dtype) * valid) for it in buffers[1:3]]
        return arrow.Array.from_buffers(kind, len(array), [bitmap_of(valid), *ranges], children=[array.values])
    if is_view(kind) or has_width(kind):
        rows = numbers(array, buffers[1], f"V{16 if is_view(kind) else kind.byte_width}")
        if is_masked and not rows[nulls].view(np.uint8).any():
            return array
        rows = rows.copy()
        rows[nulls] = b""
        return arrow.Array.from_buffers(kind, len(array), [bitmap_of(valid), arrow.py_buffer(rows), *buffers[2:]])
    if len(buffers) == 3 and is_masked and not _lengths(array, buffers[1])[nulls].any():
        return array
    # pyarrow writes zeros or an empty text for an index that is null.
    return array.take(arrow.array(np.arange(len(array)), mask=~valid))


def _offsets(array: Any, buffer: Any) -> Array:
    types = pyarrow().types
    is_large = any(it(array.type) for it in (types.is_large_string, types.is_large_binary, types.is_large_list))
    dtype = np.dtype(np.int64 if is_large else np.int32)
    return np.frombuffer(buffer, dtype, len(array) + 1, array.offset * dtype.itemsize)


def _lengths(array: Any, buffer: Any) -> Array:
    offsets = _offsets(array, buffer)
    lengths: Array = offsets[1:] - offsets[:-1]
    return lengths


def _clear_lists(array: Any, valid: Array | None) -> Any:
    arrow, offsets = pyarrow(), _offsets(array, array.buffers()[1])
    values = original = array.values.slice(offsets[0], offsets[-1] - offsets[0])
    if valid is not None and (lengths := np.diff(offsets))[~valid].any():
        # Only the ranges between those of the nulls stay.
        hidden = np.flatnonzero(~valid & (lengths > 0))
        starts, ends = np.append(offsets[0], offsets[hidden + 1]), np.append(offsets[hidden], offsets[-1])
        values = arrow.concat_arrays([array.values.slice(at, end - at) for at, end in zip(starts, ends, strict=True)])
        offsets = np.append(0, np.cumsum(lengths * valid)).astype(offsets.dtype)
    if (values := clear(values)) is original and (valid is None or len(valid) - valid.sum() == array.null_count):
        return array
    buffers = [bitmap_of(valid), arrow.py_buffer(offsets - offsets[0])]
    return arrow.Array.from_buffers(array.type, len(array), buffers, children=[values])


def _clear_children(array: Any, valid: Array | None, children: list[Any], size: int) -> Any:
    """Each row has `size` rows of each child."""
    shown = None if valid is None else np.repeat(valid, size)
    cleared = [clear(it, shown) for it in children]
    if valid is None and all(new is old for new, old in zip(cleared, children, strict=True)):
        return array
    for at, (new, old) in enumerate(zip(cleared, children, strict=True)):
        if new.null_count and not (old.null_count or array.type.field(at).nullable):
            cleared[at] = _without_nulls(new)
    return pyarrow().Array.from_buffers(array.type, len(array), [bitmap_of(valid)], children=cleared)


def _without_nulls(array: Any) -> Any:
    """Shows the zeros under cleared rows, because Parquet refuses nulls in a field that is not nullable."""
    arrow, kind = pyarrow(), array.type
    if isinstance(kind, arrow.BaseExtensionType):
        return arrow.ExtensionArray.from_storage(kind, _without_nulls(array.storage))
    if isinstance(kind, arrow.DictionaryType):
        # Index 0 could show a value that no other row has.
        shown = array.indices.drop_null()
        indices = array.indices.fill_null(shown[0]) if len(shown) else array.indices
        return arrow.DictionaryArray.from_buffers(kind, len(array), indices.buffers(), array.dictionary)
    buffers = array.buffers()[1 : kind.num_buffers if kind.num_fields else None]
    return arrow.Array.from_buffers(kind, len(array), [None, *buffers], children=children_of(array))


def _clear_sparse(array: Any, shown: Array | None) -> Any:
    kind = array.type
    codes = numbers(array, array.buffers()[1], np.int8)
    children = [
        clear(array.field(at), codes == code if shown is None else (codes == code) & shown)
        for at, code in enumerate(kind.type_codes)
    ]
    codes = codes if shown is None else np.where(shown, codes, np.int8(kind.type_codes[0]))
    return pyarrow().Array.from_buffers(kind, len(array), [None, pyarrow().py_buffer(codes)], children=children)


def _with_null_runs(array: Any, shown: Array) -> Any:
    """For the types that have no bitmap, and refer to the rows of their children."""
    arrow = pyarrow()
    bounds = [0, *(np.flatnonzero(shown[1:] != shown[:-1]) + 1).tolist(), len(array)]
    runs = itertools.pairwise(bounds)
    return arrow.concat_arrays(
        [array.slice(at, end - at) if shown[at] else arrow.nulls(end - at, array.type) for at, end in runs]
    )
