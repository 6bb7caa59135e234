"""Objects as services, proxies, futures, and work that outlives its call."""

import asyncio
import importlib.metadata
import pickle
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Protocol, assert_type

import numpy as np
import pytest
from numpy.typing import NDArray
from support import PATIENCE, run_script

import ucrpc

NAME = "test.Engine"
CALLERS = 50


class Interface(Protocol):
    def swap(self, pair: tuple[int, str]) -> tuple[str, int]: ...
    def words(self, text: str) -> Iterator[tuple[int, str]]: ...
    def meet(self, x: NDArray[Any]) -> NDArray[Any]: ...


class Engine:
    def __init__(self) -> None:
        self.barrier = asyncio.Barrier(CALLERS)

    def swap(self, pair: tuple[int, str]) -> tuple[str, int]:
        return pair[1], pair[0]

    def words(self, text: str) -> Iterator[tuple[int, str]]:
        return enumerate(text.split())

    async def meet(self, x: NDArray[Any]) -> NDArray[Any]:
        await self.barrier.wait()
        return -x

    async def has_deadline(self) -> bool:
        return ucrpc.context().time_left is not None

    async def streamed(self) -> AsyncIterator[bool]:
        yield await self.has_deadline()

    async def relay(self, address: str) -> list[bool]:
        engine = ucrpc.AsyncChannel(address, timeout=None).proxy(Engine, NAME)
        with ucrpc.detached():
            task = asyncio.create_task(engine.has_deadline())
            stream = engine.streamed()
        return [await task, await anext(stream), await engine.has_deadline(), await anext(engine.streamed())]

    @property
    def broken(self) -> None:
        raise AssertionError

    @classmethod
    def load(cls) -> "Engine":
        return cls()

    def _private(self) -> None: ...


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    narrow = ucrpc.Service.of(Engine(), "test.Narrow", interface=Interface)
    with ucrpc.Server("tcp://127.0.0.1:0", ucrpc.Service.of(Engine(), NAME), narrow) as server:
        yield server.address


@pytest.fixture
def channel(address: str) -> ucrpc.Channel:
    return ucrpc.Channel(address, timeout=PATIENCE)


@pytest.mark.parametrize("name", [NAME, "test.Narrow"])
def test_a_proxy_has_the_types_of_its_interface(channel: ucrpc.Channel, name: str) -> None:
    engine = channel.proxy(Interface, name)
    assert assert_type(engine.swap((1, "a")), tuple[str, int]) == ("a", 1)
    assert list(pickle.loads(pickle.dumps(engine)).words("a b")) == [(0, "a"), (1, "b")]


@pytest.mark.parametrize("path", ["Engine/_private", "Engine/broken", "Engine/load", "Narrow/has_deadline"])
def test_only_public_methods_are_served(channel: ucrpc.Channel, path: str) -> None:
    with pytest.raises(ucrpc.Unimplemented):
        channel.bind(f"test.{path}")()


def test_streams_by_name(channel: ucrpc.Channel, address: str) -> None:
    async def main() -> list[Any]:
        return [it async for it in ucrpc.AsyncChannel(address, timeout=PATIENCE).stream(f"{NAME}/words")(text="a")]

    assert list(channel.stream(f"{NAME}/words")(text="a")) == asyncio.run(main()) == [[0, "a"]]


@pytest.mark.usefixtures("size")
def test_futures_are_in_flight_together(channel: ucrpc.Channel) -> None:
    engine = channel.proxy(Interface, NAME)
    futures = [ucrpc.future(engine.meet, np.array([number])) for number in range(CALLERS - 1)]
    assert not futures[0].cancel() and not futures[0].done()

    target = np.zeros(1)
    last = ucrpc.future(channel.proxy(Interface, NAME, into={"result": target}).meet, x=np.ones(1))
    assert last.result() is target and target[0] == -1
    assert [-it.result()[0] for it in futures] == list(range(CALLERS - 1))

    assert isinstance(ucrpc.future(channel.bind(f"{NAME}/swap")).exception(), ucrpc.InvalidArgument)
    with pytest.raises(TypeError, match="does not stream"):
        ucrpc.future(engine.words, "a")


def test_futures_survive_a_fork(address: str) -> None:
    source = """
        import os, sys, numpy as np, ucrpc
        channel = ucrpc.Channel(sys.argv[1], timeout=None)
        def swap():
            assert ucrpc.future(channel.bind("test.Engine/swap"), pair=(1, "a")).result(60) == ["a", 1]
        ucrpc.future(channel.bind("test.Narrow/meet"), x=np.ones(1))
        swap()
        if (pid := os.fork()) == 0:
            swap()
            os._exit(0)
        assert os.waitpid(pid, 0)[1] == 0
        swap()
        channel.close(cancel=True)
    """
    run_script(source, address)


def test_a_proxy_sends_the_defaults_of_its_own_class() -> None:
    unset: Any = object()

    class Declared(Protocol):
        def delete(self, dry_run: bool = True, limit: int = ..., depth: int = unset) -> list[int]: ...

    class Store:
        def delete(self, dry_run: bool = False, limit: int = 7, depth: int = 8) -> list[int]:
            return [int(dry_run), limit, depth]

    with ucrpc.Server("tcp://127.0.0.1:0", ucrpc.Service.of(Store(), NAME)) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        store = channel.proxy(Declared, NAME)
        assert store.delete() == channel.bind(store.delete, key="a")() == [1, 7, 8]
        assert store.delete(False, depth=2) == [0, 7, 2]


@pytest.mark.usefixtures("size")
def test_detached_work_has_no_deadline(channel: ucrpc.Channel, address: str) -> None:
    assert channel.bind(f"{NAME}/relay")(address=address) == [False, False, True, True]


def test_a_nested_call_continues_the_trace_of_w3c_unless_it_is_detached() -> None:
    service = ucrpc.Service("test.Traced")

    @service.method
    def inner() -> dict[str, str]:
        return dict(ucrpc.context().metadata)

    @service.method
    def outer() -> list[dict[str, str]]:
        with ucrpc.detached():
            detached = nested()
        return [nested(), ucrpc.future(nested).result(), detached]

    trace = {"traceparent": f"00-{'a' * 16}{'b' * 16}-{'2' * 16}-01", "tracestate": "a=1,b=2"}
    with ucrpc.Server("tcp://127.0.0.1:0", service, workers=2) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        nested: Callable[[], dict[str, str]] = channel.bind(inner)
        assert channel.bind(outer, metadata=trace)() == [trace, trace, {}]
        assert channel.bind(outer)() == [{}, {}, {}]


def test_the_version_is_that_of_the_wheel() -> None:
    assert ucrpc.__version__ == importlib.metadata.version("ucrpc")
