"""Cancels each awaitable of the package at each turn of the loop. No message is lost, and no handler goes on.

The garbage collector is off and the tests keep their tracebacks, so neither ends a call by luck.
"""

import asyncio
import contextlib
import gc
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

import numpy as np
import pytest
import servers
from fastapi.responses import StreamingResponse
from probe_rpc import AsyncProbeClient, Note
from support import PATIENCE, listen_address

import ucrpc

COUNT = 20


@pytest.fixture(autouse=True)
def without_collector_and_errors(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()
    # The native library also logs about scheduling and about the connections of other tests.
    records = [it for it in caplog.get_records("call") if it.threadName != "ucrpc-log"]
    assert not [it.message for it in records if it.levelname == "ERROR"]


async def eventually(condition: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end, "it has not happened"
        await asyncio.sleep(0.001)


async def cancel_after(turns: int, awaitable: Awaitable[Any]) -> asyncio.Future[Any]:
    task = asyncio.ensure_future(awaitable)
    for _ in range(turns):
        # The other threads get time, so that an operation takes few turns.
        time.sleep(0.0005)  # noqa: ASYNC251
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    return task


async def at_each_turn(start: Callable[[], Awaitable[Any]], check: Callable[[], Awaitable[None]] | None = None) -> Any:
    """Cancels one turn later each time, until there is a result."""
    kept = []
    for turns in itertools.count():
        kept.append(await cancel_after(turns, start()))
        if check is not None:
            await check()
        if not kept[-1].cancelled():
            return kept[-1].result()


async def read_impatiently(notes: AsyncIterator[Note]) -> AsyncIterator[Note]:
    while (note := await at_each_turn(lambda: anext(notes, None))) is not None:
        yield note


async def paced(count: int) -> AsyncIterator[Note]:
    for number in range(count):
        for _ in range(number):
            await asyncio.sleep(0)
        yield Note(number=number)


class Watched(servers.Async):
    def __init__(self) -> None:
        self.running = 0
        self.uploads: list[int] = []

    @contextlib.contextmanager
    def counted(self) -> Iterator[None]:
        self.running += 1
        try:
            yield
        finally:
            self.running -= 1

    async def count(self, note: Note, cx: ucrpc.Context) -> AsyncIterator[Note]:
        """Only a cancellation ends it."""
        with self.counted():
            async for counted in paced(note.number):
                yield counted
            await asyncio.Event().wait()

    async def sum(self, notes: AsyncIterator[Note], cx: ucrpc.Context) -> Note:
        with self.counted():
            self.uploads.append(len([note async for note in notes]))
            return Note()


@contextlib.asynccontextmanager
async def connected(transport: str, service: servers.Async) -> AsyncIterator[AsyncProbeClient]:
    server = ucrpc.AsyncServer(listen_address(transport), service)
    try:
        async with asyncio.timeout(2 * PATIENCE), AsyncProbeClient(server.address, timeout=None) as client:
            await client.channel.connect()
            yield client
    finally:
        await server.close(0)


@pytest.mark.parametrize("reader", ["client", "iterator", "handler"])
def test_a_cancelled_read_leaves_its_message(transport: str, reader: str) -> None:
    class Impatient(servers.Async):
        async def double(self, notes: AsyncIterator[Note], cx: ucrpc.Context) -> AsyncIterator[Note]:
            async for note in read_impatiently(notes) if reader == "handler" else notes:
                yield note
            raise ucrpc.NotFound

    async def main() -> None:
        async with connected(transport, Impatient()) as client:
            stream = client.double(paced(COUNT))
            notes = aiter(stream) if reader == "iterator" else stream
            numbers = []
            with pytest.raises(ucrpc.NotFound):
                async for note in notes if reader == "handler" else read_impatiently(notes):
                    numbers.append(note.number)
            assert numbers == list(range(COUNT))
            with pytest.raises(ucrpc.NotFound):
                await anext(stream)

    asyncio.run(main())


async def call(client: AsyncProbeClient) -> None:
    await client.echo(Note())


async def call_with_arrays(client: AsyncProbeClient) -> None:
    await client.echo(Note(), send={"x": np.ones(10_000)}, into={"x": np.zeros(10_000)})


async def upload(client: AsyncProbeClient) -> None:
    await client.sum(paced(3))


async def connect_and_close(client: AsyncProbeClient) -> None:
    async with ucrpc.AsyncChannel(client.channel._settings.addresses, timeout=None) as channel:
        await channel.connect()
        await channel.close()


async def read_once(client: AsyncProbeClient) -> None:
    await anext(client.count(Note(number=1)))


async def enter(client: AsyncProbeClient) -> None:
    stream = client.count(Note(number=1))
    async with stream:
        await anext(stream)


async def loop(client: AsyncProbeClient) -> None:
    stream = client.count(Note(number=3))
    async for note in stream:
        await asyncio.sleep(0)
        if note.number == 2:
            await stream.aclose()


async def loop_in_generator(client: AsyncProbeClient) -> None:
    notes = (note async for note in client.count(Note(number=3)))
    async for note in notes:
        await asyncio.sleep(0)
        if note.number == 2:
            await notes.aclose()


async def exchange(client: AsyncProbeClient) -> None:
    stream = client.double(paced(3))
    assert [note.number async for note in stream] == [0, 2, 4]


@pytest.mark.parametrize(
    "use", [call, call_with_arrays, upload, connect_and_close, read_once, enter, loop, loop_in_generator, exchange]
)
def test_a_cancelled_task_leaves_no_handler_and_no_task(transport: str, use: Any) -> None:
    async def main() -> None:
        async def check() -> None:
            await client.echo(Note())
            await eventually(lambda: not service.running and len(asyncio.all_tasks()) == 1)

        service = Watched()
        async with connected(transport, service) as client:
            await at_each_turn(lambda: use(client), check)
        assert set(service.uploads) <= {3}, "a part of an upload has looked complete"

    asyncio.run(main())


def test_closing_ends_a_read_at_each_turn(transport: str) -> None:
    async def main() -> None:
        service = Watched()
        async with connected(transport, service) as client:
            for turns in range(10):
                stream = client.count(Note())
                read = asyncio.ensure_future(anext(stream, None))
                await cancel_after(turns, asyncio.shield(read))
                await stream.aclose()
                assert await read is None
                await client.echo(Note())
                await eventually(lambda: not service.running)

    asyncio.run(main())


@pytest.mark.parametrize("way", ["in the loop", "after a break", "inside async with"])
def test_what_a_cancelled_task_leaves_of_its_stream(way: str) -> None:
    async def main() -> None:
        async def consume() -> None:
            async for note in stream:
                seen.append(note)
                if way == "after a break":
                    break
                await asyncio.Event().wait()
            await asyncio.Event().wait()

        seen: list[Note] = []
        async with connected("tcp", Watched()) as client:
            stream = client.count(Note(number=2))
            async with stream if way == "inside async with" else contextlib.nullcontext():
                task = asyncio.create_task(consume())
                await eventually(lambda: seen)
                await cancel_after(0, task)
                with pytest.raises(ucrpc.Cancelled) if way == "in the loop" else contextlib.nullcontext():
                    assert (await anext(stream)).number == 1

    asyncio.run(main())


def test_tasks_of_a_handler_share_its_requests() -> None:
    class Shared(servers.Async):
        async def sum(self, notes: AsyncIterator[Note], cx: ucrpc.Context) -> Note:
            parts = await asyncio.gather(super().sum(notes, cx), super().sum(notes, cx))
            return Note(number=sum(part.number for part in parts))

    async def main() -> None:
        async with connected("tcp", Shared()) as client:
            assert (await client.sum(paced(COUNT))).message.number == sum(range(COUNT))

    asyncio.run(main())


@pytest.mark.parametrize("turns", range(1, 6))
def test_a_cancelled_close_ends_the_server(turns: int) -> None:
    async def main() -> None:
        service = Watched()
        server = ucrpc.AsyncServer(listen_address("unix"), service)
        async with asyncio.timeout(PATIENCE), AsyncProbeClient(server.address, timeout=None).count(Note()):
            assert (await cancel_after(turns, server.wait())).cancelled()
            assert (await cancel_after(turns, server.close(PATIENCE))).cancelled()
            await ucrpc.AsyncServer(server.address, service).close(0)
            await server.wait()
            await server.close()
            await eventually(lambda: not service.running and len(asyncio.all_tasks()) == 1)

    asyncio.run(main())


@pytest.mark.parametrize("is_stalled", [False, True])
def test_generation_ends_when_the_http_client_leaves(is_stalled: bool) -> None:
    async def main() -> None:
        async def body() -> AsyncIterator[str]:
            stream = client.count(Note(number=1))
            async for note in stream:
                yield str(note.number)

        async def send(event: Any) -> None:
            if event["type"] == "http.response.body":
                has_begun.set()
                if is_stalled:
                    await asyncio.Event().wait()

        async def receive() -> Any:
            await has_begun.wait()
            assert service.running
            return {"type": "http.disconnect"}

        service = Watched()
        has_begun = asyncio.Event()
        async with connected("tcp", service) as client:
            response = StreamingResponse(body())
            await response({"type": "http"}, receive, send)
            await eventually(lambda: not service.running)

    asyncio.run(main())
