"""Calls in flight for programs without asyncio. One event loop in the background awaits all of them."""

import asyncio
import concurrent.futures
import contextvars
import inspect
import os
import threading
from collections.abc import Callable, Coroutine
from typing import Any, ParamSpec, TypeAlias, TypeVar

from . import _exit
from ._threads import start_thread
from ._tracebacks import releasing_arrays

P = ParamSpec("P")
T = TypeVar("T")

# A call that is queued: the coroutine that gives its result, and whether it has a deadline.
Started: TypeAlias = tuple[Coroutine[Any, Any, Any], bool]

_lock = threading.Lock()
# By process. A forked child must not close its parent's loop, whose epoll it shares.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


def future(function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> concurrent.futures.Future[T]:
    """Starts a call, and returns without waiting for it.

    `function` is from `Channel.bind` or `Channel.proxy`, a method of a generated blocking client, or `Channel.call`.

    The call is queued by then, so no later call of this thread overtakes it on the way to the same server. That does
    not hold while it waits for another call that receives into the same memory, or if it has tensors on a GPU.

    The arrays of the arguments are copied first, unless they come from `freeze` or a `Region`, or the call has the
    option `lend`. Those, and the arrays of `into`, are the caller's again when the future is done.

    The future counts as running, so it cannot be cancelled. All callbacks run on one thread, and must not block.

    A program that ends waits for its futures, each within its timeout. It gives up those without a timeout when none
    has ended for 10 s. `Channel.close(cancel=True)` ends the wait, and so does Ctrl-C.
    """
    start = getattr(function, "_ucrpc_start", None)
    if start is None and inspect.ismethod(function) and hasattr(function.__self__, "_starter"):
        start = function.__self__._starter(function.__func__)
    if start is None:
        raise TypeError(
            "future takes a function from bind or proxy of a blocking Channel, its method call, or a generated "
            "method of a blocking client, which does not stream"
        )

    loop = _background_loop()
    outcome: concurrent.futures.Future[T] = concurrent.futures.Future()
    outcome.set_running_or_notify_cancel()
    with releasing_arrays:
        call, has_deadline = start(*args, **kwargs)
    _exit.futures[outcome] = has_deadline
    loop.call_soon_threadsafe(loop.create_task, _complete(call, outcome), context=contextvars.Context())
    return outcome


async def _complete(call: Coroutine[Any, Any, T], outcome: concurrent.futures.Future[T]) -> None:
    try:
        with releasing_arrays:
            result = await call
    except Exception as error:
        outcome.set_exception(error)
    else:
        outcome.set_result(result)
    finally:
        _exit.futures.pop(outcome, None)


def _background_loop() -> asyncio.AbstractEventLoop:
    with _lock:
        if (loop := _loops.get(os.getpid())) is None:
            loop = asyncio.new_event_loop()
            start_thread("ucrpc-futures", loop.run_forever)
            _loops[os.getpid()] = loop
            _exit.add_loop(loop)
        return loop


def _after_fork() -> None:
    global _lock
    _lock = threading.Lock()


os.register_at_fork(after_in_child=_after_fork)
