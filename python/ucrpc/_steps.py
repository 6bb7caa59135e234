"""Work of several operations, written once for threads and for asyncio.

It is a generator that yields each operation, and gets its result or its exception.
"""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeAlias, TypeVar, cast

from ._native import Op
from ._reactor import finish

T = TypeVar("T")
Steps: TypeAlias = Generator[Op, Any, T]


def run(steps: Steps[T], wait: Callable[[Op], Any] = Op.wait) -> T:
    try:
        op = next(steps)
        while True:
            try:
                result = wait(op)
            except Exception as error:
                op = steps.throw(error)
            else:
                op = steps.send(result)
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        steps.close()


async def run_async(steps: Steps[T], wait: Callable[[Op], Awaitable[Any]] = finish) -> T:
    try:
        op = next(steps)
        while True:
            try:
                result = await wait(op)
            except Exception as error:
                op = steps.throw(error)
            else:
                op = steps.send(result)
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        steps.close()
