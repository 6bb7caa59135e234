"""The parts of arrays whose memory is not their form on the wire. `src/memory/cursor.rs` walks all arrays."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeAlias

import numpy as np

from .. import _native
from . import _device, _ndarrays
from ._dtypes import Array

# Arrays are compared in parts of this many bytes, whose copies stay in the processor's cache.
_COMPARED = 64 << 10

Compared: TypeAlias = dict[str, Callable[[], None]]
"""The names of targets that have their values already, each with what to call if the bytes for it differ."""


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
        return self._packed if stop - start == self.size else np.frombuffer(self._packed, np.uint8)[start:stop]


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


class _ComparedPart(Part):
    """A view of a `Compared` array on the host."""

    def __init__(self, view: Any, differs: Callable[[], object]):
        super().__init__(view)
        self._differs = differs

    def _make_room(self) -> Any:
        return np.empty(self._view.shape, _ndarrays.wire_dtype(self._view))

    def _unpack(self) -> None:
        if not have_same_bytes(self._view, self._packed):
            self._differs()


class _ComparedDevicePart(_DevicePart):
    """A view of a `Compared` tensor."""

    def __init__(self, view: Any, differs: Callable[[], object]):
        super().__init__(view)
        self._differs = differs

    def _make_room(self) -> Any:
        return self._view.new_empty(self._view.shape)

    def _unpack(self) -> None:
        held = _DevicePart(self._view).source(0, self.size)
        if not _device.torch().equal(held, self._bytes(0, self.size)):
            self._differs()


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


def _parts(array: Any, most: int, differs: Callable[[], None] | None) -> list[Part]:
    is_on_device = type(array) is _device.OnDevice
    views = _split(array.tensor if is_on_device else _device.unwrap(array), most)
    if differs is None:
        return list(map(_DevicePart if is_on_device else Part, views))
    return [(_ComparedDevicePart if is_on_device else _ComparedPart)(it, differs) for it in views]


def walk(arrays: _native.Spans | Sequence[Array], batch: int, compared: Compared | None = None) -> _native.Cursor:
    """Iterating the result gives `batch` bytes at a time. That size also bounds the copies of strided arrays."""
    return _native.Cursor(arrays, batch, _parts, compared or {})
