"""Written against release 768573b6. Never edit it. `python services.py ADDRESS...` serves, and prints where."""

import asyncio
import functools
import sys

import numpy as np
from depot_rpc import DepotBase, Item

import ucrpc


class Depot(DepotBase):
    def echo(self, item: Item, cx: ucrpc.Context):
        assert cx is ucrpc.context() and not cx.cancelled and not cx.stopping and cx.time_left > 0
        assert list(cx.views) == list(cx.arrays)
        cx.send(arrays=cx.arrays, metadata={**cx.metadata, "name": str(cx.peer_name), "from": str(cx.peer_address)})
        return item

    def count(self, item, cx):
        cx.send(cx.views, metadata=cx.metadata)
        return (Item(number=number) for number in range(item.number))

    def sum(self, items: ucrpc.Requests[Item], cx):
        return Item(number=sum(item.number for item in items))

    async def double(self, items, cx):
        async for item in items:
            yield Item(number=2 * item.number)


functions = ucrpc.Service(name="depot.Functions")


@functions.method
def identity(value):
    return value


@functions.method
def kinds(at: tuple[int, int], bias: dict[int, float]):
    return type(at).__name__, list(bias)


@functions.method
async def scale(x: np.ndarray, by: float = 2.0):
    return x * by


@functions.method
def rows(x):
    yield from x


@functions.method
def fail(kind: str):
    raise getattr(ucrpc, kind)("why", metadata={"hint": "later"})


@functions.raw
def reverse(message, cx):
    return message[::-1]


def through(consume):
    def decorate(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            return consume(function(*args, **kwargs))

        return wrapper

    return decorate


@functions.method
@through(list)
def collected():
    yield 1


@functions.method
@through(asyncio.run)
async def completed():
    return 1


if __name__ == "__main__":
    with ucrpc.Server(sys.argv[1:], Depot(), functions) as server:
        print(*server.addresses, flush=True)
        sys.stdin.read()
