"""Work of several operations, written once for threads and for asyncio.

It is a generator that yields each operation, and gets its result or its exception.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from typing import Any, NamedTuple, TypeAlias, TypeVar, cast

from .._native import Op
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


async def run_async(steps: Steps[T], wait: Callable[[Step], Awaitable[Any]] = wait_on_loop) -> T:
    try:
        step = next(steps)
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
