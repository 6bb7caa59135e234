"""Immutable shared memory, from which arrays travel without a copy."""

import collections
import copy
from collections.abc import Mapping
from typing import Any, cast

from .. import _native
from .._arrays import _dlpack, _dtypes, _ndarrays
from .._arrays._dtypes import Array
from .._arrays._ndarrays import ArrayLike
from .._core import _sans_io
from .._gpu import _staging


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
    frozen: Any = {
        name: _dlpack.over(buffer, offset, _dtypes.name_of(array.dtype), array.shape)
        for name, (offset, array) in zip(originals, pieces, strict=True)
    }
    if type(arrays) is collections.OrderedDict and "_metadata" in vars(arrays):
        # This is a `state_dict` of torch, whose modules need their versions.
        frozen = collections.OrderedDict(frozen)
        frozen._metadata = copy.deepcopy(vars(arrays)["_metadata"])
    return cast(dict[str, Array], frozen)
