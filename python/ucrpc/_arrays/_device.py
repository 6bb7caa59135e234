"""torch's tensors on a GPU or another accelerator. `_gpu/_staging.py` moves their bytes."""

import ctypes
import sys
import types
from collections.abc import Iterable
from typing import Any, Self

from numpy.lib.array_utils import byte_bounds

from .. import _native
from . import _dlpack, _dtypes
from ._dtypes import Array

# For each priority, torch hands out the same 32 streams of CUDA in turn. Programs take 0, -1 or the highest, -3.
_RARE_PRIORITY = -2

in_use = False
"""False until the program passes such a tensor, so that other programs do not search their arrays for one."""


def torch() -> Any:
    """Only the program imports it."""
    return sys.modules["torch"]


def _is_tensor(value: Any) -> bool:
    return isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ()))


def is_on_device(value: Any) -> bool:
    if not _is_tensor(value) or value.is_cpu or value.is_meta:
        return False
    if not hasattr(torch(), "accelerator"):
        raise TypeError("a tensor on a GPU needs a newer torch: upgrade it, or send tensor.cpu()")
    accelerator = torch().accelerator.current_accelerator()
    return accelerator is not None and accelerator.type == value.device.type


def _started_accelerator() -> Any:
    """The kind of device that the program has begun to use, or `None`. Starting CUDA here would break later forks."""
    accelerator = getattr(sys.modules.get("torch"), "accelerator", None)
    try:
        kind = None if accelerator is None else accelerator.current_accelerator()
    except RuntimeError:
        # The first releases with this function raise if they have no accelerator.
        return None
    module: Any = None if kind is None else torch().get_device_module(kind)
    return kind if hasattr(module, "is_initialized") and module.is_initialized() else None


def current_index() -> int:
    """The number of this thread's current device. Every thread begins with 0."""
    return 0 if _started_accelerator() is None else int(torch().accelerator.current_device_index())


def inherit(index: int) -> None:
    """Gives a new thread another's `current_index`. Setting 0 would make a context on a GPU that may not be in use."""
    if index != 0:
        torch().accelerator.set_device_index(index)


def started_devices() -> list[Any]:
    """Those that may be copying from or to pinned memory, which does not tell for which of them it is meant."""
    if "torch" not in sys.modules or (kind := _started_accelerator()) is None:
        return []
    indices: Iterable[int] = range(torch().accelerator.device_count())
    if kind.type == "cuda":
        # Any other question would make a context on a GPU that the program has not used.
        indices = filter(torch()._C._cuda_hasPrimaryContext, indices)
    return [torch().device(kind.type, it) for it in indices]


def current_streams() -> list[Any]:
    """This thread's stream on each of `started_devices`."""
    return [torch().accelerator.current_stream(it) for it in started_devices()]


def inherit_streams(streams: list[Any], index: int) -> None:
    """Gives a new thread another's `current_streams` and `current_index`. Setting a stream also sets its device."""
    for stream in sorted(streams, key=lambda it: it.device_index == index):
        torch().accelerator.set_stream(stream)
    inherit(index)


def is_pinned(start: int, stop: int) -> bool:
    """Asks the driver about both ends of these addresses, so the way in which they were pinned does not matter.

    Without `started_devices`, that would make a context on GPU 0.
    """
    ends = map(ctypes.c_char.from_address, (start, stop - 1))
    return start < stop and any(torch().frombuffer(it, dtype=torch().uint8).is_pinned() for it in ends)


def _is_pinned(array: Array) -> bool:
    return array.size > 0 and is_pinned(*byte_bounds(array))


def streams_that_may_fill(array: Array) -> list[Any]:
    """For pinned memory, this thread's current streams that have work left. No other is written after `copy_`."""
    return [it for it in current_streams() if not it.query()] if started_devices() and _is_pinned(array) else []


def has_pinned(targets: list[Array]) -> bool:
    """For `_native.Spans`, which asks only if there are `started_devices`."""
    global in_use
    found = any(map(_is_pinned, targets))
    in_use |= found
    return found


