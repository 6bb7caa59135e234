"""Interceptors of both kinds around handlers of both kinds. The size of a call changes nothing that they can do."""

import asyncio
import contextlib
import contextvars
import json
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import numpy as np
import pytest
from support import PATIENCE, listen_address, until
from test_cancellation import eventually

import ucrpc
from ucrpc import _native
from ucrpc._arrays._dtypes import Array
from ucrpc._payload._options import STREAM_OPTIONS, Prepared

pytestmark = pytest.mark.usefixtures("size")

tenant = contextvars.ContextVar("tenant", default="nobody")
X = np.arange(5.0)


class Plain:
    def __init__(self) -> None:
        self.events: list[str] = []
        self.released = threading.Event()

    def describe(self, x: Array) -> dict[str, Any]:
        cx = ucrpc.context()
        assert cx.arrays["x"] is x and np.array_equal(cx.views["x"], x) and cx.time_left and not cx.cancelled
        cx.send({"early": x + 1}, metadata={"by": "handler"})
        return {"tenant": tenant.get(), "metadata": cx.metadata, "x": x}

    def fail(self, x: Array) -> None:
        raise ucrpc.NotFound("no such page", metadata={"hint": "later"})

    def hold(self, x: Array) -> None:
        self.events.append("holding")
        assert self.released.wait(PATIENCE)

    def count(self, x: Array) -> Iterator[str]:
        yield tenant.get()


class Async(Plain):
    async def describe(self, x: Array) -> dict[str, Any]:  # type: ignore[override]
        return super().describe(x)

    async def fail(self, x: Array) -> None:  # type: ignore[override]
        super().fail(x)

    async def hold(self, x: Array) -> None:  # type: ignore[override]
        self.events.append("holding")
        await eventually(self.released.is_set)

    async def count(self, x: Array) -> AsyncIterator[str]:  # type: ignore[override]
        yield tenant.get()


KINDS = pytest.mark.parametrize(("kind", "workers"), [(Plain, 0), (Plain, 2), (Async, 0)])


@contextlib.contextmanager
def served(target: Plain, workers: int, *interceptors: Any) -> Iterator[tuple[ucrpc.Channel, Plain]]:
    service = ucrpc.Service.of(target, "test.Served")
    with ucrpc.Server(listen_address("tcp"), service, workers=workers, interceptors=interceptors) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        yield channel, channel.proxy(Plain, "test.Served", metadata={"tenant": "ada"})
        target.released.set()


@contextlib.contextmanager
def plain(method: str, cx: ucrpc.Context) -> Iterator[None]:
    token = tenant.set(cx.metadata["tenant"])
    try:
        yield
    except ucrpc.NotFound as error:
        if "suppress" not in cx.metadata:
            raise ucrpc.PermissionDenied(method, metadata=error.metadata) from None
    else:
        if method.endswith("describe"):
            cx.send({"late": cx.arrays["x"] + 2}, metadata={"took": "1 ms"})
    finally:
        tenant.reset(token)


@contextlib.asynccontextmanager
async def on_loop(method: str, cx: ucrpc.Context) -> AsyncIterator[None]:
    async with asyncio.timeout(PATIENCE):
        await asyncio.sleep(0)
        with plain(method, cx):
            yield
        await asyncio.sleep(0)


@KINDS
@pytest.mark.parametrize("interceptor", [plain, on_loop])
def test_what_handlers_and_interceptors_can_do(kind: type[Plain], workers: int, interceptor: Any) -> None:
    with served(kind(), workers, interceptor) as (channel, remote), pytest.MonkeyPatch.context() as patch:
        patch.setattr("ucrpc._server._chunked_calls._MAX_INTERCEPTED_SNAPSHOT", X.nbytes)
        into = {"early": np.zeros(5), "late": np.zeros(5)}
        result = channel.bind(remote.describe, into=into)(X)
        assert result["tenant"] == "ada" and result["metadata"] == {"tenant": "ada"}
        assert np.array_equal([result["x"], into["early"], into["late"]], [X, X + 1, X + 2])

        # This result leaves inside the interceptors.
        patch.setattr("ucrpc._server._chunked_calls._MAX_SNAPSHOT", X.nbytes)
        assert len(remote.describe(np.arange(6.0))["x"]) == 6

        with pytest.raises(ucrpc.PermissionDenied, match=r"test\.Served/fail$") as caught:
            remote.fail(X)
        assert caught.value.metadata == {"hint": "later"}
        with pytest.raises(ucrpc.Internal):
            channel.bind(remote.fail, metadata={"tenant": "ada", "suppress": ""})(X)
        with pytest.raises(ucrpc.Internal, match="KeyError"):
            channel.bind(remote.fail, metadata={})(X)
        assert list(remote.count(X)) == ["ada"]


