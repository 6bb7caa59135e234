"""Refuses what Arrow's `validate(full=True)` refuses, in a time that follows the bytes of the data.

That function checks a dictionary again for each chunk that shares it, and a text again for each view of it.
"""

from typing import Any

import numpy as np

from ._arrow_parts import LENGTH, MAX_INLINE, Text, children_of, identity, is_view, numbers, pyarrow, refers, views_of

# pyarrow may check dictionaries this often in all, even if they are one and the same.
_MAX_REPEATS = 4


def is_quick(types: list[Any], chunks: int) -> bool:
    """Returns true if pyarrow's own validation takes linear time for columns of these types."""
    dictionaries = 0
    for kind in filter(refers, types):
        if not isinstance(kind, pyarrow().DictionaryType) or refers(kind.value_type):
            return False
        dictionaries += 1
    return dictionaries * chunks <= _MAX_REPEATS


def validate(value: Any, length: int) -> None:
    """Checks a batch or a table from a stream of `length` bytes. Raises `ValueError` or an exception of pyarrow."""
    chunks = value.column(0).num_chunks if isinstance(value, pyarrow().Table) and value.num_columns else 1
    if is_quick(value.schema.types, chunks):
        value.validate(full=True)
        return

    value.validate()
    checker = _Checker(length)
    for column in value.columns:
        checker.check(getattr(column, "chunks", [column]))


class _Checker:
    """Its methods take arrays whose buffers are known to have the right lengths."""

    def __init__(self, allowance: int):
        self._allowance = allowance
        self._dictionaries: set[tuple[Any, ...]] = set()

    def check(self, chunks: list[Any]) -> None:
        if chunks and not _is_leaf(chunks[0].type):
            # This covers all but the bounds of indices, the dictionaries, and the encoding of text behind views.
            for it in chunks:
                _bare(it).validate(full=True)
        self._check_leaves(chunks)

    def _check_leaves(self, chunks: list[Any]) -> None:
        if not (chunks and refers(kind := chunks[0].type)):
            return
        if is_view(kind):
            for it in chunks:
                _check_views(it)
        elif _is_leaf(kind):
            self._check_dictionaries(chunks)
        else:
            for children in zip(*map(children_of, chunks), strict=True):
                self._check_leaves(list(children))

    def _check_dictionaries(self, chunks: list[Any]) -> None:
        arrow, kind = pyarrow(), chunks[0].type
        of_nulls, name = arrow.dictionary(kind.index_type, arrow.null()), str(kind.value_type)
        for it in chunks:
            dictionary = it.dictionary
            nulls = arrow.Array.from_buffers(arrow.null(), len(dictionary), [None])
            indices = arrow.DictionaryArray.from_buffers(
                of_nulls, len(it), it.buffers(), nulls, it.null_count, it.offset
            )
            indices.validate(full=True)

            key = name, *identity(dictionary)
            self._allowance -= len(key)
            if self._allowance < 0:
                raise ValueError("too many chunks share a dictionary of too many buffers: combine the chunks")
            if key not in self._dictionaries:
                self._dictionaries.add(key)
                self.check([dictionary])


def _is_leaf(kind: Any) -> bool:
    return isinstance(kind, pyarrow().DictionaryType) or is_view(kind)


def _bare(array: Any) -> Any:
    """The same memory with integers for dictionaries, and bytes for the text behind views.

    `view` cannot do that for a whole array, because it gives runs inside a list the length of that list.
    """
    arrow, kind = pyarrow(), array.type
    if not refers(kind):
        return array
    if isinstance(kind, arrow.BaseExtensionType):
        return _bare(array.storage)
    if _is_leaf(kind):
        return array.view(arrow.binary_view() if is_view(kind) else kind.index_type)

    children = list(map(_bare, children_of(array)))
    bare = _with_fields(kind, [kind.field(at).with_type(it.type) for at, it in enumerate(children)])
    buffers = array.buffers()[: kind.num_buffers]
    return arrow.Array.from_buffers(bare, len(array), buffers, array.null_count, children=children)


def _with_fields(kind: Any, fields: list[Any]) -> Any:
    arrow = pyarrow()
    if isinstance(kind, arrow.StructType):
        return arrow.struct(fields)
    if isinstance(kind, arrow.UnionType):
        return arrow.union(fields, kind.mode, kind.type_codes)
    if isinstance(kind, arrow.RunEndEncodedType):
        return arrow.run_end_encoded(kind.run_end_type, fields[1].type)
    if isinstance(kind, arrow.MapType):
        return arrow.map_(*fields[0].type)
    if isinstance(kind, arrow.FixedSizeListType):
        return arrow.list_(fields[0], kind.list_size)
    makers = {
        arrow.ListType: arrow.list_,
        arrow.LargeListType: arrow.large_list,
        arrow.ListViewType: arrow.list_view,
        arrow.LargeListViewType: arrow.large_list_view,
    }
    return makers[type(kind)](fields[0])


def _check_views(array: Any) -> None:
    arrow, buffers = pyarrow(), array.buffers()
    lengths = numbers(array, buffers[1], "4u4")[:, LENGTH]
    if array.type == arrow.binary_view() or lengths.sum(dtype=np.uint64) <= 2 * array.get_total_buffer_size():
        array.validate(full=True)
        return

    array.view(arrow.binary_view()).validate(full=True)
    views = views_of(array, buffers) if array.null_count else numbers(array, buffers[1], "4i4")
    is_long = views[:, LENGTH] > MAX_INLINE
    short = views.compress(~is_long, axis=0)
    arrow.Array.from_buffers(array.type, len(short), [None, arrow.py_buffer(short)]).validate(full=True)
    if not is_long.any():
        return

    # All views are valid if the runs that they cover are, and none of them begins or ends within a character.
    text = Text(views.compress(is_long, axis=0) if len(short) else views, buffers[2:])
    data = b"".join([*text.by_buffer()[0], b"\0"])
    parts = [None, arrow.py_buffer(text.runs.before()), arrow.py_buffer(data)]
    arrow.Array.from_buffers(arrow.large_string(), len(text.runs.starts), parts).validate(full=True)
    if data.isascii():
        return
    for bounds in (text.starts, text.ends):
        if (np.frombuffer(data, np.uint8)[text.runs.locate(bounds)] & 0xC0 == 0x80).any():
            raise ValueError("a view begins or ends within a character of UTF-8")
