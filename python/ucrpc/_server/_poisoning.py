"""Keeps a server from answering with arrays that a failed load has left partly written."""

import bisect
import itertools
from collections.abc import Iterable
from typing import TypeAlias

from .._arrays import _ndarrays
from .._arrays._dtypes import Array
from .._core._errors import Unavailable

Span: TypeAlias = tuple[int, int]
"""The first address of an array, and the address after its last."""


class PoisonedMemory:
    """The memory of one server that calls have written before they failed. Any thread may use it."""

    def __init__(self) -> None:
        self._spans: dict[Span, str] = {}
        """The value is the path of the method that has failed."""

    def __bool__(self) -> bool:
        return bool(self._spans)

    def check(self) -> None:
        if self._spans and (path := next(iter(self._spans.copy().values()), None)):
            raise Unavailable(
                f"a call of {path} has failed after it began to write the server's arrays, so the server waits for a "
                "call that loads them again. If partial writes are harmless, give that method partial_into=True"
            )

    def check_load(self, path: str, targets: Iterable[Array]) -> None:
        """Refuses a method with `into` like any other, unless it may repair some of the poisoned memory."""
        if self._spans and path not in self._spans.copy().values() and not self._within(targets):
            self.check()

    def add(self, path: str, targets: Iterable[Array]) -> None:
        self._spans.update(dict.fromkeys(_spans_of(targets), path))

    def repair(self, path: str, targets: Iterable[Array], is_complete: bool) -> None:
        """Notes a load that has succeeded. `is_complete` says that it replaces all that `path` has written before."""
        if self._spans:
            replaced = [span for span, it in self._spans.copy().items() if is_complete and it == path]
            for span in (*self._within(targets), *replaced):
                self._spans.pop(span, None)

    def _within(self, targets: Iterable[Array]) -> list[Span]:
        """The poisoned spans that lie inside one of `targets`."""
        spans = sorted(_spans_of(targets))
        starts = [start for start, _ in spans]
        ends = [0, *itertools.accumulate((end for _, end in spans), max)]
        return [(start, end) for start, end in self._spans.copy() if ends[bisect.bisect_right(starts, start)] >= end]


def _spans_of(arrays: Iterable[Array]) -> Iterable[Span]:
    for array in arrays:
        if array.size > 0:
            first = _ndarrays.address(array)
            reaches = [(size - 1) * stride for size, stride in zip(array.shape, array.strides, strict=True)]
            start = first + sum(it for it in reaches if it < 0)
            yield start, start + sum(map(abs, reaches)) + array.itemsize
