"""Registered memory, whose arrays RDMA reads and writes directly."""

import math
import operator
from collections.abc import Sequence

import numpy as np
from numpy.typing import DTypeLike

from .. import _native
from . import _dlpack, _dtypes
from ._dtypes import Array


class Region:
    """`size` bytes that are registered for RDMA once. The device then reads and writes its arrays directly.

    Without RDMA it is ordinary memory. `Context.send` does not copy its arrays, so do not change one while a response
    may be sending it. A server with loads does copy them. A call that fails while a device transfers such an array
    raises when the transfer has stopped.
    """

    def __init__(self, size: int):
        if size <= 0:
            raise ValueError(f"a region cannot have {size} bytes")
        self._native = _native.Region(size)

    def empty(self, shape: int | Sequence[int], dtype: DTypeLike | str = "float64") -> Array:
        """Makes an array with arbitrary content. Its memory returns to the region when all views of it are gone.

        Arrays begin at multiples of 4 KiB. Raises `MemoryError` if the region has no room.
        """
        sizes = tuple(map(operator.index, shape if isinstance(shape, Sequence) else (shape,)))
        if min(sizes, default=0) < 0:
            raise ValueError(f"the shape {sizes} has a negative size")
        name = dtype if isinstance(dtype, str) and dtype in _dtypes.EXTENDED else _dtypes.name_of(np.dtype(dtype))
        length = math.prod(sizes) * _dtypes.by_name(name).itemsize
        return _dlpack.over(self._native.alloc(max(length, 1)), 0, name, sizes)
