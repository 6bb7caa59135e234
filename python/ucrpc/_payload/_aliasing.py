"""Finds the arrays of `into` that share memory, and checks that none of them has overwritten another's values."""

import functools
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import numpy as np

from .._arrays import _ndarrays
from .._arrays._cursor import have_same_bytes
from .._arrays._device import OnDevice
from .._arrays._dtypes import Array
from .._core._sans_io import Steps
from .._gpu import _staging


class _Block(NamedTuple):
    """The bytes of one array: a contiguous run, which each dimension repeats."""

    start: int
    end: int
    path: str
    dimensions: list[tuple[int, int]]
    """The positive stride of each, and the distance from its first run to its last. The largest stride is last."""


def groups(into: Mapping[str, Array]) -> list[list[str]]:
    """Groups the paths of arrays that may overlap. Slices that differ in an index of one array are in no group."""
    if len(into) < 2 or len({id(it) for it in into.values() if _owns_memory(it)}) == len(into):
        return []
    return list(_overlapping([_block(path, it) for path, it in into.items() if it.size]))


def _owns_memory(array: Array) -> bool:
    return isinstance(array, np.ndarray) and array.flags.owndata


def _block(path: str, array: Array) -> _Block:
    first = _ndarrays.address(array)
    start, end, dimensions = _layout(array.shape, array.strides, array.itemsize)
    return _Block(first + start, first + end, path, dimensions)


@functools.lru_cache(maxsize=1024)
def _layout(shape: tuple[int, ...], strides: tuple[int, ...], itemsize: int) -> tuple[int, int, list[tuple[int, int]]]:
    """The start and the end of a block relative to the array's first element, and its dimensions."""
    steps = [(stride, (size - 1) * stride) for size, stride in zip(shape, strides, strict=True) if size > 1]
    start = sum(reach for _, reach in steps if reach < 0)
    dimensions = sorted((abs(stride), abs(reach)) for stride, reach in steps)
    run = itemsize
    while dimensions and dimensions[0][0] <= run:
        run += dimensions.pop(0)[1]
    return start, start + run + sum(reach for _, reach in dimensions), dimensions


def _overlapping(blocks: list[_Block]) -> Iterator[list[str]]:
    """Blocks whose ranges intersect are still apart if their addresses differ modulo their largest stride."""
    for cluster in _clusters(blocks):
        stride = max((it.dimensions[-1][0] for it in cluster if it.dimensions), default=0)
        rows = [_first_row(it, cluster[0].start, stride) for it in cluster] if stride else []
        if rows and all(it.end <= stride for it in rows):
            yield from _overlapping(rows)
        else:
            yield [it.path for it in cluster]


def _clusters(blocks: list[_Block]) -> list[list[_Block]]:
    """Groups of at least two blocks whose ranges intersect, each in the order of their starts."""
    clusters: list[list[_Block]] = []
    end = 0
    for block in sorted(blocks):
        if block.start >= end:
            clusters.append([])
        clusters[-1].append(block)
        end = max(end, block.end)
    return [it for it in clusters if len(it) > 1]


def _first_row(block: _Block, origin: int, stride: int) -> _Block:
    """The block without an outer dimension of this `stride`, at its distance from `origin` modulo that stride."""
    first, end, path, dimensions = block
    start = (first - origin) % stride
    if dimensions and dimensions[-1][0] == stride:
        return _Block(start, start + end - first - dimensions[-1][1], path, dimensions[:-1])
    return _Block(start, start + end - first, path, dimensions)


def are_identical(arrays: list[Array]) -> bool:
    """Returns true if the arrays have each element at the same address, as tied weights do."""
    places = {(_staging.device_of([it]), _ndarrays.address(it), it.shape, it.strides, it.dtype) for it in arrays}
    return len(places) == 1


def conflict(path: str, group: list[str], what: str) -> str:
    """The text of the error for an array of `group` that does not hold what the request or response has for it."""
    other = next(it for it in group if it != path)
    return (
        f"into[{path!r}] shares memory with others, such as {other!r}, but the {what} has different values for them: "
        "give each its own memory, or tie them at the sender too"
    )


def holds(target: Array, source: Array) -> Steps[bool]:
    """Compares a filled target with its source, which is on the host."""
    if isinstance(target, OnDevice):
        copy: Array = np.empty(source.shape, source.dtype)
        yield from _staging.copy([copy], [target])
        target = copy
    return have_same_bytes(target, source)
