"""`python device_exit.py WAY ECHO_SERVER` ends while the package's threads are inside torch, and must not abort.

With `waits`, every kind of call has been left behind a kernel, which ends during the exit. With `copies`, futures are
in the middle of their transfers. With `endless`, the kernel never ends.
"""

import asyncio
import atexit
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator

# The package's own functions run before this one.
atexit.register(lambda: at_exit())

import torch  # noqa: E402
from accelerator import FIRST, LAST, begin_kernel  # noqa: E402
from support import PATIENCE, listen_address  # noqa: E402

import ucrpc  # noqa: E402
from ucrpc._core import _exit, _futures  # noqa: E402

_exit._MAX_IDLE = 0
way = sys.argv[1]
busy, idle = torch.ones(1000).to(FIRST), torch.ones(1 << 18).to(LAST)
service = ucrpc.Service("test.Exit", typed=True)


@service.method(into=lambda: {"x": busy})
def load(x: torch.Tensor) -> None:
    pass


@service.method
def get(x: torch.Tensor | None = None) -> torch.Tensor:
    return busy


@service.method
def items() -> Iterator[torch.Tensor]:
    yield busy


def leave_calls_behind():
    address = ucrpc.Server(listen_address("tcp"), service, workers=4).address
    channel = ucrpc.Channel(address, timeout=None)
    ucrpc.future(channel.bind(get))
    ucrpc.future(channel.bind(load), torch.ones(1000))
    with contextlib.suppress(ucrpc.DeadlineExceeded):
        next(channel.bind(items, timeout=0.2)())
    with contextlib.suppress(ucrpc.DeadlineExceeded):
        asyncio.run(ucrpc.AsyncChannel(address, timeout=0.2).bind(get)(busy))
    with contextlib.suppress(KeyboardInterrupt):
        threading.Timer(0.2, os.kill, [os.getpid(), signal.SIGINT]).start()
        channel.bind(get)(busy)


def echo_forever(tensor):
    ucrpc.future(echo, x=tensor).add_done_callback(lambda _: echo_forever(tensor))


def keep_the_futures_thread_in_torch():
    """By itself, it is there only for moments, as when it slices or frees a tensor."""
    has_begun = threading.Event()

    def compute():
        has_begun.set()
        until = time.monotonic() + 0.5
        while time.monotonic() < until:
            torch.ones(1 << 22).sum()

    _futures._background_loop().call_soon_threadsafe(compute)
    has_begun.wait()


def at_exit():
    assert ucrpc.future(echo, x=idle).result().all()
    print("sent", flush=True)
    if way == "copies":
        keep_the_futures_thread_in_torch()
    is_exiting.set()


def end_kernel_during_the_exit():
    is_exiting.wait()
    time.sleep(0.2)
    end_kernel()


class SlowToFree:
    """It gives every thread that is still inside torch the time to return while the interpreter shuts down."""

    def __init__(self, first=lambda: None):
        self._first = first

    def __del__(self, sleep=time.sleep, write=os.write):
        self._first()
        sleep(0.5)
        write(1, b"ended")


echo = ucrpc.Channel(sys.argv[2], timeout=PATIENCE).bind("test.Echo/echo")
ucrpc.future(echo, x=idle).result()
is_exiting = threading.Event()

if way == "copies":
    for tensor in [idle, idle[::2], idle.cpu()]:
        echo_forever(tensor)
    sys.slow_to_free = SlowToFree()
elif way == "endless":
    begin_kernel()
    leave_calls_behind()
    _exit._MAX_WAIT, _exit._SILENT_WAIT = 0.2, 0.1
    sys.slow_to_free = SlowToFree()
else:
    end_kernel = begin_kernel()
    leave_calls_behind()
    threading.Thread(target=end_kernel_during_the_exit, daemon=True).start()
    sys.slow_to_free = SlowToFree(end_kernel)