@KINDS
@pytest.mark.parametrize("is_upload", [True, False], ids=["upload", "download"])
def test_all_metadata_follows_a_result_in_pieces(kind: type[Plain], workers: int, is_upload: bool) -> None:
    """The client is one that reads metadata, which bound functions do not return."""
    message = b'{"x":{"$array":"x"}}'
    with served(kind(), workers, on_loop) as (channel, _), pytest.MonkeyPatch.context() as patch:
        for copied in (X.nbytes, 0):
            patch.setattr("ucrpc._server._chunked_calls._MAX_INTERCEPTED_SNAPSHOT", copied)
            patch.setattr("ucrpc._server._chunked_calls._MAX_SNAPSHOT", copied)
            sender, pieces = _native.pipe()
            sender.send([message, b'\n[["x","float64",[5]]]\n', X]).wait()
            sender.finish()

            metadata = {"tenant": "ada", "ucrpc-trailer": ""}
            sent = None if is_upload else {"x": X}
            options = Prepared({"metadata": metadata, "send": sent, "timeout": PATIENCE}, STREAM_OPTIONS)
            opening = channel._reopen().open(
                "test.Served/describe:pieces", pieces if is_upload else message, options, None, in_pieces=True
            )
            result, trailer = ucrpc.Stream(opening.wait()[0], None, _native.Unread.read, None)
            assert json.loads(result.partition(b"\n")[0])["metadata"] == {"tenant": "ada"}
            assert json.loads(trailer) == {"by": "handler", "took": "1 ms"}


def test_an_interceptor_sees_the_arrays_first_only_if_they_travel_whole(request: pytest.FixtureRequest) -> None:
    seen: list[bool] = []

    def look(method: str, cx: ucrpc.Context) -> Any:
        seen.append("x" in cx.arrays)
        return contextlib.nullcontext()

    with served(Plain(), 0, look) as (_, remote):
        remote.describe(X)
    assert seen == [request.node.callspec.params["size"] == "whole"]


@pytest.mark.parametrize(("kind", "workers"), [(Plain, 2), (Async, 0)])
def test_a_call_that_waits_for_an_async_lock_ends_with_its_caller(kind: type[Plain], workers: int) -> None:
    target = kind()
    lock = asyncio.Lock()

    @contextlib.asynccontextmanager
    async def locked(method: str, cx: ucrpc.Context) -> AsyncIterator[None]:
        target.events.append("waiting")
        try:
            async with lock:
                yield
        finally:
            target.events.append("left")

    async def give_up() -> None:
        other: Any = ucrpc.AsyncChannel(channel._settings.addresses, timeout=None)
        call = asyncio.ensure_future(other.bind(remote.hold)(X))
        await eventually(lambda: len(target.events) == 3)
        call.cancel()
        await eventually(lambda: len(target.events) == 4)

    with served(target, workers, locked) as (channel, remote):
        holding = ucrpc.future(remote.hold, X)
        until(lambda: "holding" in target.events)
        asyncio.run(give_up())
        target.released.set()
        holding.result()
        assert target.events == ["waiting", "holding", "waiting", "left", "left"] and not lock.locked()


def test_a_timeout_in_an_async_interceptor_keeps_its_lock_until_the_plain_handler_returns() -> None:
    target = Plain()
    lock = asyncio.Lock()
    limits: list[asyncio.Timeout] = []

    @contextlib.asynccontextmanager
    async def hurried(method: str, cx: ucrpc.Context) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(0.01) as limit, lock:
                limits.append(limit)
                yield
        except TimeoutError:
            raise ucrpc.ResourceExhausted("too slow") from None

    with served(target, 1, hurried) as (_, remote):
        holding = ucrpc.future(remote.hold, X)
        until(lambda: target.events and limits[0].expired())
        assert lock.locked()
        target.released.set()
        assert isinstance(holding.exception(), ucrpc.ResourceExhausted) and not lock.locked()
    until(lambda: "ucrpc-loop" not in [it.name for it in threading.enumerate()])


def test_a_blocking_server_with_async_handlers_runs_the_interceptors_of_an_iterator() -> None:
    service = ucrpc.Service("test.Guarded")

    @service.method
    async def secret() -> str:
        return "secret"

    def refuse(method: str, cx: ucrpc.Context) -> contextlib.AbstractContextManager[None]:
        raise ucrpc.PermissionDenied(method)

    interceptors: Any = filter(None, [None, refuse])
    with ucrpc.Server("tcp://127.0.0.1:0", service, interceptors=interceptors) as server:
        remote = ucrpc.Channel(server.address, timeout=PATIENCE).bind(secret)
        with pytest.raises(ucrpc.PermissionDenied):
            remote()


def test_the_async_parts_of_a_plain_handler_run_on_the_loop_of_an_async_server() -> None:
    loops = []
    own = np.zeros(5)

    async def choose() -> dict[str, Array]:
        loops.append(asyncio.get_running_loop())
        return {"x": own}

    async def main() -> None:
        service = ucrpc.Service.of(Plain(), "test.Served", into={"describe": choose})
        async with ucrpc.AsyncServer(listen_address("tcp"), service) as server:
            await ucrpc.AsyncChannel(server.address, timeout=PATIENCE).proxy(Async, "test.Served").describe(X)
        assert loops == [asyncio.get_running_loop()] and np.array_equal(own, X)

    asyncio.run(main())


@pytest.mark.parametrize("is_connected", [True, False])
def test_no_call_overtakes_a_future(transport: str, is_connected: bool) -> None:
    order: list[int] = []
    service = ucrpc.Service("test.Order", typed=True)

    @service.method
    def note(number: int, x: Array | None = None) -> Array:
        order.append(number)
        return X

    with ucrpc.Server(listen_address(transport), service) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        for number in range(0, 60, 3):
            channel = channel if is_connected else ucrpc.Channel(server.address, timeout=PATIENCE)
            calls = [
                ucrpc.future(channel.bind(note), number, np.ones(100_000)),
                ucrpc.future(channel.bind(note, into={"result": X.copy()}), number + 1),
            ]
            channel.bind(note)(number + 2)
            for call in calls:
                call.result()
    assert order == list(range(60))
