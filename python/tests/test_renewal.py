"""A channel renews the token of its open streams, also while it starts no call."""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import itertools
import threading
from collections.abc import AsyncIterator, Callable, Iterator

import pytest
from probe_rpc import Note, ProbeClient
from support import PATIENCE, listen_address, start_server, until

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


@feed.method
def who() -> str:
    return str(ucrpc.context().identity)


@pytest.fixture
def address() -> Iterator[str]:
    with ucrpc.Server(listen_address("tcp"), feed, authenticator=lambda token, _: token.decode()) as server:
        yield server.address


@pytest.mark.parametrize("default", [{}, {"default": b"service"}])
def test_no_task_calls_with_the_token_of_another(address: str, default: dict[str, bytes]) -> None:
    token: contextvars.ContextVar[bytes] = contextvars.ContextVar("token", **default)

    async def main() -> list[str]:
        call = ucrpc.AsyncChannel(address, credentials=token.get, timeout=PATIENCE).bind(who)

        async def call_as(user: bytes) -> str:
            token.set(user)
            return await call()

        return list(await asyncio.gather(call_as(b"guest"), call_as(b"admin"), call_as(b"guest")))

    assert asyncio.run(main()) == ["guest", "admin", "guest"]


def test_no_thread_calls_with_the_token_of_another(address: str) -> None:
    own = threading.local()
    meeting = threading.Barrier(2, timeout=PATIENCE)

    @contextlib.contextmanager
    def meet(*_: object) -> Iterator[None]:
        """Lets the other thread ask for its token before this one starts its call."""
        meeting.wait()
        yield

    call = ucrpc.Channel(address, credentials=lambda: own.token, interceptors=[meet], timeout=PATIENCE).bind(who)

    def call_as(user: str) -> set[str]:
        own.token = user.encode()
        return {call() for _ in range(5)}

    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        assert list(pool.map(call_as, ["guest", "admin"])) == [{"guest"}, {"admin"}]


def test_a_future_keeps_the_token_of_its_start(address: str) -> None:
    users, token = ["alice", "bob", "bob", "alice"], [b""]
    call = ucrpc.Channel(address, credentials=lambda: token[0], timeout=PATIENCE).bind(who)
    futures = []
    for user in users:
        token[0] = user.encode()
        futures.append(ucrpc.future(call))
    assert [it.result() for it in futures] == users


def test_a_token_may_be_new_each_time_and_its_function_may_need_the_callers_lock(address: str) -> None:
    lock, numbers = threading.RLock(), itertools.count()

    def mint() -> bytes:
        with lock:
            return b"%d" % next(numbers)

    call = ucrpc.Channel(address, credentials=mint, timeout=PATIENCE).bind(who)
    identities = {call() for _ in range(3)}
    with lock:
        assert len(identities | {call()}) == 4


def test_a_call_with_a_former_token_does_not_wait_for_a_paused_server() -> None:
    token, meanwhile = [b"former"], list[Callable[[], None]]()

    @contextlib.contextmanager
    def interrupt(*_: object) -> Iterator[None]:
        """Stands for another thread that runs after this call has got its token."""
        if meanwhile:
            meanwhile.pop()()
        yield

    def renew_and_pause() -> None:
        token[0] = b"new"
        until(lambda: client.echo(Note()) and channel.transports == ["shm", "shm"])
        # The balancer takes its servers in turn.
        is_one_next = channel.call("probe.Probe/Echo").server == other.address
        (one if is_one_next else other).pause()

    with start_server("plain", listen_address("shm")) as one, start_server("plain", listen_address("shm")) as other:
        addresses = [one.address, other.address]
        channel = ucrpc.Channel(addresses, credentials=lambda: token[0], interceptors=[interrupt], timeout=PATIENCE)
        client = ProbeClient(channel)
        meanwhile.append(renew_and_pause)
        assert client.echo(Note(text="hi")).message.text == "hi"
