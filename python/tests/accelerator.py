"""The devices of the tests: the host's GPUs if torch has any, and otherwise "sim:0" and "sim:1" of `accelerator.cpp`.

The first import compiles that file. The GPUs may also be those of the stand-in in `cudart/`.
"""

import contextlib
import ctypes
import functools
import hashlib
import os
import subprocess
import sys
import threading
import types
from pathlib import Path

import torch

_STAND_IN = Path(torch.__file__).with_name("lib") / "libstandin.so"
IS_CUDA = _STAND_IN.exists() or torch.cuda.is_available()
IS_REAL = IS_CUDA and not _STAND_IN.exists()
# A GPU's clock has between one and two of these in a second.
_GIGACYCLE = 1 << 30


def _build():
    source = Path(__file__).with_suffix(".cpp")
    digest = hashlib.sha256(source.read_bytes() + torch.__config__.show().encode()).hexdigest()[:16]
    library = source.parent.parent / f"target/accelerator-{digest}.so"
    if not library.exists():
        library.parent.mkdir(exist_ok=True)
        partial = library.with_suffix(f".{os.getpid()}")
        # conda keeps torch's headers and libraries in its prefix, and pip in the package.
        roots = [Path(torch.__file__).parent, sys.base_prefix]
        paths = [flag for root in roots for flag in (f"-isystem{root}/include", f"-L{root}/lib")]
        flags = ["-std=c++20", "-Wall", "-shared", "-fPIC", *paths]
        subprocess.run(["c++", *flags, source, "-lc10", "-ltorch_cpu", "-o", partial], check=True)
        partial.rename(library)
    return library


def _simulate():
    library = ctypes.CDLL(_build())
    library.count_pageable_bytes.restype = ctypes.c_size_t
    torch.utils.rename_privateuse1_backend("sim")

    module = types.ModuleType("sim")
    module.is_available = module.is_initialized = lambda: True
    # Without `_lazy_init`, torch takes the device for unused, and skips `synchronize`.
    module._lazy_init = module._is_in_bad_fork = module.manual_seed_all = lambda *_: False
    module.device_count = lambda: 2
    module.current_device = torch.accelerator.current_device_index
    torch._register_device_module("sim", module)
    # This makes torch start the backend, as the first use of CUDA does. Until then, `is_pinned` is always false.
    torch.empty(1).pin_memory()
    return library


if not IS_REAL:
    _library = ctypes.CDLL(_STAND_IN) if IS_CUDA else _simulate()
    torch.set_num_threads(1)
if IS_CUDA and not IS_REAL:
    # The stand-in has no reductions. Like the original, this waits for the current stream.
    torch.equal = lambda one, other, on_host=torch.equal: on_host(one.cpu(), other.cpu())
FIRST = torch.device("cuda" if IS_CUDA else "sim", 0)
LAST = torch.device(FIRST.type, torch.accelerator.device_count() - 1)


def another_stream(device):
    """A context manager."""
    return torch.cuda.stream(torch.cuda.Stream(device)) if IS_CUDA else torch.Stream(device)


def delay():
    """Makes the next work of the current stream late. On the simulated devices, all work is."""
    if IS_REAL:
        torch.cuda._sleep(_GIGACYCLE // 4)


def begin_kernel():
    """Keeps the current stream busy. Returns a function that ends that, even while the interpreter shuts down."""
    if IS_REAL:
        torch.cuda._sleep(8 * _GIGACYCLE)
        return lambda: None

    stream = torch.accelerator.current_stream()
    handle = ctypes.c_void_p(torch.cuda.current_stream().cuda_stream) if IS_CUDA else stream.stream_id
    _library.hold_stream(stream.device_index, handle, True)
    return functools.partial(_library.hold_stream, stream.device_index, handle, False)


@contextlib.contextmanager
def long_kernel():
    """Keeps the current stream busy during the block. It fails if the block has waited for that stream."""
    end_kernel = begin_kernel()
    end = torch.accelerator.current_stream().record_event()
    rescue = threading.Timer(30, end_kernel)
    rescue.start()
    try:
        yield
        assert not end.query(), "something has waited for the kernel"
    finally:
        rescue.cancel()
        end_kernel()


@contextlib.contextmanager
def registered(array):
    """Pins the memory of an array of NumPy during the block."""
    if IS_CUDA:
        torch.cuda.check_error(torch.cuda.cudart().cudaHostRegister(array.ctypes.data, array.nbytes, 0))
    else:
        _library.register_range(ctypes.c_size_t(array.ctypes.data), ctypes.c_size_t(array.nbytes))
    try:
        yield
    finally:
        torch.accelerator.synchronize()
        if IS_CUDA:
            torch.cuda.check_error(torch.cuda.cudart().cudaHostUnregister(array.ctypes.data))
        else:
            _library.register_range(ctypes.c_size_t(0), ctypes.c_size_t(0))


class _Counts(ctypes.Structure):
    _fields_ = [(it, ctypes.c_long) for it in ("contexts", "device_waits", "waiting", "spinning", "pageable_bytes")]


def cuda_counts():
    """A live view of the stand-in's counters, which `cudart/runtime.h` describes."""
    return _Counts.in_dll(_library, "cuda_counts")


def pageable_bytes():
    """What the driver has copied with a processor. `None` for a real one, which does not tell."""
    if IS_REAL:
        return None
    return cuda_counts().pageable_bytes if IS_CUDA else _library.count_pageable_bytes()
