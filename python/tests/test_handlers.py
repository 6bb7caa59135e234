"""What a handler may be, and what is left of a call when it has ended."""

import asyncio
import contextvars
import functools
import mmap
import select
import threading
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
import servers
from probe_rpc import AsyncProbeClient, Note, ProbeBase, ProbeClient
from support import PATIENCE, start_script, until

import ucrpc

ANY = "tcp://127.0.0.1:0"


def direct(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def locked(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        with threading.Lock():
            result = function(*args, **kwargs)
        return result

    return wrapper


def collecting(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper() -> Any:
        result = function()
        result = list(result)
        return result

    return wrapper


@pytest.mark.usefixtures("size")
def test_a_decorator_keeps_the_kind_of_a_handler_unless_it_consumes_the_result() -> None:
    async def coroutine() -> list[int]:
        return [1]

    async def async_generator() -> AsyncIterator[int]:
        yield 1

    def generator() -> Iterator[int]:
        yield 1

    def collected() -> Iterator[int]:
        yield 1

    class Decorated(ProbeBase):
        echo = direct(servers.Async.echo)

    service = ucrpc.Service("test.Decorated", typed=False)
    functions = [coroutine, async_generator, generator, collecting(collected)]
    methods = [service.method(direct(locked(function))) for function in functions]
    with ucrpc.Server(ANY, service, Decorated()) as server, ProbeClient(server.address, timeout=PATIENCE) as client:
        remotes: list[Any] = [client.channel.bind(method) for method in methods]
        results = [remote() for remote in remotes]
        assert list(map(type, results)) == [list, ucrpc.Stream, ucrpc.Stream, list]
        assert list(map(list, results)) == [[1]] * 4
        assert client.echo(Note(number=1)).message.number == 1


@pytest.mark.usefixtures("size")
@pytest.mark.parametrize("workers", [0, 1])
def test_a_context_variable_ends_with_its_call(workers: int) -> None:
    tenant = contextvars.ContextVar("tenant", default="nobody")
    service = ucrpc.Service("test.Tenants")

    @service.method
    def swap() -> str:
        before = tenant.get()
        tenant.set("ada")
        return before

    with ucrpc.Server(ANY, service, workers=workers) as server:
        remote = ucrpc.Channel(server.address, timeout=PATIENCE).bind(swap)
        assert remote() == remote() == "nobody"


@pytest.mark.parametrize("base", [servers.Plain, servers.Async])
@pytest.mark.parametrize("method", ["echo", "count"])
def test_close_waits_for_plain_handlers(base: type, method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    events = []

    def handler(self: object, note: Note, cx: ucrpc.Context) -> None:
        events.append("started")
        until(lambda: cx.cancelled)
        time.sleep(0.1)
        events.append("ended")
        raise ucrpc.Cancelled

    def call() -> None:
        with pytest.raises(ucrpc.RpcError):
            getattr(ProbeClient(server.address, timeout=PATIENCE, attempts=1), method)(Note())

    for module in ("_blocking_server", "_async_server"):
        monkeypatch.setattr(f"ucrpc._server.{module}.LINGER", PATIENCE)
    server = ucrpc.Server(ANY, type("Slow", (base,), {method: handler})(), workers=1)
    caller = threading.Thread(target=call)
    caller.start()
    until(lambda: events)
    server.close(0)
    assert events == ["started", "ended"]
    caller.join()


def test_an_exception_does_not_hold_the_callers_memory() -> None:
    with ucrpc.Server(ANY, ProbeBase()) as server:
        client = ProbeClient(server.address, timeout=PATIENCE)
        for_asyncio = AsyncProbeClient(server.address, timeout=PATIENCE)
        calls: list[Any] = [
            lambda x: client.echo(Note(), send={"x": x}),
            lambda x: client.echo(Note(), into={"x": x}),
            lambda x: client.sum([], send={"x": x}),
            lambda x: client.count(Note(), send={"x": x}),
            lambda x: client.channel.bind("no.Such/method")(x=[x]),
            lambda x: asyncio.run(for_asyncio.echo(Note(), send={"x": x})),
            lambda x: asyncio.run(for_asyncio.sum([], send={"x": x})),
            lambda x: asyncio.run(for_asyncio.channel.bind("no.Such/method")(x=x)),
        ]
        for call in calls:
            with pytest.raises(ucrpc.Unimplemented), mmap.mmap(-1, 1 << 17) as memory:
                call(memory)


def test_an_idle_server_frees_its_last_response() -> None:
    source = """
        import sys, weakref, numpy as np, ucrpc
        service = ucrpc.Service("test.Large")
        @service.raw
        def get(message, cx):
            array = np.frombuffer(bytes(32 << 20), "uint8")
            weakref.finalize(array, print, "freed")
            cx.send({"x": array})
            return b""
        print(ucrpc.Server("tcp://127.0.0.1:0", service, workers=1).address)
        sys.stdin.read()
    """
    with start_script(source) as child:
        ucrpc.Channel(child.address, timeout=PATIENCE).call("test.Large/get")
        assert child.process.stdout is not None
        assert select.select([child.process.stdout], [], [], PATIENCE)[0] and child.line() == "freed"
