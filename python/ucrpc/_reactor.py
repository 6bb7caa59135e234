"""Awaits the operations of the native module."""

import asyncio
import weakref
from typing import Any

from . import _native

_reactors: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _native.Reactor] = weakref.WeakKeyDictionary()


async def finish(op: _native.Op) -> Any:
    """The result of `op`. If the task is cancelled, this raises once the caller's arrays are free."""
    loop = asyncio.get_running_loop()
    reactor = _reactors.get(loop)
    if reactor is None:
        reactor = _reactors[loop] = _native.Reactor()
        loop.add_reader(reactor.fileno(), reactor.step, loop)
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
