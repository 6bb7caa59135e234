"""Awaits the operations of the native module."""

import asyncio
import contextlib
import weakref
from collections.abc import Callable
from typing import Any

from .. import _native

_reactors: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _native.Reactor] = weakref.WeakKeyDictionary()


def wait_for(source: _native.Op | _native.Receiver) -> _native.Wait:
    """What a task of the running loop awaits until an operation has ended, or a stream has something to `pop`.

    A cancellation leaves the source as it is, and the result can be awaited again.
    """
    loop = asyncio.get_running_loop()
    if (reactor := _reactors.get(loop)) is None:
        reactor = _reactors[loop] = _native.Reactor()
        loop.add_reader(reactor.fileno(), reactor.step, loop)
    return reactor.wait_for(source, loop)


async def finish(op: _native.Op) -> Any:
    """The result of `op`. If the task is cancelled, this raises once the caller's arrays are free."""
    end = wait_for(op)
    try:
        await end
    except BaseException as error:
        # A transfer may be impossible to stop. The task is being cancelled already, so it ignores more requests.
        while not op.cancel() and not isinstance(error, GeneratorExit):
            with contextlib.suppress(asyncio.CancelledError):
                await end
        raise
    return op.result()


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