def synchronize(streams: list[Any]) -> None:
    """Blocks until they have done what is queued now."""
    for end in [record_event(it) for it in streams]:
        end.synchronize()


def new_stream(device: Any) -> Any:
    """A stream on which the program is unlikely to queue its kernels."""
    if device.type != "cuda":
        return torch().Stream(device)
    return torch().Stream(device, priority=_RARE_PRIORITY)


def record_event(stream: Any) -> Any:
    """Marks the end of what the stream has queued. Any thread may call this, whatever its current device."""
    if stream.device.type != "cuda":
        return stream.record_event()

    # A wait for the device-neutral event keeps a core busy. Up to torch 2.13, recording that event also makes a context
    # on the thread's current device, which is GPU 0 on our threads.
    cuda = torch().cuda
    same = cuda.Stream(stream_id=stream.stream_id, device_index=stream.device_index, device_type=stream.device_type)
    return same.record_event(cuda.Event(blocking=True))


class OnDevice(_native.DeviceArray):
    """Stands for a tensor among the arrays of a message. It has their attributes, but code that reads it raises."""

    base = None
    flags = types.SimpleNamespace(c_contiguous=False, writeable=True)

    def __init__(self, tensor: Any):
        global in_use
        in_use = True

        _check_plain(tensor)
        try:
            self.dtype = _dtypes.by_name(str(tensor.dtype).removeprefix("torch."))
        except KeyError:
            raise TypeError(f"tensors of dtype {tensor.dtype} cannot travel: send a view of them as uint8") from None

        self.given = tensor
        self.tensor = tensor.detach() if tensor.requires_grad else tensor
        self.device = tensor.device
        self.streams = [torch().accelerator.current_stream(self.device)]
        """The streams whose queued work may write the tensor: those that were current when the program passed it."""
        self.address: int = tensor.data_ptr()
        self.itemsize = self.dtype.itemsize
        self.shape = tuple(tensor.shape)
        self.strides = tuple([stride * self.itemsize for stride in tensor.stride()])
        self.size: int = tensor.numel()
        self.nbytes = self.size * self.itemsize

    def copy(self) -> Any:
        """Queues a copy on the current stream. One on the host would have to wait for that stream."""
        return OnDevice(self.tensor.clone(memory_format=torch().contiguous_format))


class Unfilled(OnDevice):
    """Stands for an array in pinned memory that is to be sent, while `streams` may still copy into it."""

    def __new__(cls, array: Array, streams: list[Any]) -> Self:
        return super().__new__(cls, array)

    def __init__(self, array: Array, streams: list[Any]):
        global in_use
        in_use = True

        self.given = array
        self.device = streams[0].device
        self.streams = streams
        self.address = array.ctypes.data
        self.dtype, self.itemsize = array.dtype, array.itemsize
        self.shape, self.strides = array.shape, array.strides
        self.size, self.nbytes = array.size, array.nbytes

    def copy(self) -> Any:
        """Blocks until the array is filled. A queued copy would be wrong, because the program may write it next."""
        synchronize(self.streams)
        return self.given.copy()


def _check_plain(tensor: Any) -> None:
    if tensor.is_conj() or tensor.is_neg():
        raise TypeError("a lazily conjugated or negated tensor cannot travel: use tensor.resolve_conj().resolve_neg()")
    if tensor.layout != torch().strided or tensor.is_nested:
        raise TypeError("only strided tensors can travel: use tensor.to_dense()")
    if tensor.numel() > 0:
        _dlpack.check_storage(tensor, tensor.data_ptr(), tensor.itemsize)


def among(arrays: Iterable[object]) -> list[OnDevice]:
    return [it for it in arrays if isinstance(it, OnDevice)] if in_use else []


def unwrap(array: Any) -> Any:
    """The tensor or the array that an `OnDevice` stands for. Any other array stays as it is."""
    return array.given if isinstance(array, OnDevice) else array
