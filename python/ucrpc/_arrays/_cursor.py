"""Splits the bytes that arrays have on the wire into fragments, whatever their layout and wherever they are."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np

from . import _device, _ndarrays
from ._dtypes import Array

# Arrays are compared in parts of this many bytes, whose copies stay in the processor's cache.
_COMPARED = 64 << 10


class Part:
    """A view of an array on the host. If its memory is not its form on the wire, the bytes pass through a copy."""

    device: Any = None

    def __init__(self, view: Any):
        self.size: int = view.nbytes
        self._view = view
        self._packed: Any = None

    def source(self, start: int, stop: int) -> Any:
        if self._packed is None:
            self._packed = self._pack()
        return self._bytes(start, stop)

    def target(self, start: int, stop: int) -> Any:
        """`written` must follow when it is filled."""
        if self._packed is None:
            self._packed = self._make_room()
        return self._bytes(start, stop)

    def written(self, stop: int) -> None:
        if stop == self.size and self._packed is not self._view:
            self._unpack()

    def _pack(self) -> Any:
        return _ndarrays.packed(self._view)

    def _make_room(self) -> Any:
        view = self._view
        return view if _ndarrays.is_packed(view) else np.empty(view.shape, _ndarrays.wire_dtype(view))

    def _unpack(self) -> None:
        np.copyto(self._view, self._packed)

    def _bytes(self, start: int, stop: int) -> Any:
        """Any contiguous array with these bytes."""
        return self._packed if stop - start == self.size else as_bytes(self._packed)[start:stop]


class _DevicePart(Part):
    """A view of a tensor. Its methods queue their work on the current stream."""

    def __init__(self, view: Any):
        super().__init__(view)
        self.device = view.device

    def _pack(self) -> Any:
        return self._view.contiguous()

    def _make_room(self) -> Any:
        return self._view if self._view.is_contiguous() else self._view.new_empty(self._view.shape)

    def _unpack(self) -> None:
        self._view.copy_(self._packed)

    def _bytes(self, start: int, stop: int) -> Any:
        # A contiguous tensor with one element may have any stride, which `view` refuses.
        flat = self._packed.as_strided([self._packed.numel()], [1])
        return flat.view(_device.torch().uint8)[start:stop]


class Filled(NamedTuple):
    """A target that has its values already. The bytes for it are only compared, and `differs` is called if they do."""

    array: Any
    differs: Callable[[], object]


class _ComparedPart(Part):
    """A view of a `Filled` array on the host."""

    def __init__(self, view: Any, differs: Callable[[], object]):
        super().__init__(view)
        self._differs = differs

    def _make_room(self) -> Any:
        return np.empty(self._view.shape, _ndarrays.wire_dtype(self._view))

    def _unpack(self) -> None:
        if not have_same_bytes(self._view, self._packed):
            self._differs()


class _ComparedDevicePart(_DevicePart):
    """A view of a `Filled` tensor."""

    def __init__(self, view: Any, differs: Callable[[], object]):
        super().__init__(view)
        self._differs = differs

    def _make_room(self) -> Any:
        return self._view.new_empty(self._view.shape)

    def _unpack(self) -> None:
        held = _DevicePart(self._view).source(0, self.size)
        if not _device.torch().equal(held, self._bytes(0, self.size)):
            self._differs()


class Span(NamedTuple):
    part: Part
    start: int
    stop: int


def as_bytes(packed: Array) -> Array:
    return np.frombuffer(packed, np.uint8)


def length(spans: list[Span]) -> int:
    return sum([stop - start for _, start, stop in spans])


def _split(view: Any, most: int) -> Iterator[Any]:
    """Views of at most so many bytes each, in row-major order."""
    if view.nbytes <= most:
        yield view
    elif len(view) == 1:
        yield from _split(view[0], most)
    else:
        yield from _split(view[: len(view) // 2], most)
        yield from _split(view[len(view) // 2 :], most)


def have_same_bytes(ours: Array, theirs: Array) -> bool:
    """Compares the forms on the wire of two arrays on the host that have the same shape and type of elements."""
    pairs = zip(_split(ours, _COMPARED), _split(theirs, _COMPARED), strict=True)
    return all(_ndarrays.packed(a).tobytes() == _ndarrays.packed(b).tobytes() for a, b in pairs)


def _parts(arrays: Iterable[Any], most: int) -> Iterator[Part]:
    for array in arrays:
        if type(array) is Filled:
            kind = _ComparedDevicePart if type(array.array) is _device.OnDevice else _ComparedPart
            yield from (kind(it, array.differs) for it in _split(_device.unwrap(array.array), most))
        elif array.nbytes == 0:
            continue
        elif type(array) is _device.OnDevice:
            yield from map(_DevicePart, _split(array.tensor, most))
        else:
            yield from map(Part, _split(_device.unwrap(array), most))


class Cursor(Iterable[list[Span]]):
    """Iterating gives the spans of `batch` bytes at a time. That size also bounds the copies of strided arrays."""

    def __init__(self, arrays: Iterable[Array | Filled], batch: int):
        self.batch = batch
        self._parts = _parts(arrays, batch)
        self._part = next(self._parts, None)
        self._at = 0

    def take(self, size: int) -> list[Span]:
        """The next bytes. They are fewer only at the end."""
        spans = []
        while size > 0 and (part := self._part) is not None:
            stop = min(self._at + size, part.size)
            spans.append(Span(part, self._at, stop))
            size -= stop - self._at
            self._at = stop

            if stop == part.size:
                self._part = next(self._parts, None)
                self._at = 0
        return spans

    def __iter__(self) -> Iterator[list[Span]]:
        while spans := self.take(self.batch):
            yield spans
