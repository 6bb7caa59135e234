"""Tells a stream that waits for an event from one that is in the middle of computing an item.

Both are between two `yield`s, and only the first may be left behind by a load. So this knows the standard library's
ways to wait for an event, and takes all else for work, such as a future, a lock or a short sleep between two polls.
"""

import asyncio
import gc
import queue
import threading
from collections.abc import AsyncIterator
from types import AsyncGeneratorType, CoroutineType, FrameType
from typing import Any

# The seconds from which a sleep is a pause between two items.
_LONG_SLEEP = 1.0

_ON_LOOP = {it.__code__ for it in (asyncio.Event.wait, asyncio.Condition.wait, asyncio.Queue.get)}
_ON_THREAD = {
    getattr(it, "__code__", None)
    for it in (threading.Event.wait, threading.Condition.wait, threading.Condition.wait_for, queue.Queue.get)
}
# These wait for work, and do that with a `Condition` or an `Event`.
_WAIT_FOR_WORK = ("concurrent.", "multiprocessing.", "queue.", "threading.")


async def _nothing() -> AsyncIterator[None]:
    yield


def _type_of_anext() -> type:
    step = _nothing().__anext__()
    step.__await__().close()
    return type(step)


_ANEXT = _type_of_anext()


def awaits_event(awaitable: object) -> bool:
    """Follows a suspended coroutine to what it waits for."""
    while True:
        if isinstance(awaitable, CoroutineType):
            code = awaitable.cr_code
            if code in _ON_LOOP:
                return True
            if code is asyncio.sleep.__code__:
                return (_variable(awaitable.cr_frame, "delay") or 0) >= _LONG_SLEEP
            # Before Python 3.12, `wait_for` runs its argument as a task.
            task = _variable(awaitable.cr_frame, "fut") if code is asyncio.wait_for.__code__ else None
            awaitable = task.get_coro() if isinstance(task, asyncio.Task) else awaitable.cr_await
        elif isinstance(awaitable, AsyncGeneratorType):
            awaitable = awaitable.ag_await
        elif type(awaitable) is _ANEXT:
            # No attribute leads from this object to its generator.
            awaitable = gc.get_referents(awaitable)[0]
        else:
            return False


def _variable(frame: FrameType | None, name: str) -> Any:
    return None if frame is None else frame.f_locals.get(name)


def waits_for_event(frame: FrameType | None) -> bool:
    """`frame` is the innermost one of a thread."""
    is_waiting = False
    while frame is not None and frame.f_code in _ON_THREAD:
        is_waiting = True
        frame = frame.f_back
    return is_waiting and frame is not None and not f"{frame.f_globals.get('__name__')}.".startswith(_WAIT_FOR_WORK)
