"""Awaits the operations of the native module."""

import asyncio
import contextlib
import weakref
from collections.abc import Callable
from typing import Any

from .. import _native

_reactors: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _native.Reactor] = weakref.WeakKeyDictionary()


def _new_reactor(loop: asyncio.AbstractEventLoop) -> _native.Reactor:
    reactor = _reactors[loop] = _native.Reactor()
    loop.add_reader(reactor.fileno(), reactor.step, loop)
    return reactor


async def finish(op: _native.Op) -> Any:
    """The result of `op`. If the task is cancelled, this raises once the caller's arrays are free."""
    loop = asyncio.get_running_loop()
    reactor = _reactors.get(loop) or _new_reactor(loop)
    try:
        # A signal handler may raise as soon as the call has started.
        ended = reactor.start(op, loop)
        if ended is not None:
            await ended
    except BaseException as error:
        reactor.forget(op)
        while not op.cancel() and not isinstance(error, GeneratorExit):
            await _outlast(reactor, op, loop)
        raise
    return op.result()


async def _outlast(reactor: _native.Reactor, op: _native.Op, loop: asyncio.AbstractEventLoop) -> None:
    """Waits for a transfer that cannot be stopped. The task is being cancelled already, so it ignores more requests."""
    ended = reactor.start(op, loop)
    try:
        if ended is not None:
            await ended
    except asyncio.CancelledError:
        reactor.forget(op)


class Resumable:
    """An operation that survives the cancellation of the task that waits for it. It must borrow no arrays."""

    def __init__(self, op: _native.Op):
        self._op: _native.Op | None = op
        self._ended: asyncio.Future[None] | None = None

    async def finish(self) -> Any:
        """The result, or `None` after `abandon`."""
        if (op := self._op) is None:
            return None

        loop = asyncio.get_running_loop()
        reactor = _reactors.get(loop) or _new_reactor(loop)
        try:
            self._ended = reactor.start(op, loop)
            if self._ended is not None:
                await self._ended
        finally:
            self._ended = None
            reactor.forget(op)
        return None if self._op is None else op.result()

    def abandon(self) -> None:
        """Cancels the operation, and wakes the task that waits for it."""
        op, self._op = self._op, None
        if op is not None:
            op.cancel()
        if (ended := self._ended) is not None:
            call_on(ended.get_loop(), lambda: None if ended.done() else ended.set_result(None))


def runs_on_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def call_on(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Calls `function` on the loop's thread, unless the loop is closed. Destructors may run on any thread."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function)
