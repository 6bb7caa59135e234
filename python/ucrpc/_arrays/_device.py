"""torch's tensors on a GPU or another accelerator. `_gpu/_staging.py` moves their bytes."""

import sys
import types
from collections.abc import Iterable
from typing import Any

from .. import _native
from . import _dlpack, _dtypes

# For each priority, torch hands out the same 32 streams of CUDA in turn. Programs take 0, -1 or the highest, -3.
_RARE_PRIORITY = -2

in_use = False
"""False until the program passes such a tensor, so that other programs do not search their arrays for one."""


def torch() -> Any:
    """Only the program imports it."""
    return sys.modules["torch"]


def is_on_device(value: Any) -> bool:
    is_tensor = isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ()))
    if not is_tensor or value.is_cpu or value.is_meta:
        return False
    if not hasattr(torch(), "accelerator"):
        raise TypeError("a tensor on a GPU needs a newer torch: upgrade it, or send tensor.cpu()")
    accelerator = torch().accelerator.current_accelerator()
    return accelerator is not None and accelerator.type == value.device.type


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

        self.tensor = tensor
        self.stream = torch().accelerator.current_stream(tensor.device)
        """That of the program, when it passed the tensor."""
        self.address: int = tensor.data_ptr()
        self.itemsize = self.dtype.itemsize
        self.shape = tuple(tensor.shape)
        self.strides = tuple([stride * self.itemsize for stride in tensor.stride()])
        self.size: int = tensor.numel()
        self.nbytes = self.size * self.itemsize

    def copy(self) -> Any:
        """Queues a copy on the current stream. One on the host would have to wait for that stream."""
        return OnDevice(self.tensor.clone(memory_format=torch().contiguous_format))


def _check_plain(tensor: Any) -> None:
    if tensor.requires_grad:
        raise TypeError("a tensor that requires a gradient cannot travel: use tensor.detach()")
    if tensor.is_conj() or tensor.is_neg():
        raise TypeError("a lazily conjugated or negated tensor cannot travel: use tensor.resolve_conj().resolve_neg()")
    if tensor.layout != torch().strided or tensor.is_nested:
        raise TypeError("only strided tensors can travel: use tensor.to_dense()")
    if tensor.numel() > 0:
        _dlpack.check_storage(tensor, tensor.data_ptr(), tensor.itemsize)


def among(arrays: Iterable[object]) -> list[OnDevice]:
    return [it for it in arrays if type(it) is OnDevice] if in_use else []


def unwrap(array: Any) -> Any:
    """What the program has passed."""
    return array.tensor if type(array) is OnDevice else array
