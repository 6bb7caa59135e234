"""Renews the tokens of running calls and open streams.

A channel asks for its token before each call. A stream or a slow call may outlive that token while no other call
starts, so one thread of the process asks too.
"""

import os
import weakref
from collections.abc import Callable

from .._core._logging import log
from .._core._threads import new_lock, start_thread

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
                log.exception("the function for credentials has raised, so open streams keep their former token")
            self._methods[key] = True
            return True
        self._methods[key] = False
        return goes_on


_renewer = _Renewer()


def keep_renewing(renew: Callable[[], bool]) -> None:
    """Calls this bound method once in each period, until it returns false or its object is gone."""
    _renewer.add(renew)


def run_in_background(renew: Callable[[], bool]) -> None:
    """Calls `renew` once on another thread, waits for that, and raises its exception."""
    errors: list[BaseException] = []

    def run() -> None:
        try:
            renew()
        except BaseException as error:
            errors.append(error)

    thread = start_thread("ucrpc-credentials", run)
    while thread.is_alive():
        thread.join(PERIOD)
    if errors:
        raise errors.pop()


def _after_fork() -> None:
    global _renewer
    _renewer = _Renewer()


os.register_at_fork(after_in_child=_after_fork)
