"""Refuses what Arrow's `validate(full=True)` refuses, in a time that follows the bytes of the data.

That function checks a dictionary again for each chunk that shares it, and a text again for each view of it.
"""

import functools
import sys
from collections.abc import Callable
from typing import Any

from .. import _native

# pyarrow may check dictionaries this often in all, even if they are one and the same.
_MAX_REPEATS = 4


def pyarrow() -> Any:
    """Only the program imports it."""
    return sys.modules["pyarrow"]


@functools.cache
def _view_ids() -> dict[int, bool]:
    """Says for each type of views whether it has text."""
    return {pyarrow().string_view().id: True, pyarrow().binary_view().id: False}


def _is_view(kind: Any) -> bool:
    return kind.id in _view_ids()


def _is_leaf(kind: Any) -> bool:
    return isinstance(kind, pyarrow().DictionaryType) or _is_view(kind)


def _refers(kind: Any) -> bool:
    """Returns true for a type that has a dictionary or views anywhere inside."""
    if count := kind.num_fields:
        return any(_refers(kind.field(at).type) for at in range(count))
    return _is_leaf(kind) or (isinstance(kind, pyarrow().BaseExtensionType) and _refers(kind.storage_type))


def _is_quick(types: list[Any], chunks: int) -> bool:
    """Returns true if pyarrow's own validation takes linear time for columns of these types."""
    dictionaries = 0
    for kind in filter(_refers, types):
        if not isinstance(kind, pyarrow().DictionaryType) or _refers(kind.value_type):
            return False
        dictionaries += 1
    return dictionaries * chunks <= _MAX_REPEATS


def validate(value: Any, length: int) -> None:
    """Checks a batch or a table from a stream of `length` bytes. Raises `ValueError` or an exception of pyarrow."""
    chunks = value.column(0).num_chunks if isinstance(value, pyarrow().Table) and value.num_columns else 1
    if _is_quick(value.schema.types, chunks):
        value.validate(full=True)
        return

    value.validate()
    checker = _Checker(length)
    for column in value.columns:
        checker.check(getattr(column, "chunks", [column]))


def validator_for(types: list[Any]) -> Callable[[Any, int], None]:
    """Returns a function that does the work of `validate` for one batch with these types, without looking at them."""
    if _is_quick(types, 1):
        return lambda batch, length: batch.validate(full=True)
    if not _is_quick([it for it in types if not _is_view(it)], 1):
        return validate
    are_text = [_view_ids().get(it.id) for it in types]

    def validate_with_views(batch: Any, length: int) -> None:
        batch.validate()
        for at, is_text in enumerate(are_text):
            column = batch.column(at)
            if is_text is None:
                column.validate(full=True)
            else:
                _native.check_views(column.buffers(), len(column), column.null_count, is_text)

    return validate_with_views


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
        if not (chunks and _refers(kind := chunks[0].type)):
            return
        if _is_view(kind):
            for it in chunks:
                _native.check_views(it.buffers(), len(it), it.null_count, _view_ids()[kind.id])
        elif _is_leaf(kind):
            self._check_dictionaries(chunks)
        else:
            for children in zip(*map(_children_of, chunks), strict=True):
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

            key = name, *_identity(dictionary)
            self._allowance -= len(key)
            if self._allowance < 0:
                raise ValueError("too many chunks share a dictionary of too many buffers: combine the chunks")
            if key not in self._dictionaries:
                self._dictionaries.add(key)
                self.check([dictionary])


def _children_of(array: Any) -> list[Any]:
    """The arrays that a nested array's buffers refer to. Its offset must be zero for them to line up."""
    if isinstance(array, pyarrow().ExtensionArray):
        return [array.storage]
    if isinstance(array, pyarrow().StructArray | pyarrow().UnionArray):
        return [array.field(at) for at in range(array.type.num_fields)]
    if isinstance(array, pyarrow().RunEndEncodedArray):
        return [array.run_ends, array.values]
    return [array.values] if array.type.num_fields else []


def _parts_of(array: Any) -> list[Any]:
    return [array.dictionary] if isinstance(array, pyarrow().DictionaryArray) else _children_of(array)


def lacks_text_buffer(array: Any) -> bool:
    """Returns true if views anywhere inside have `None` in the place of a buffer with text."""
    if _is_view(kind := array.type):
        return any(it is None for it in array.buffers()[2:])
    return _refers(kind) and any(map(lacks_text_buffer, _parts_of(array)))


def _identity(array: Any) -> list[Any]:
    """Equal for two arrays of one type only if they are the same memory. Its length is a measure of its cost."""
    parts = [array.offset, len(array), *(it if it is None else (it.address, it.size) for it in array.buffers())]
    for it in _parts_of(array):
        parts += _identity(it)
    return parts


def _bare(array: Any) -> Any:
    """The same memory with integers for dictionaries, and bytes for the text behind views.

    `view` cannot do that for a whole array, because it gives runs inside a list the length of that list.
    """
    arrow, kind = pyarrow(), array.type
    if not _refers(kind):
        return array
    if isinstance(kind, arrow.BaseExtensionType):
        return _bare(array.storage)
    if _is_leaf(kind):
        return array.view(arrow.binary_view() if _is_view(kind) else kind.index_type)

    children = list(map(_bare, _children_of(array)))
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
