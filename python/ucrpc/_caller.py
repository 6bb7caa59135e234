"""What the blocking channel and that for asyncio have in common."""

import contextlib
import contextvars
import errno
import os
import weakref
from collections.abc import Iterator, Sequence
from typing import Any, Unpack

from . import _logging, _native
from ._context import current
from ._options import (
    ChannelOptions,
    ChannelSettings,
    check_names,
    check_types,
)

_channels: weakref.WeakSet["Caller"] = weakref.WeakSet()
# What a forked child has inherited. It must not use these channels, and need not close them.
_inherited: list[_native.Channel] = []

_detached_from: contextvars.ContextVar[object] = contextvars.ContextVar("ucrpc.detached", default=None)


class Caller:
    def __init__(self, address: str | Sequence[str], **options: Unpack[ChannelOptions]):
        check_names(options, ChannelOptions.__optional_keys__)
        if isinstance(address, Caller):
            raise TypeError(f"a client needs a channel of its own kind, not a {type(address).__name__}")
        self._settings = ChannelSettings([address] if isinstance(address, str) else list(address), **options)
        check_types(self._settings, options)
        self._is_closed = False
        self._native: _native.Channel | None = None
        self._reopen()
        _channels.add(self)

    def __getstate__(self) -> dict[str, Any]:
        """A copy has the settings, and connects at its first call."""
        return {**vars(self), "_native": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        _channels.add(self)

    def _reopen(self) -> _native.Channel:
        if self._is_closed:
            raise ValueError("the channel is closed")
        _logging.forward()
        self._native = _native.Channel(self._settings)
        return self._native

    def _close(self) -> None:
        self._is_closed = True
        self._native = None

    @property
    def transports(self) -> list[str]:
        """What each open connection runs over: "shm", "ucx", "tcp", "unix" or "mem"."""
        return [] if self._native is None else self._native.transports()


def parent() -> _native.Request | None:
    """The call whose handler is running. Nested calls inherit its deadline and its trace."""
    served = current.get()
    return None if served is None or is_detached() else served._request


def is_detached() -> bool:
    served = current.get()
    return served is not None and served is _detached_from.get()


@contextlib.contextmanager
def detached() -> Iterator[None]:
    """Calls and tasks that a handler starts in this block inherit neither its deadline nor its trace."""
    token = _detached_from.set(current.get())
    try:
        yield
    finally:
        _detached_from.reset(token)


def _after_fork() -> None:
    for channel in _channels:
        if channel._native is not None:
            _inherited.append(channel._native)
            channel._native = None


os.register_at_fork(after_in_child=_after_fork)


class Producer:
    """The end of a stream of requests that the program's iterator fills."""

    def __init__(self) -> None:
        self.sender, self.messages = _native.pipe()
        self.error: Exception | None = None

    def fail(self, error: BaseException) -> None:
        if isinstance(error, Exception):
            self.error = error
        self.sender.fail((errno.ECANCELED, f"the client's iterator has raised {type(error).__name__}", []))

    def raise_error(self) -> None:
        """If the iterator has made the call fail, its exception says more than the call's."""
        if self.error is not None:
            raise self.error from None
