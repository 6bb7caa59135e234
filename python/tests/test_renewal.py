"""A channel renews the token of its open streams, also while it starts no call."""

import asyncio
import threading
from collections.abc import AsyncIterator

import pytest
from support import PATIENCE, listen_address, until

import ucrpc

feed = ucrpc.Service("test.Feed")


@feed.method
async def quiet() -> AsyncIterator[int]:
    yield 0
    await asyncio.Event().wait()


class Directory:
    """Knows the tokens of one user, and notes each one that the server asks about."""

    def __init__(self) -> None:
        self.valid = {b"first", b"second"}
        self.asked: list[bytes] = []

    def authenticate(self, token: bytes, _: ucrpc.Context) -> str:
        self.asked.append(token)
        if token not in self.valid:
            raise ucrpc.Unauthenticated("the token has expired")
        return "trainer"

    def server(self, transport: str) -> ucrpc.Server:
        return ucrpc.Server(listen_address(transport), feed, authenticator=self.authenticate, reauthenticate=0.02)

    def check_renewal(self) -> None:
        """A server stops asking about a connection that it has refused."""
        until(lambda: self.asked[-1] == b"second")
        self.valid.remove(b"first")
        before = len(self.asked)
        until(lambda: len(self.asked) > before + 3)
        assert set(self.asked[before:]) == {b"second"}


def test_a_quiet_stream_renews_its_token(transport: str) -> None:
    directory, token = Directory(), b"first"
    with (
        directory.server(transport) as server,
        ucrpc.Channel(server.address, credentials=lambda: token, timeout=PATIENCE) as channel,
        channel.bind(quiet)() as stream,
    ):
        assert next(stream) == 0
        token = b"second"
        directory.check_renewal()
        assert channel.stats.connects == 1


def test_an_async_stream_renews_its_token_after_the_function_has_raised(caplog: pytest.LogCaptureFixture) -> None:
    directory, tokens = Directory(), [b"first"]

    async def main(address: str) -> None:
        async with (
            ucrpc.AsyncChannel(address, credentials=lambda: tokens[0], timeout=PATIENCE) as channel,
            channel.bind(quiet)() as stream,
        ):
            assert await anext(stream) == 0
            tokens.clear()
            await asyncio.to_thread(until, lambda: "keep their former token" in caplog.text)
            tokens.append(b"second")
            await asyncio.to_thread(directory.check_renewal)

    with directory.server("tcp") as server:
        asyncio.run(main(server.address))
    until(lambda: all(thread.name != "ucrpc-credentials" for thread in threading.enumerate()))
