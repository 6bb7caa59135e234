"""Calls in flight for programs without asyncio. One thread in the background continues all of them."""

import concurrent.futures
import contextvars
import functools
import os
import threading
import types
from collections.abc import Callable
from typing import Any, ParamSpec, TypeAlias, TypeVar

from .. import _native
from . import _exit
from ._errors import RpcError
from ._logging import log
from ._sans_io import Step, Steps
from ._threads import start_thread
from ._tracebacks import release_arrays

P = ParamSpec("P")
T = TypeVar("T")

# The steps of a call, none of which has run, and whether the call has a deadline.
Started: TypeAlias = tuple[Steps[Any], bool]

_lock = threading.Lock()
_loop: "_Loop | None" = None
# What a forked child has inherited. Dropping these loops would end the calls of its parent.
_inherited: list[object] = []


def future(function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> concurrent.futures.Future[T]:
    """Starts a call, and returns without waiting for it.

    `function` is from `Channel.bind` or `Channel.proxy`, a method of a generated blocking client, or `Channel.call`.

    The call is queued by then, so no later call of this thread overtakes it on the way to the same server. That does
    not hold while it waits for another call that receives into the same memory. With tensors on a GPU or in
    pinned memory, `future` blocks until the work that is queued for them has ended.

    The arrays of the arguments are copied first, unless they come from `freeze` or a `Region`, or the call has the
    option `lend`. Those, and the arrays of `into`, are the caller's again when the future is done.

    The future counts as running, so it cannot be cancelled. All callbacks run on one thread, and must not block. So one
    that starts a future with tensors on a busy GPU holds up all other futures.

    A program that ends waits for its futures, each within its timeout. It gives up those without a timeout when none
    has ended for 10 s. `Channel.close(cancel=True)` ends the wait, and so does Ctrl-C.
    """
    start = getattr(function, "_ucrpc_start", None)
    if start is None and isinstance(function, types.MethodType) and hasattr(function.__self__, "_starter"):
        start = function.__self__._starter(function.__func__)
    if start is None:
        raise TypeError(
            "future takes a function from bind or proxy of a blocking Channel, its method call, or a generated "
            "method of a blocking client, which does not stream"
        )

    loop = _loop or _background_loop()
    outcome: concurrent.futures.Future[T] = concurrent.futures.Future()
    outcome.set_running_or_notify_cancel()
    steps = None
    try:
        steps, has_deadline = start(*args, **kwargs)
        first = next(steps)
    except BaseException as error:
        release_arrays(error)
        if steps is None or not isinstance(error, RpcError):
            raise
        _exit.add_future(outcome, True)
        loop.call_soon_threadsafe(_end, outcome, outcome.set_exception, error)
    else:
        _exit.add_future(outcome, has_deadline)
        loop.wait(first, steps, outcome)
    return outcome


class _Loop:
    """The thread that runs all further steps of the calls, and the callbacks of their futures."""

    def __init__(self) -> None:
        self._completions = _native.Completions()
        start_thread("ucrpc-futures", self._run)

    def _run(self) -> None:
        while True:
            try:
                contextvars.Context().run(self._completions.take())
            except BaseException:
                log.exception("the callback of a future has raised")

    def call_soon_threadsafe(self, function: Callable[..., object], *arguments: object) -> None:
        self._completions.add(functools.partial(function, *arguments))

    def wait(self, step: Step, steps: Steps[T], outcome: concurrent.futures.Future[T]) -> None:
        """Starts an operation of `steps`, and continues those when it has ended."""
        op, timeout = (step, None) if isinstance(step, _native.Op) else step
        self._completions.add(functools.partial(self._continue, op, steps, outcome), op, timeout)

    def _continue(self, op: _native.Op, steps: Steps[T], outcome: concurrent.futures.Future[T]) -> None:
        try:
            try:
                result = op.result()
            except Exception as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
            return self.wait(step, steps, outcome)
        except StopIteration as end:
            result = end.value
        except BaseException as error:
            steps.close()
            release_arrays(error)
            return _end(outcome, outcome.set_exception, error)
        # Inside the `except`, the exception of a callback would be chained to the `StopIteration`.
        _end(outcome, outcome.set_result, result)


def _end(outcome: concurrent.futures.Future[T], settle: Callable[[Any], None], value: object) -> None:
    try:
        settle(value)
    finally:
        _exit.futures.pop(outcome, None)


def _background_loop() -> _Loop:
    global _loop
    with _lock:
        if _loop is None:
            _loop = _Loop()
            _exit.add_loop(_loop.call_soon_threadsafe)
        return _loop


def _after_fork() -> None:
    global _lock, _loop
    _inherited.append(_loop)
    _lock, _loop = threading.Lock(), None


os.register_at_fork(after_in_child=_after_fork)
