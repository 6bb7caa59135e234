"""The call whose handler is running. The server sets it, and the calls that the handler makes inherit from it."""

import contextlib
import contextvars
import os
from collections.abc import Iterator

from .. import _native
from ._received import Received


class CurrentCall(Received):
    """The base of `Context`, with all that a client needs to know of it."""

    __slots__ = ("_request",)

    _request: _native.Request


current: contextvars.ContextVar[CurrentCall | None] = contextvars.ContextVar("ucrpc.context", default=None)

_detached_from: contextvars.ContextVar[object] = contextvars.ContextVar("ucrpc.detached", default=None)

# A child that a handler forks does not serve its call.
os.register_at_fork(after_in_child=lambda: current.set(None))


def current_request() -> _native.Request | None:
    """The call whose handler is running, also inside `detached`."""
    served = current.get()
    return None if served is None else served._request


def parent() -> _native.Request | None:
    """The call whose handler is running, unless it is detached. Nested calls inherit its deadline, trace and id."""
    served = current.get()
    return None if served is None or served is _detached_from.get() else served._request


def is_detached() -> bool:
    served = current.get()
    return served is not None and served is _detached_from.get()


@contextlib.contextmanager
def detached() -> Iterator[None]:
    """Calls and tasks that a handler starts in this block do not inherit its deadline, trace or request id."""
    token = _detached_from.set(current.get())
    try:
        yield
    finally:
        _detached_from.reset(token)
