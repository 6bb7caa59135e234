"""The function for a channel's credentials runs once for each call, within the call's timeout."""

import asyncio
import threading
import time
from collections.abc import Iterator

import pytest
from support import PATIENCE, listen_address

import ucrpc


@pytest.mark.parametrize("limited", ["channel", "call"])
def test_a_slow_token_uses_up_the_timeout(limited: str) -> None:
    service = ucrpc.Service("test.Store")
    events: list[str | None] = []

    @service.method
    def erase() -> None:
        events.append(ucrpc.context().identity)

    def token() -> bytes:
        if threading.current_thread() is threading.main_thread():
            events.append("asked")
            time.sleep(0.2)
        return b"ada"

    with (
        ucrpc.Server(listen_address("tcp"), service, authenticator=lambda token, _: token.decode()) as server,
        ucrpc.Channel(server.address, credentials=token, timeout=0.15 if limited == "channel" else None) as channel,
    ):
        timeout = 0.15 if limited == "call" else None
        with pytest.raises(ucrpc.DeadlineExceeded):
            channel.bind(erase, timeout=timeout)()
        with pytest.raises(ucrpc.DeadlineExceeded):
            channel.call("test.Store/erase", b"{}", timeout=timeout)
        channel.bind(erase, timeout=PATIENCE)()
    assert events == ["asked", "asked", "asked", "ada"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_slow_token_uses_up_the_channels_timeout_for_opening_a_stream(is_async: bool) -> None:
    service = ucrpc.Service("test.Store")
    runs = []

    @service.method
    def scan() -> Iterator[int]:
        runs.append(1)
        yield 1

    def token() -> bytes:
        time.sleep(0.2)
        return b"ada"

    async def read(address: str) -> list[int]:
        async with ucrpc.AsyncChannel(address, credentials=token, timeout=0.15) as channel:
            return [it async for it in channel.bind(scan)()]

    with ucrpc.Server(listen_address("tcp"), service) as server, pytest.raises(ucrpc.DeadlineExceeded):
        if is_async:
            asyncio.run(read(server.address))
        else:
            with ucrpc.Channel(server.address, credentials=token, timeout=0.15) as channel:
                list(channel.bind(scan)())
    assert not runs
