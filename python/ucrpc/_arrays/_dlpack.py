"""Tensors of other libraries as arrays, and arrays for them, also for types that NumPy's own DLPack lacks."""

import sys
import types
from typing import Any, Protocol

import numpy as np

from .. import _native
from . import _dtypes
from ._dtypes import Array

# The CPU, and host memory that CUDA or ROCm has pinned.
_HOST_DEVICES = (1, 3, 11)
_NAMES = {(*kind, 1): name for name, kind in (_dtypes.STANDARD | _dtypes.EXTENDED).items()}


class Tensor(Protocol):
    """An object with DLPack, such as a tensor of torch."""

    def __dlpack__(self) -> Any: ...
    def __dlpack_device__(self) -> Any: ...


def _export(tensor: Any) -> Any:
    if tensor.__dlpack_device__()[0] not in _HOST_DEVICES:
        raise TypeError("a tensor on a GPU cannot travel unless it is torch's: copy it to the host first")
    # torch exports the memory of such a view, and loses the sign.
    if hasattr(tensor, "is_neg") and tensor.is_neg():
        raise TypeError("a lazily negated tensor cannot travel: use tensor.resolve_neg()")
    # Only the values travel.
    if getattr(tensor, "requires_grad", False):
        tensor = tensor.detach()
    try:
        return tensor.__dlpack__(max_version=(1, 1))
    except TypeError:
        return tensor.__dlpack__()


def check_storage(tensor: Any, address: int, itemsize: int) -> None:
    # torch gives a wrapper, or a tensor whose storage was freed, as its offset from the address 0.
    if address in (0, tensor.storage_offset() * itemsize if hasattr(tensor, "storage_offset") else 0):
        raise TypeError(
            f"this {type(tensor).__name__} has no storage of its own: send a plain tensor, "
            "such as full_tensor() or to_local() of a DTensor"
        )


def to_array(tensor: Any) -> Array:
    """An array that shares the tensor's memory."""
    try:
        capsule = _export(tensor)
    except (BufferError, RuntimeError, ValueError) as error:
        raise TypeError(f"the tensor cannot travel: {error}") from None
    address, kind, shape, strides, is_writable = _native.describe_tensor(capsule)
    if kind not in _NAMES:
        raise TypeError(
            f"tensors of dtype {getattr(tensor, 'dtype', kind)} cannot travel: send a view of them as uint8"
        )
    dtype = _dtypes.by_name(_NAMES[kind])
    if 0 in shape:
        return np.empty(shape, dtype)
    check_storage(tensor, address, dtype.itemsize)
    interface = {
        "version": 3,
        "data": (address, not is_writable),
        "typestr": f"|V{dtype.itemsize}",
        # This is the default, but NumPy 2.1.0 crashes if raw bytes come without it.
        "descr": [("", f"|V{dtype.itemsize}")],
        "shape": tuple(shape),
        "strides": None if strides is None else tuple(stride * dtype.itemsize for stride in strides),
    }
    # The array refers to this object, whose capsule keeps the memory alive.
    return np.asarray(types.SimpleNamespace(__array_interface__=interface, capsule=capsule)).view(dtype)


def to_torch(array: Array) -> Any:
    """A tensor that shares the array's memory, unless that has negative strides, at which torch ends the process."""
    torch = sys.modules["torch"]
    if min(array.strides, default=0) < 0:
        array = array.copy()
    return torch.from_dlpack(array.view(ExtendedArray))


class ExtendedArray(np.ndarray[Any, Any]):
    """An array of bfloat16 or of 8-bit floats that `torch.from_dlpack` accepts."""

    def __array_wrap__(self, array: Any, context: Any = None, return_scalar: bool = True, /) -> Any:
        # For a subclass, NumPy would make an array without dimensions of a sum or a mean.
        return array[()] if return_scalar and array.ndim == 0 else super().__array_wrap__(array, context)

    def __dlpack__(self, /, **options: Any) -> Any:
        plain = self.view(np.ndarray)
        if self.dtype.name not in _dtypes.EXTENDED:
            return plain.__dlpack__(**options)
        code, bits = _dtypes.EXTENDED[self.dtype.name]
        capsule = plain.view(f"uint{bits}").__dlpack__(**options)
        _native.relabel_tensor(capsule, code)
        return capsule


def class_for(dtype: str) -> type[Array]:
    """The class of arrays that other libraries can import."""
    return ExtendedArray if dtype in _dtypes.EXTENDED else np.ndarray


def over(buffer: Any, offset: int, dtype: str, shape: tuple[int, ...]) -> Array:
    return class_for(dtype)(shape, _dtypes.by_name(dtype), buffer, offset)
