"""Threads of the operating system, also where gevent has replaced `threading`.

The package's threads block in native code. As greenlets, they would stop the whole process.
"""

import sys
import threading
import time
from collections.abc import Callable
from typing import Any, Protocol


class Thread(Protocol):
    def join(self, timeout: float, /) -> None: ...
    def is_alive(self) -> bool: ...


def _gevent() -> Any:
    """The module `gevent.monkey` if it has patched the threads, and otherwise `None`."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey if monkey is not None and monkey.is_module_patched("threading") else None


def new_lock() -> "threading.Lock":
    monkey = _gevent()
    return threading.Lock() if monkey is None else monkey.get_original("_thread", "allocate_lock")()


def wait_for(event: threading.Event) -> None:
    # gevent takes a wait that only another thread can end for a deadlock.
    while _gevent() is not None and not event.is_set():
        time.sleep(0.01)
    if not event.is_set():
        event.wait()


class _Unpatched:
    def __init__(self, run: Callable[[], object]):
        # Reading these imports their modules. Two threads that do so at once, for their first hubs, can deadlock.
        config = sys.modules["gevent"].config
        _ = config.loop, config.format_context
        self._running = new_lock()
        self._running.acquire()
        _gevent().get_original("_thread", "start_new_thread")(self._run, (run,))

    def _run(self, run: Callable[[], object]) -> None:
        try:
            run()
        finally:
            # The descriptors of a thread's hub would outlive it. A hub keeps this frame even after it is destroyed.
            del run
            if (hub := sys.modules["gevent._hub_local"].get_hub_if_exists()) is not None:
                hub.destroy()
            self._running.release()

    def join(self, timeout: float, /) -> None:
        if self._running.acquire(timeout=timeout):
            self._running.release()

    def is_alive(self) -> bool:
        return self._running.locked()


def start_thread(name: str, run: Callable[[], object]) -> Thread:
    """A handler that never returns must not keep the process from exiting, so the thread is a daemon."""
    if _gevent() is not None:
        return _Unpatched(run)

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread
