"""The end of the program: it waits for the calls of `future`, and then keeps the package's threads out of torch.

Before 3.14, CPython ends a daemon thread with `pthread_exit` if it asks for the GIL by then. Most functions of torch
release the GIL and take it back in a C++ destructor, where that aborts the process. So the exit first waits until our
threads have left torch, and they never continue. Failing their calls instead would free tensors, and so enter torch.
"""

import atexit
import concurrent.futures
import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from ._errors import Cancelled
from ._logging import log
from ._threads import new_lock

# In seconds. A kernel may never end, such as a collective whose peer has died.
_MAX_WAIT = 30.0
_SILENT_WAIT = 2.0
# Futures without a timeout are given up when none has ended for this many seconds.
_MAX_IDLE = 10.0

futures: dict[concurrent.futures.Future[Any], bool] = {}
"""The futures that have not ended, or whose callbacks still run. The value is true if the call has a deadline."""
_is_interrupted = False

has_begun = False
"""From then on, no job of `_gpu/_copiers.py` begins or reports its end."""

# An entry for each thread that may be inside torch.
_awaited: set[object] = set()
_loops: list[Callable[..., object]] = []


def add_future(future: concurrent.futures.Future[Any], has_deadline: bool) -> None:
    """Makes the exit wait until `future` is removed from `futures`."""
    futures[future] = has_deadline
    # A child of multiprocessing may skip `atexit`. Once its target has returned, it waits only for its threads.
    if threading._SHUTTING_DOWN and _is_child() and not threading.current_thread().daemon:  # type: ignore[attr-defined]
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=_wait_for, args=[{future: has_deadline}], name="ucrpc-exit").start()


def _is_child() -> bool:
    return "multiprocessing" in sys.modules and sys.modules["multiprocessing"].parent_process() is not None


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


def add_loop(call_soon: Callable[..., object]) -> None:
    """The exit will stop the thread of a loop between two callbacks. `call_soon` hands that thread a callback."""
    _loops.append(call_soon)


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
    for call_soon in _loops:
        _awaited.add(call_soon)
        call_soon(_leave, call_soon)

    with contextlib.suppress(KeyboardInterrupt):
        if not _all_leave_within(_SILENT_WAIT):
            log.warning("the exit waits up to %.0f s for a device or a future's callback: Ctrl-C skips that", _MAX_WAIT)
            _all_leave_within(_MAX_WAIT - _SILENT_WAIT)


def _finish_futures() -> None:
    """Waits only for those that have started, because their callbacks could start others for ever."""
    global _is_interrupted
    if _is_interrupted or isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        return
    awaited = futures.copy()
    try:
        _wait_for(awaited)
    except KeyboardInterrupt:
        _is_interrupted = True
        return

    # No code of the program is left that could ask for these results.
    errors = [it.exception() if it.done() else TimeoutError("it has no timeout, and no answer") for it in awaited]
    if failures := [it for it in errors if it is not None and not isinstance(it, Cancelled)]:
        log.warning("%d futures have failed during the exit, the first with %r", len(failures), failures[0])
    for it in awaited:
        futures.pop(it, None)


def _wait_for(awaited: dict[concurrent.futures.Future[Any], bool]) -> None:
    start = last_end = time.monotonic()
    is_silent = True
    while awaited and (any(awaited.values()) or time.monotonic() - last_end < _MAX_IDLE):
        # A lock would not do under gevent, which takes a wait for another thread for a deadlock.
        time.sleep(0.005)
        left = {it: has_deadline for it, has_deadline in awaited.items() if it in futures}
        if len(left) < len(awaited):
            awaited, last_end = left, time.monotonic()
        if awaited and is_silent and time.monotonic() - start > _SILENT_WAIT:
            is_silent = False
            log.warning("the exit waits for %d futures: Ctrl-C or close(cancel=True) skips that", len(awaited))


class _AfterAtexit:
    """`atexit` drops its functions when it has called all, so those of the program can still send tensors."""

    # multiprocessing also drops them, without a call, when it starts a child.
    _is_exiting = False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        # Nor does `atexit` call a function that was registered while it ran the others. A new child has no futures.
        _finish_futures()
        if self._is_exiting and "torch" in sys.modules:
            _stop_threads()


def _after_fork() -> None:
    futures.clear()
    _awaited.clear()
    _loops.clear()


atexit.register(_AfterAtexit())
# `concurrent.futures` uses this hook too. Unlike `atexit`, it runs in each child of multiprocessing, and before the
# servers of this process close. It refuses a function once the exit has begun.
with contextlib.suppress(RuntimeError):
    threading._register_atexit(_finish_futures)  # type: ignore[attr-defined]
os.register_at_fork(after_in_child=_after_fork)
