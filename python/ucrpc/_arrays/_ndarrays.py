"""Turns what programs pass as arrays into NumPy's, and those into the bytes of an attachment."""

import array
import mmap
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias, cast

import numpy as np

from .. import _native
from . import _dlpack, _dtypes
from ._device import OnDevice, Unfilled, is_on_device, streams_that_may_fill
from ._dtypes import Array

ArrayLike: TypeAlias = (
    np.ndarray[Any, Any] | np.generic | _dlpack.Tensor | bytes | bytearray | memoryview | array.array | mmap.mmap  # type: ignore[type-arg]
)
"""Host memory with the buffer protocol or DLPack, such as NumPy's arrays and `bytes`, or torch's tensors anywhere."""


def to_array(value: Any, is_target: bool = False) -> Array:
    """An array that shares the memory of `value`, or an `OnDevice` in its place."""
    array = value if type(value) is np.ndarray else _converted(value)
    if is_target or type(value) is bytes or isinstance(array, OnDevice):
        return array
    streams = streams_that_may_fill(array)
    return cast(Array, Unfilled(array, streams)) if streams else array


def _converted(value: Any) -> Array:
    if isinstance(value, np.ndarray | np.generic):
        if hasattr(value, "mask"):
            raise TypeError("a masked array would lose its mask: send its data and its mask as two arrays")
        if not (isinstance(value, np.generic) or type(value) in (np.memmap, _dlpack.ExtendedArray)):
            raise TypeError(f"a {type(value).__name__} would become a plain array: send np.asarray(value)")
        return np.asarray(value)
    try:
        return np.asarray(memoryview(value))
    except (TypeError, BufferError):
        if isinstance(value, OnDevice):
            return cast(Array, value)
        if not hasattr(value, "__dlpack__"):
            raise TypeError(f"{type(value).__name__} has neither the buffer protocol nor DLPack") from None
    return cast(Array, OnDevice(value)) if is_on_device(value) else _dlpack.to_array(value)


def to_spans(values: Mapping[str, ArrayLike], are_targets: bool = False) -> _native.Spans:
    """Applies `to_array` to each value. Raises unless all can travel, or for `are_targets`, be filled."""
    if type(values) is not dict:
        if not isinstance(values, Mapping):
            raise TypeError(f'arrays have names, as in {{"x": x}}, but this is a {type(values).__name__}')
        values = dict(values.items())
    return _native.Spans(values, are_targets, not are_targets)


def to_arrays(values: Mapping[str, ArrayLike]) -> dict[str, Array]:
    return to_spans(values).arrays


def wire_dtype(array: Array) -> _dtypes.Dtype:
    return _dtypes.by_name(_dtypes.name_of(array.dtype))


def is_packed(array: Array) -> bool:
    """Returns true if the array's memory is its form on the wire."""
    return array.flags.c_contiguous and array.dtype == wire_dtype(array)


def packed(array: Array) -> Array:
    """A tensor on a device stays as it is, until `_gpu/_staging.py` takes it."""
    return array if is_packed(array) or isinstance(array, OnDevice) else packed_copy(array)


def packed_copy(array: Array) -> Array:
    return array.copy() if isinstance(array, OnDevice) else array.astype(wire_dtype(array), order="C")


def address(array: Array) -> int:
    """The address of the element whose indices are all zero."""
    return array.address if isinstance(array, OnDevice) else array.ctypes.data


def _owner(array: Array) -> object:
    owner: Any = array
    while True:
        if isinstance(owner, memoryview):
            owner = owner.obj
        elif isinstance(owner, np.ndarray) and owner.base is not None:
            owner = owner.base
        else:
            return owner


def is_immutable(array: Array) -> bool:
    """A read-only flag is not enough, because other views may write. Even `bytes` can be behind an unpickled array."""
    owner: Any = array
    while isinstance(owner, np.ndarray | memoryview):
        if isinstance(owner, memoryview):
            if not owner.readonly:
                return False
            owner = owner.obj
        elif owner.flags.writeable:
            return False
        else:
            owner = owner.base
    return type(owner) is bytes or (type(owner) is _native.Buffer and owner.is_immutable)


def is_native(array: Array) -> bool:
    """Returns true for received views, and for arrays of `freeze` or a `Region`."""
    return array.base is not None and type(_owner(array)) is _native.Buffer


def needs_no_snapshot(array: Array) -> bool:
    return array.base is not None and (is_native(array) or is_immutable(array)) and is_packed(array)


def snapshot(array: Array, copies_regions: bool = False) -> Array:
    """The form on the wire, for bytes that leave after the program has got its array back."""
    is_kept = needs_no_snapshot(array) and (not copies_regions or is_immutable(array))
    return array if is_kept else packed_copy(array)


def total_bytes(arrays: Mapping[str, Array]) -> int:
    return sum([array.nbytes for array in arrays.values()])


def check_frame(arrays: Mapping[str, Array], failure: Callable[[str], Exception]) -> None:
    """Refuses the arrays of a method that could only travel in pieces, before any of them is copied."""
    if (size := total_bytes(arrays)) > _native.MAX_FRAME:
        raise failure(f"the arrays have {size} bytes: both the channel and the server need a max_message above that")
