"""Memory from which arrays travel with fewer copies."""

import math
import operator
from collections.abc import Mapping, Sequence

import numpy as np
from numpy.typing import DTypeLike

from .. import _native
from .._core import _sans_io
from .._gpu import _staging
from . import _dlpack, _dtypes, _ndarrays
from ._dtypes import Array
from ._ndarrays import ArrayLike


class Region:
    """`size` bytes that are registered for RDMA once. The device then reads and writes its arrays directly.

    Without RDMA it is ordinary memory. `Context.send` does not copy its arrays, so do not change one while a response
    may be sending it. A call that fails while a device transfers such an array raises when the transfer has stopped.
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


def freeze(arrays: Mapping[str, ArrayLike]) -> dict[str, Array]:
    """Copies arrays into immutable shared memory, for data that is sent many times, such as the weights of a model.

    Sending the result copies nothing, and processes on this host read it in place. A process that gets one of the
    arrays can read all of them. Each result takes a file descriptor, so freeze many arrays at once.
    For tensors on a GPU, this blocks until their current stream has done its work.
    """
    originals = _ndarrays.to_arrays(arrays)
    pieces = []
    end = 0
    for array in _sans_io.run(_staging.to_host(list(originals.values()))):
        offset = end + (-end % array.itemsize)
        pieces.append((offset, _ndarrays.packed(array)))
        end = offset + array.nbytes
    buffer = _native.freeze(max(end, 1), pieces)
    return {
        name: _dlpack.over(buffer, offset, _dtypes.name_of(array.dtype), array.shape)
        for name, (offset, array) in zip(originals, pieces, strict=True)
    }
