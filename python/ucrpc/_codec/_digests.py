"""Hashes state that does not travel, so that the receiver can tell whether it has made the same."""

import enum
import hashlib
import inspect
import sys
import types
from collections.abc import Iterator
from typing import Any

import numpy as np

from .._arrays import _device, _ndarrays
from ._members import NATIVE, array_of, attributes_of, fields_of, sort_of

_LENGTH = 8
_PICKLING = ("__reduce_ex__", "__reduce__", "__getstate__", "__getnewargs_ex__", "__getnewargs__")


class Digests:
    """Serves one message, and reads each object once. Equal state has one digest in every process.

    What cannot be read counts only by its class: a lock, an open file, or a tensor on a device with its shape.
    """

    def __init__(self) -> None:
        # Each entry keeps its object, so that no other gets that address.
        self._known: dict[int, tuple[Any, bytes]] = {}

    def of(self, value: Any) -> str:
        return self._of(value).hex()

    def _of(self, value: Any) -> bytes:
        if isinstance(value, np.bool_ | np.integer | np.float16 | np.float32 | np.float64 | np.str_):
            value = value.item()
        elif isinstance(value, enum.Enum) and isinstance(value, str | int | float):
            value = value.value
        if type(value) in NATIVE:
            is_whole = type(value) is float and value.is_integer()
            return _hash(ascii(int(value) if is_whole else value).encode())
        if id(value) not in self._known:
            self._known[id(value)] = value, b"a cycle"
            self._known[id(value)] = value, _hash(*self._parts(value))
        return self._known[id(value)][1]

    def _parts(self, value: Any) -> list[Any]:
        kind: Any = type(value)
        sort = sort_of(kind)
        if sort == "list":
            return [b"list", *map(self._of, value)]
        if sort == "set":
            return [b"set", *sorted(map(self._of, value))]
        if sort == "dict":
            return [b"dict", *sorted(self._of(key) + self._of(it) for key, it in value.items())]
        if sort in ("record", "model"):
            return [self._of(fields_of(value)), self._of(attributes_of(value))]
        if isinstance(value, type | types.FunctionType | types.ModuleType):
            return [self._of(getattr(value, "__qualname__", value.__name__))]
        if sort == "array":
            try:
                return self._array(value)
            except (TypeError, BufferError):
                return [self._of(kind.__name__), self._of(value.tolist() if isinstance(value, np.ndarray) else None)]
        return [self._of(kind.__name__), self._of(_state_of(value))]

    def _array(self, value: Any) -> list[Any]:
        array = array_of(value.detach() if getattr(value, "requires_grad", False) else value)
        form = self._of([array.dtype.name, array.shape])
        return [form] if isinstance(array, _device.OnDevice) else [form, _ndarrays.packed(array).ravel().view("u1")]


def _hash(*parts: Any) -> bytes:
    whole = hashlib.sha256()
    for part in parts:
        whole.update(part)
    return whole.digest()[:_LENGTH]


def _state_of(value: Any) -> Any:
    """What pickle would save. If the program's own code decides that, this takes the object's attributes instead."""
    hooks = (getattr(type(value), name, None) for name in _PICKLING)
    if any(inspect.isfunction(it) and it.__module__.partition(".")[0] not in sys.stdlib_module_names for it in hooks):
        return object.__getstate__(value)
    try:
        reduced = value.__reduce_ex__(4)
    except Exception:
        # A resource of this process refuses to be pickled, each with an exception of its choice.
        return None
    return reduced if isinstance(reduced, str) else [list(it) if isinstance(it, Iterator) else it for it in reduced[1:]]
