"""Renews the tokens of running calls and open streams.

A channel asks for its token before each call. A stream or a slow call may outlive that token while no other call
starts, so one thread of the process asks too. Each server with a fallback has its own, because all its relayed calls
depend on that.
"""

import os
import threading
import weakref
from collections.abc import Callable

from .._core._logging import log
from .._core._threads import new_lock, start_thread, wait_for

# In seconds. A function must return its next token at least this long before the former one expires.
PERIOD = 1.0


class _Renewer:
    def __init__(self) -> None:
        self._lock = new_lock()
        # Each method, and whether its last run has raised. The thread runs while there are any.
        self._methods: dict[weakref.WeakMethod[Callable[[], bool]], bool] = {}

    def add(self, renew: Callable[[], bool]) -> None:
        key = weakref.WeakMethod(renew)
        with self._lock:
            if not self._methods:
                start_thread("ucrpc-credentials", self._run)
            self._methods.setdefault(key, False)

    def _run(self) -> None:
        # Under gevent, `time.sleep` would start an event loop on this thread.
        never = new_lock()
        never.acquire()
        while not never.acquire(timeout=PERIOD):
            with self._lock:
                keys = list(self._methods)
            ended = [key for key in keys if not self._renew(key)]
            with self._lock:
                for key in ended:
                    del self._methods[key]
                if not self._methods:
                    return

    def _renew(self, key: "weakref.WeakMethod[Callable[[], bool]]") -> bool:
        try:
            goes_on = (renew := key()) is not None and renew()
        except BaseException:
            if not self._methods[key]:
                log.exception("the function for credentials has raised: streams and relays keep their former token")
            self._methods[key] = True
            return True
        self._methods[key] = False
        return goes_on


_renewer = _Renewer()


def keep_renewing(renew: Callable[[], bool]) -> None:
    """Calls this bound method once in each period, until it returns false or its object is gone."""
    _renewer.add(renew)


def renew_apart(renew: Callable[[], bool]) -> None:
    """Like `keep_renewing`, but no other method delays this one. It also waits for a first run, and raises its error.

    That run is on another thread too, because a function that reads a `threading.local` could name another user here.
    """
    errors: list[BaseException] = []
    has_run = threading.Event()

    def run() -> None:
        try:
            renew()
        except BaseException as error:
            errors.append(error)
        has_run.set()

    start_thread("ucrpc-credentials", run)
    wait_for(has_run)
    if errors:
        raise errors.pop()
    _Renewer().add(renew)


def _after_fork() -> None:
    global _renewer
    _renewer = _Renewer()


os.register_at_fork(after_in_child=_after_fork)
