"""Who waits for the memory of `into`, and who shares it with its owner. `src/claim.rs` keeps the claims.

A call shares the claim of the handler whose context variables it has. A plain thread or a pool does not pass those on,
so a call without them may be a running handler's, which waits for it, or a second load. Three things tell them apart:
a handler's call begins after that handler, is not on the main thread, and the handler does not return without it.
"""

import contextlib
import functools
import math
import threading
import time

from .. import _native
from .._core._errors import DeadlineExceeded
from .._core._logging import log
from .._core._sans_io import Steps, Timed

PATIENCE = 1.0
"""Seconds after which the owner of some memory is suspected of waiting for the call that waits for it."""

_REMEDY = "if the owner waits for this call, make it in the owner's context, with contextvars.copy_context()"


class Owner:
    """A method with `into`."""

    def __init__(self, path: str):
        self._path = path
        self._has_waited = False
        self.uses_threads = False
        """Its handlers seem to make calls from threads without their context."""

    def note_long_wait(self) -> None:
        if not self._has_waited:
            self._has_waited = True
            log.warning("%s is waiting for another call that owns the memory of its into: %s", self._path, _REMEDY)

    def note_thread(self) -> None:
        if not self.uses_threads:
            self.uses_threads = True
            log.warning(
                "a thread receives into the memory of a running handler of %s, so such calls count as that handler's "
                "own from now on: run its threads with contextvars.copy_context(), and keep others out with a lock",
                self._path,
            )

    def begin_handler(self, claim: _native.Claim, request: _native.Request, until_end: contextlib.ExitStack) -> None:
        """Notes that a call has received all its arrays. Its handler counts as running until the stack closes."""
        _running[claim] = self, request
        until_end.callback(_running.pop, claim)


_running: dict[_native.Claim, tuple[Owner, _native.Request]] = {}


def wait_as_client(
    claim: _native.Claim, served: _native.Request | None, limit: float, scope: _native.CancelScope
) -> Steps[float]:
    """Waits for at most `limit` seconds, and returns how many have passed. `served` is the caller's own call."""
    start = time.monotonic()
    candidates = _possible_parents(claim, served)
    for parent, (owner, _) in candidates.items():
        if owner.uses_threads:
            claim.share(parent)

    # Both calls must still have time to succeed.
    times_left = [limit, *(it for _, request in candidates.values() if (it := request.time_left) is not None)]
    patience = min(PATIENCE, min(times_left) / 2 if candidates else limit)
    if not (yield from _is_granted(claim, patience, scope)):
        for parent, (owner, _) in candidates.items():
            if claim.overlaps(parent):
                owner.note_thread()
                claim.share(parent)
        if claim.is_waiting and patience == PATIENCE:
            _note_long_wait()

        if not (yield from _is_granted(claim, start + limit - time.monotonic(), scope)):
            error = DeadlineExceeded(f"another call has owned the memory of into until the deadline: {_REMEDY}")
            error.did_not_run = True
            raise error
    return time.monotonic() - start


def _possible_parents(
    claim: _native.Claim, served: _native.Request | None
) -> dict[_native.Claim, tuple[Owner, _native.Request]]:
    has_context = served is not None and not served.is_done
    if has_context or threading.current_thread() is threading.main_thread():
        return {}
    return {other: it for other, it in _running.copy().items() if claim.overlaps(other)}


def _is_granted(claim: _native.Claim, seconds: float, scope: _native.CancelScope) -> Steps[bool]:
    try:
        yield claim.granted(scope) if seconds == math.inf else Timed(claim.granted(scope), seconds)
    except TimeoutError:
        return False
    return True


@functools.cache
def _note_long_wait() -> None:
    log.warning("a call is waiting for another that owns the memory of its into: %s", _REMEDY)
