"""When a call has raised, its arrays are the caller's again, although the peer is paused in a transfer."""

import asyncio
import os
import signal
import threading
import zlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import numpy as np
import pytest
import servers
from support import PATIENCE, Child, listen_address, start_server, until

import ucrpc

# More than the buffers of a socket hold.
SIZE = 48 << 20
# Seconds until the caller gives up. The request must reach a server that is not paused by then, also on a busy machine.
WAIT = 4
WAIT_FOR_PAUSED = 0.5


def by_timeout(
    address: str, wait: float, before: Callable[[], None], method: str, message: bytes, **options: Any
) -> Any:
    channel = ucrpc.Channel(address, timeout=PATIENCE)
    channel.connect()
    before()
    with pytest.raises(ucrpc.DeadlineExceeded):
        channel.call(method, message, timeout=wait, **options)
    return channel


def by_signal(
    address: str, wait: float, before: Callable[[], None], method: str, message: bytes, **options: Any
) -> Any:
    channel = ucrpc.Channel(address, timeout=PATIENCE)
    channel.connect()
    before()
    with pytest.raises(KeyboardInterrupt):
        threading.Timer(wait, os.kill, (os.getpid(), signal.SIGINT)).start()
        channel.call(method, message, **options)
    return channel


def by_cancellation(
    address: str, wait: float, before: Callable[[], None], method: str, message: bytes, **options: Any
) -> Any:
    async def main() -> None:
        await channel.connect()
        before()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(channel.call(method, message, **options), wait)

    channel = ucrpc.AsyncChannel(address, timeout=PATIENCE)
    asyncio.run(main())
    return channel


def call_on(channel: Any, method: str, **options: Any) -> None:
    """A call on the same connection ends after everything that was before it."""
    reply = channel.call(method, **options)
    if isinstance(channel, ucrpc.AsyncChannel):
        asyncio.run(reply)


WAYS = pytest.mark.parametrize("give_up", [by_timeout, by_signal, by_cancellation])


@WAYS
def test_the_server_never_sees_what_the_caller_writes_later(child: Child, give_up: Any) -> None:
    sent = np.ones(SIZE, np.uint8)
    channel = give_up(child.address, WAIT_FOR_PAUSED, child.pause, "test.Control/record", b"", send={"x": sent})
    sent[:] = 2
    child.resume()
    call_on(channel, "test.Control/record", send={"x": b""})
    with ucrpc.Channel(child.address, timeout=PATIENCE) as other:
        checksums = other.bind(servers.seen)()
    # The server may learn of the cancellation before it starts the handler.
    assert checksums in ([str(zlib.crc32(b"\1" * SIZE)), "0"], ["0"])


@WAYS
def test_a_late_response_never_reaches_the_callers_array(give_up: Any) -> None:
    target = np.zeros(SIZE, np.uint8)
    with start_server("async", listen_address("tcp")) as child:
        arguments = ("test.Control/stop_while_sending", str(SIZE).encode())
        channel = give_up(child.address, WAIT, lambda: None, *arguments, into={"x": target})
        until(lambda: os.waitid(os.P_PID, child.process.pid, os.WSTOPPED | os.WNOHANG))
        assert target[-1] == 0, "the transfer was complete"
        target[:] = 1
        child.resume()
        call_on(channel, "test.Control/record", send={"x": b""})
        assert (target == 1).all()


def test_a_stream_that_opens_later_has_copied_its_arrays() -> None:
    service = ucrpc.Service("test.Late")

    @service.method
    async def first(x: np.ndarray[tuple[int], np.dtype[np.float64]]) -> AsyncIterator[int]:
        yield int(x[0])

    async def main() -> None:
        async with ucrpc.AsyncServer("tcp://127.0.0.1:0", service) as server:
            sent = np.ones(3)
            stream = ucrpc.AsyncChannel(server.address, timeout=PATIENCE).bind(first)(sent)
            sent[:] = 0
            assert [item async for item in stream] == [1]

    asyncio.run(main())
