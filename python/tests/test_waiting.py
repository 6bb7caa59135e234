"""How tasks that read and write streams share their loop. The package resumes them without asyncio's futures."""

import asyncio
import contextvars
import itertools
import sys
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
import servers
from probe_rpc import AsyncProbeClient, Note
from support import PATIENCE, listen_address

import ucrpc
from ucrpc import _native
from ucrpc._core._reactor import finish, wait_for

READERS = 50


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with servers.start("async", listen_address("tcp")) as server:
        yield server.address


async def after(event: asyncio.Event) -> AsyncIterator[Note]:
    await event.wait()
    yield Note(number=1)


@pytest.mark.parametrize("side", ["handler", "client"])
def test_a_producer_that_never_awaits_lets_its_messages_leave(side: str) -> None:
    """The reader runs on the producer's loop, and must get a message long before the stream's queue is full."""

    async def compute() -> AsyncIterator[Note]:
        for number in itertools.takewhile(lambda _: not seen, range(200)):
            time.sleep(0.02)  # noqa: ASYNC251
            yield Note(number=number)

    class Computing(servers.Async):
        async def double(self, notes: AsyncIterator[Note], cx: ucrpc.Context) -> AsyncIterator[Note]:
            async for note in compute() if side == "handler" else notes:
                yield note

    async def main() -> None:
        async with ucrpc.AsyncServer(listen_address("tcp"), Computing()) as server:
            client = AsyncProbeClient(server.address, timeout=PATIENCE)
            async for note in client.double(compute() if side == "client" else []):
                seen.append(note.number)

    seen: list[int] = []
    asyncio.run(main())
    assert seen == list(range(len(seen))) and 0 < len(seen) < 200


@pytest.mark.parametrize("exits", [False, True])
def test_readers_that_are_woken_together_keep_their_variables_and_outlive_an_exit(address: str, exits: bool) -> None:
    variable = contextvars.ContextVar[int]("variable")

    async def read(number: int) -> tuple[int, int]:
        variable.set(number)
        async with client.double(after(go)) as stream:
            await opened.wait()
            note = await anext(stream)
        if exits and not number % 10:
            sys.exit()
        return variable.get(), note.number

    async def main() -> list[Any]:
        readers = [asyncio.create_task(read(number)) for number in range(READERS)]
        await opened.wait()
        go.set()
        # The answers arrive while the loop is blocked.
        asyncio.get_running_loop().call_later(0.001, time.sleep, 0.2)
        return await asyncio.wait_for(asyncio.gather(*readers, return_exceptions=True), PATIENCE)

    client = AsyncProbeClient(address, timeout=PATIENCE)
    opened, go = asyncio.Barrier(READERS + 1), asyncio.Event()
    with asyncio.Runner() as runner:
        task, interruptions = runner.get_loop().create_task(main()), 0
        while not task.done():
            try:
                runner.get_loop().run_until_complete(task)
            except SystemExit:
                interruptions += 1
    results = [it for it in task.result() if not isinstance(it, SystemExit)]
    assert results == [(number, 2) for number in range(READERS) if number % 10 or not exits]
    # uvloop raises only one of the exits that come in one iteration.
    assert bool(interruptions) == exits


def test_a_stream_can_be_read_from_one_loop_after_another(address: str) -> None:
    async def read(count: int) -> list[int]:
        return [(await anext(stream)).number for _ in range(count)]

    stream = AsyncProbeClient(address, timeout=PATIENCE).count(Note(number=1 << 60))
    numbers = [number for _ in range(3) for number in asyncio.run(read(3000))]
    assert numbers == list(range(9000))


def test_a_cancelled_read_raises_with_the_message_of_its_cancellation(address: str) -> None:
    async def main() -> None:
        async with AsyncProbeClient(address, timeout=PATIENCE).double(after(go := asyncio.Event())) as stream:
            read = asyncio.create_task(anext(stream))
            await asyncio.sleep(0)
            read.cancel("no time")
            with pytest.raises(asyncio.CancelledError, match="no time"):
                await read
            go.set()
            assert (await anext(stream)).number == 2

    asyncio.run(main())


def test_a_short_message_that_finds_no_room_is_sent_once_and_in_order() -> None:
    sender, stream = _native.pipe()
    # That is more than the queue holds, so some of the sends wait.
    messages = [str(it).encode() for it in range(1000)]

    async def send() -> None:
        for message in messages:
            assert (sending := sender.send_at_once(message)) is None or await finish(sending)
        sender.finish()

    async def receive() -> list[bytes]:
        sending = asyncio.create_task(send())
        received: list[bytes] = []
        while True:
            await wait_for(stream)
            if (message := stream.pop()) is None:
                await sending
                return received
            received.append(message.read())

    assert asyncio.run(receive()) == messages
