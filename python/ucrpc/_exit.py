"""Keeps the package's threads out of torch while the interpreter shuts down.

Before 3.14, CPython ends a daemon thread with `pthread_exit` if it asks for the GIL by then. Most functions of torch
release the GIL and take it back in a C++ destructor, where that aborts the process. So the exit first waits until our
threads have left torch, and they never continue. Failing their calls instead would free tensors, and so enter torch.
"""

import asyncio
import atexit
import contextlib
import os
import sys
import time
from collections.abc import Iterator

from ._logging import log
from ._threads import new_lock

# In seconds. A kernel may never end, such as a collective whose peer has died.
_MAX_WAIT = 30.0
_SILENT_WAIT = 2.0

has_begun = False
"""From then on, no job of `_copiers.py` begins or reports its end."""

# An entry for each thread that may be inside torch.
_awaited: set[object] = set()
_loops: list[asyncio.AbstractEventLoop] = []


@contextlib.contextmanager
def delayed() -> Iterator[None]:
    """The exit waits for this block. Once the exit has begun, the thread stops for good before or after the block."""
    entry = object()
    _awaited.add(entry)
    if has_begun:
        _leave(entry)
    try:
        yield
    finally:
        _leave(entry)


def add_loop(loop: asyncio.AbstractEventLoop) -> None:
    """The exit will stop the thread of this loop between two callbacks."""
    _loops.append(loop)


def _leave(entry: object) -> None:
    _awaited.remove(entry)
    if has_begun:
        forever = new_lock()
        forever.acquire()
        forever.acquire()


def _all_leave_within(seconds: float) -> bool:
    until = time.monotonic() + seconds
    while _awaited and time.monotonic() < until:
        time.sleep(0.002)
    return not _awaited


def _stop_threads() -> None:
    global has_begun
    has_begun = True
    for loop in _loops:
        _awaited.add(loop)
        loop.call_soon_threadsafe(_leave, loop)

    with contextlib.suppress(KeyboardInterrupt):
        if not _all_leave_within(_SILENT_WAIT):
            log.warning("the exit waits up to %.0f s for a device or a future's callback: Ctrl-C skips that", _MAX_WAIT)
            _all_leave_within(_MAX_WAIT - _SILENT_WAIT)


class _AfterAtexit:
    """`atexit` drops its functions when it has called all, so those of the program can still send tensors."""

    # multiprocessing also drops them, without a call, when it starts a child.
    _must_stop = False

    def __call__(self) -> None:
        self._must_stop = "torch" in sys.modules

    def __del__(self) -> None:
        if self._must_stop:
            _stop_threads()


def _after_fork() -> None:
    _awaited.clear()
    _loops.clear()


atexit.register(_AfterAtexit())
os.register_at_fork(after_in_child=_after_fork)
