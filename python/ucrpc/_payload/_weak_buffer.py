"""Remembers where an array of `into` lies, without keeping its buffer exported.

While an array over it lives, an `mmap` cannot close and a `bytearray` cannot change its size. A program that keeps a
reply must still be able to do both.
"""

import array
import mmap
import weakref
from typing import Any, Self

import numpy as np

from .._arrays import _ndarrays
from .._arrays._dtypes import Array


class WeakBufferRef:
    """The place of an array in an object that can be closed or resized."""

    __slots__ = ("_dtype", "_offset", "_original", "_owner", "_shape", "_strides")

    def __init__(self, target: Array, owner: Any):
        self._original = weakref.ref(target)
        self._owner = owner
        self._offset = (
            _ndarrays.address(target) - _ndarrays.address(np.frombuffer(owner, np.uint8)) if target.size else 0
        )
        self._shape = target.shape
        self._strides = target.strides
        self._dtype = target.dtype

    @classmethod
    def of(cls, target: Array) -> Self | None:
        """Returns `None` if keeping `target` itself restricts nothing."""
        if not isinstance(target, np.ndarray) or target.base is None:
            return None
        owner = _ndarrays._owner(target)
        return cls(target, owner) if isinstance(owner, mmap.mmap | bytearray | array.array) else None

    def find(self) -> Array:
        """Returns the array if it still lives, or else a new one. Raises if its memory was closed or has shrunk."""
        if (original := self._original()) is not None:
            return original
        # Unlike the constructor of `ndarray`, `frombuffer` keeps the export, so the new array cannot dangle.
        memory = np.frombuffer(self._owner, np.uint8)
        return np.ndarray(self._shape, self._dtype, memory, self._offset, self._strides)
