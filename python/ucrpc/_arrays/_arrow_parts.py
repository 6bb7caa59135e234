"""The parts of Arrow's arrays that rows refer to, and may share: dictionaries, and the text behind views."""

import functools
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

from ._dtypes import Array

# A view is four integers: the length, and then a prefix, a buffer and an offset, unless the text fits in their place.
LENGTH, BUFFER, OFFSET = 0, 2, 3
MAX_INLINE = 12


def pyarrow() -> Any:
    """Only the program imports it."""
    return sys.modules["pyarrow"]


def is_view(kind: Any) -> bool:
    return kind.id in (pyarrow().lib.Type_STRING_VIEW, pyarrow().lib.Type_BINARY_VIEW)


def is_list_view(kind: Any) -> bool:
    return isinstance(kind, pyarrow().ListViewType | pyarrow().LargeListViewType)


def is_text(kind: Any) -> bool:
    """Returns true for strings and bytes with offsets of 32 bits."""
    return kind.id in (pyarrow().lib.Type_STRING, pyarrow().lib.Type_BINARY)


def has_width(kind: Any) -> bool:
    """Returns true for the usual types whose rows are whole bytes in one buffer, such as numbers and times."""
    return kind.id in _ids_with_width()


@functools.cache
def _ids_with_width() -> set[int]:
    arrow = pyarrow()
    numbers = [arrow.from_numpy_dtype(np.dtype(it)) for it in "bhilBHILefd"]
    times = arrow.date32(), arrow.date64(), arrow.time32("s"), arrow.time64("us"), arrow.timestamp("s")
    return {it.id for it in (*numbers, *times, arrow.duration("s"), arrow.decimal128(1), arrow.decimal256(1))}


def refers(kind: Any) -> bool:
    """Returns true for a type that has a dictionary, views or a dense union anywhere inside."""
    if kind.id in _referring_ids():
        return True
    if count := kind.num_fields:
        return any(refers(kind.field(at).type) for at in range(count))
    return hasattr(kind, "storage_type") and refers(kind.storage_type)


@functools.cache
def _referring_ids() -> set[int]:
    arrow = pyarrow()
    lists = arrow.list_view(arrow.null()), arrow.large_list_view(arrow.null())
    others = arrow.dictionary(arrow.int8(), arrow.null()), arrow.dense_union([])
    return {it.id for it in (arrow.string_view(), arrow.binary_view(), *lists, *others)}


def children_of(array: Any) -> list[Any]:
    """The arrays that a nested array's buffers refer to. Its offset must be zero for them to line up."""
    if isinstance(array, pyarrow().ExtensionArray):
        return [array.storage]
    if isinstance(array, pyarrow().StructArray | pyarrow().UnionArray):
        return [array.field(at) for at in range(array.type.num_fields)]
    if isinstance(array, pyarrow().RunEndEncodedArray):
        return [array.run_ends, array.values]
    return [array.values] if array.type.num_fields else []


def identity(array: Any) -> list[Any]:
    """Equal for two arrays of one type only if they are the same memory. Its length is a measure of its cost."""
    parts = [array.offset, len(array), *(it if it is None else (it.address, it.size) for it in array.buffers())]
    for it in [array.dictionary] if isinstance(array, pyarrow().DictionaryArray) else children_of(array):
        parts += identity(it)
    return parts


# NumPy takes long to parse a name such as "4i4".
_dtype: Callable[[Any], np.dtype[Any]] = functools.lru_cache(maxsize=64)(np.dtype)


def numbers(array: Any, buffer: Any, dtype: Any) -> Array:
    """One number or record for each row of `array`, from one of its buffers."""
    dtype = _dtype(dtype)
    if not len(array):
        return np.empty(0, dtype)
    return np.frombuffer(buffer, dtype, len(array), array.offset * dtype.itemsize)


def validity(array: Any, bitmap: Any) -> Array | None:
    """One boolean for each row, or `None` if all are valid."""
    if bitmap is None or not array.null_count:
        return None
    skipped, end = array.offset % 8, (array.offset + len(array) + 7) // 8
    bits = np.unpackbits(np.frombuffer(bitmap, np.uint8)[array.offset // 8 : end], bitorder="little")
    return bits[skipped : skipped + len(array)].view(bool)


def bitmap_of(valid: Array | None) -> Any:
    return None if valid is None else pyarrow().py_buffer(np.packbits(valid, bitorder="little"))


def views_of(array: Any, buffers: list[Any]) -> Array:
    """A copy of the views, in which those of nulls are empty."""
    views = numbers(array, buffers[1], "4i4").copy()
    if (valid := validity(array, buffers[0])) is not None:
        views[~valid] = 0
    return views


class Runs(NamedTuple):
    """Ranges that neither overlap nor touch, in ascending order."""

    starts: Array
    ends: Array

    @classmethod
    def covering(cls, starts: Array, ends: Array) -> "Runs":
        if not len(starts):
            return cls(starts, ends)
        if (starts[1:] < starts[:-1]).any():
            order = np.argsort(starts)
            starts, ends = starts[order], ends[order]
        reach = np.maximum.accumulate(ends)
        gaps = np.flatnonzero(starts[1:] > reach[:-1])
        return cls(starts[np.append(0, gaps + 1)], reach[np.append(gaps, -1)])

    def before(self) -> Array:
        """The total length of the runs before each one, and then that of all."""
        return np.append(0, np.cumsum(self.ends - self.starts))

    def locate(self, positions: Array) -> Array:
        """Where these positions lie once the gaps are closed."""
        shifts: Array = self.starts - self.before()[:-1]
        located: Array = positions - shifts[np.searchsorted(self.starts, positions, "right") - 1]
        return located


class Text:
    """The bytes to which some long views refer. A position has its buffer's number in the upper 32 bits."""

    def __init__(self, views: Array, buffers: list[Any]):
        self.starts = (views[:, BUFFER].astype(np.int64) << 32) + views[:, OFFSET]
        self.ends = self.starts + views[:, LENGTH]
        self.runs = Runs.covering(self.starts, self.ends)
        self._buffers = buffers

    def by_buffer(self) -> tuple[list[Any], Array]:
        """The used bytes of each buffer that has any, and the number of each one's first run."""
        numbers = self.runs.starts >> 32
        firsts = np.flatnonzero(np.diff(numbers, prepend=-1))
        bounds = np.column_stack(self.runs).ravel() & 0xFFFFFFFF
        pieces = []
        for first, end in zip(firsts.tolist(), [*firsts[1:].tolist(), len(numbers)], strict=True):
            pieces.append(_gather(self._buffers[numbers[first]], bounds[2 * first : 2 * end]))
        return pieces, firsts


def _gather(buffer: Any, bounds: Array) -> Any:
    """Joins the ranges whose starts and ends alternate in `bounds`."""
    if len(bounds) == 2:
        return buffer.slice(bounds[0], bounds[1] - bounds[0])
    arrow = pyarrow()
    both = arrow.Array.from_buffers(arrow.large_binary(), len(bounds) - 1, [None, arrow.py_buffer(bounds), buffer])
    return both.take(np.arange(0, len(both), 2)).buffers()[2].slice(0, (bounds[1::2] - bounds[::2]).sum())
