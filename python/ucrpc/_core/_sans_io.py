"""Work of several operations, written once for threads and for asyncio.

It is a generator that yields each operation, and gets its result or its exception.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, NamedTuple, TypeAlias, TypeVar, cast

from .._native import Op
from ._errors import RpcError
from ._reactor import finish

T = TypeVar("T")


class Timed(NamedTuple):
    """An operation that raises `TimeoutError` after so many seconds."""

    op: Op
    seconds: float


Step: TypeAlias = Op | Timed
Steps: TypeAlias = Generator[Step, Any, T]


async def wait_on_loop(step: Step) -> Any:
    if isinstance(step, Op):
        return await finish(step)
    async with asyncio.timeout(step.seconds):
        return await finish(step.op)


def run(steps: Steps[T]) -> T:
    try:
        step = next(steps)
        while True:
            try:
                result = step.wait() if isinstance(step, Op) else step.op.wait(step.seconds)
            except Exception as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        steps.close()


def start(steps: Steps[T]) -> Coroutine[Any, Any, T]:
    """Starts the first operation on this thread. The coroutine does the rest, and raises the `RpcError` of any step."""
    try:
        first = next(steps)
    except RpcError as error:
        return _raise(error)
    (first if isinstance(first, Op) else first.op).start()
    return run_async(steps, first=first)


async def _raise(error: RpcError) -> Any:
    raise error


async def run_async(
    steps: Steps[T], wait: Callable[[Step], Awaitable[Any]] = wait_on_loop, first: Step | None = None
) -> T:
    """`first` is the first step, if the caller has taken that from the generator already."""
    try:
        step = first or next(steps)
        while True:
            try:
                result = await wait(step)
            except Exception as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        steps.close()
