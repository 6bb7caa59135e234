"""Handlers, their threads, cancellation, limits, streams and shutdown."""

import asyncio
import concurrent.futures
import errno
import itertools
import logging
import threading
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
import servers
from probe_rpc import AsyncProbeClient, Note, ProbeBase, ProbeClient
from support import PATIENCE, until

import ucrpc

ANY = "tcp://127.0.0.1:0"


def connect(server: ucrpc.Server | ucrpc.AsyncServer) -> ProbeClient:
    return ProbeClient(server.address, timeout=PATIENCE, attempts=1)


def test_a_faulty_handler_fails_its_call_and_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    class Faulty(ProbeBase):
        def echo(self, note: Note, cx: ucrpc.Context) -> Any:
            if not note.number:
                raise KeyError("secret")

    with ucrpc.Server(ANY, Faulty()) as server, connect(server) as client:
        with pytest.raises(ucrpc.Internal, match="has raised KeyError") as failed:
            client.echo(Note())
        assert "secret" not in str(failed.value) and "secret" in caplog.text
        with pytest.raises(ucrpc.Internal):
            client.echo(Note(number=1))
        assert "must be a probe.Note, not NoneType" in caplog.text
        with pytest.raises(ucrpc.InvalidArgument, match=r"no valid probe\.Note"):
            client.channel.call("probe.Probe/Echo", b"\xff")


def test_each_exception_arrives_as_itself() -> None:
    kinds = {kind.__name__: kind for kind in ucrpc.RpcError.__subclasses__()}
    service = ucrpc.Service("test.Raiser")

    @service.method
    def throw(name: str) -> None:
        raise kinds[name]("why" * 100_000) if name else ucrpc.RpcError(code=12345)

    with ucrpc.Server(ANY, service) as server, connect(server) as client:
        for name, kind in kinds.items():
            with pytest.raises(kind, match=r"^whywhy"):
                client.channel.bind(throw)(name)
        with pytest.raises(ucrpc.RpcError) as failed:
            client.channel.bind(throw)("")
        assert (type(failed.value), failed.value.code) == (ucrpc.Internal, 12345)


@pytest.mark.parametrize("code", [0, 1011, 2003, 2004, errno.ECONNREFUSED])
def test_a_handler_that_passes_an_error_on_has_failed_and_has_run(code: int) -> None:
    runs = []

    class Relay(ProbeBase):
        def fail(self, note: Note, cx: ucrpc.Context) -> Note:
            runs.append(note)
            raise ucrpc.RpcError("from the backend", code=code)

    with ucrpc.Server(ANY, Relay()) as server, pytest.raises(ucrpc.RpcError) as failed:
        ProbeClient(server.address, timeout=PATIENCE).fail(Note())
    assert (len(runs), failed.value.did_not_run) == (1, False)


def test_workers_run_at_once_and_the_limit_refuses_more() -> None:
    barrier = threading.Barrier(4)
    release = threading.Event()

    class Meeting(ProbeBase):
        def echo(self, note: Note, cx: ucrpc.Context) -> Note:
            barrier.wait(PATIENCE)
            release.wait(PATIENCE)
            return note

    with (
        ucrpc.Server(ANY, Meeting(), workers=3, max_concurrency=3) as server,
        connect(server) as client,
        concurrent.futures.ThreadPoolExecutor(3) as pool,
    ):
        calls = [pool.submit(client.echo, Note(number=number)) for number in range(3)]
        barrier.wait(PATIENCE)
        with pytest.raises(ucrpc.ResourceExhausted) as refused:
            client.echo(Note())
        release.set()
        assert refused.value.did_not_run and [call.result().message.number for call in calls] == [0, 1, 2]


def test_a_call_that_is_cancelled_in_the_queue_never_runs() -> None:
    started: list[int] = []

    class Waiting(ProbeBase):
        def echo(self, note: Note, cx: ucrpc.Context) -> Note:
            started.append(note.number)
            until(lambda: note.number != 1 or cx.cancelled)
            return note

    async def main(address: str) -> None:
        client = AsyncProbeClient(address, timeout=None)
        await client.echo(Note(number=0))
        calls = [asyncio.create_task(client.echo(Note(number=number))) for number in (1, 2)]
        await asyncio.to_thread(until, lambda: 1 in started)
        for call in reversed(calls):
            call.cancel()
            await asyncio.wait([call])
        await client.echo(Note(number=3))

    with ucrpc.Server(ANY, Waiting(), workers=1) as server:
        asyncio.run(main(server.address))
    assert started == [0, 1, 3]


@pytest.mark.parametrize("is_async", [False, True])
def test_nested_calls_inherit_the_deadline_until_the_handler_ends(is_async: bool) -> None:
    later: list[asyncio.Task[ucrpc.Reply[Note]]] = []

    class Blocking(ProbeBase):
        def time_left(self, note: Note, cx: ucrpc.Context) -> Note:
            return ProbeClient(backend.address, timeout=None).time_left(note).message

    class Awaiting(ProbeBase):
        async def time_left(self, note: Note, cx: ucrpc.Context) -> Note:
            client = AsyncProbeClient(backend.address, timeout=None)
            reply = await client.time_left(note)
            later.append(asyncio.create_task(client.time_left(note)))
            return reply.message

    with servers.start("plain", ANY) as backend, ucrpc.Server(ANY, Awaiting() if is_async else Blocking()) as front:
        assert 0 < connect(front).time_left(Note(), timeout=100).message.number <= 100_001
        until(lambda: all(task.done() for task in later))
        assert [task.result().message.number for task in later] == [-1] * is_async
    with pytest.raises(LookupError):
        ucrpc.context()


def test_one_loop_serves_and_calls_with_handlers_of_both_kinds() -> None:
    threads = {}

    class Mixed(ProbeBase):
        async def echo(self, note: Note, cx: ucrpc.Context) -> Note:
            threads["async"] = threading.current_thread()
            async with asyncio.timeout(PATIENCE):
                return (await AsyncProbeClient(cx.metadata["self"], timeout=PATIENCE).time_left(note)).message

        def time_left(self, note: Note, cx: ucrpc.Context) -> Note:
            threads["plain"] = threading.current_thread()
            return Note(text=str(cx.peer_address))

        async def sum(self, notes: ucrpc.Requests[Note], cx: ucrpc.Context) -> Note:
            with pytest.raises(RuntimeError, match="async for"):
                next(notes)
            return Note(number=1)

    async def main() -> None:
        async with (
            ucrpc.AsyncServer(ANY, Mixed()) as server,
            AsyncProbeClient(server.address, timeout=PATIENCE) as client,
        ):
            assert (await client.echo(Note(), metadata={"self": server.address})).message.text.startswith("127.0.0.1:")
            assert (await client.sum([Note()])).message.number == 1
        await server.wait()

    asyncio.run(main())
    assert threads["async"] is threading.current_thread() is not threads["plain"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_slow_reader_holds_the_producer_back_and_closing_ends_it(is_async: bool) -> None:
    produced = [0]
    ended = threading.Event()

    def endless() -> Iterator[Note]:
        try:
            while True:
                produced[0] += 1
                yield Note(text="x" * 100_000)
        finally:
            ended.set()

    class Blocking(ProbeBase):
        def count(self, note: Note, cx: ucrpc.Context) -> Iterator[Note]:
            cx.send({"x": b"a"}, metadata={"k": "v"})
            return endless()

    class Awaiting(ProbeBase):
        async def count(self, note: Note, cx: ucrpc.Context) -> Iterator[Note]:
            return Blocking().count(note, cx)

    with ucrpc.Server(ANY, Awaiting() if is_async else Blocking()) as server, connect(server) as client:
        with client.count(Note()) as stream:
            assert (stream.metadata, list(stream.arrays)) == ({"k": "v"}, ["x"])
            next(stream)
            time.sleep(0.5)
            assert produced[0] < 1000
        assert ended.wait(PATIENCE)


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_an_exception_of_the_requests_reaches_their_caller(kind: str) -> None:
    def requests() -> Iterator[Note]:
        yield Note()
        raise ZeroDivisionError

    async def main(client: AsyncProbeClient) -> None:
        with pytest.raises(ZeroDivisionError):
            await client.sum(requests())
        with pytest.raises(ZeroDivisionError):
            _ = [note async for note in client.double(requests())]

    with servers.start(kind, ANY) as server, connect(server) as client:
        with pytest.raises(ZeroDivisionError):
            client.sum(requests())
        with pytest.raises(ZeroDivisionError):
            list(client.double(requests()))
        with pytest.raises(TypeError, match=r"must be a probe\.Note"):
            client.sum([1])  # type: ignore[list-item]
        asyncio.run(main(AsyncProbeClient(server.address, timeout=PATIENCE)))


def test_a_conversation_survives_a_cancelled_read_and_ends_at_its_deadline() -> None:
    async def main() -> None:
        queue: asyncio.Queue[Note] = asyncio.Queue()

        async def requests() -> AsyncIterator[Note]:
            while True:
                yield await queue.get()

        async with ucrpc.AsyncServer(ANY, servers.Async()) as server:
            client = AsyncProbeClient(server.address, timeout=PATIENCE)
            async with client.double(requests()) as replies:
                for number in range(3):
                    with pytest.raises(TimeoutError):
                        await asyncio.wait_for(anext(replies), 0.01)
                    queue.put_nowait(Note(number=number))
                    assert (await anext(replies)).number == 2 * number
            with pytest.raises(ucrpc.DeadlineExceeded):
                await anext(client.double(requests(), timeout=0.1))

    asyncio.run(main())


def test_threads_share_the_messages_of_a_stream() -> None:
    class Slow(ProbeBase):
        def count(self, note: Note, cx: ucrpc.Context) -> Iterator[Note]:
            for number in range(note.number):
                # The readers then wait at the same time.
                time.sleep(0.01)
                yield Note(number=number)

    def read() -> None:
        numbers.extend(note.number for note in stream)

    numbers: list[int] = []
    with ucrpc.Server(ANY, Slow()) as server, connect(server).count(Note(number=20)) as stream:
        readers = [threading.Thread(target=read, daemon=True) for _ in range(3)]
        for reader in readers:
            reader.start()
        until(lambda: not any(reader.is_alive() for reader in readers))
    assert sorted(numbers) == list(range(20))


def test_plain_streams_take_a_limited_number_of_threads() -> None:
    release = threading.Event()

    class Subscriptions(ProbeBase):
        def count(self, note: Note, cx: ucrpc.Context) -> Iterator[Note]:
            release.wait(PATIENCE)
            yield note

    with ucrpc.Server(ANY, Subscriptions()) as server, connect(server) as client:
        streams = [client.count(Note()) for _ in range(256)]
        with pytest.raises(ucrpc.ResourceExhausted, match="async handler"):
            client.count(Note())
        release.set()
        assert len(list(itertools.chain(*streams))) == 256


def test_a_plain_stream_that_watches_for_its_cancellation_ends_without_a_message() -> None:
    ended = threading.Event()

    class Idle(ProbeBase):
        def count(self, note: Note, cx: ucrpc.Context) -> Iterator[Note]:
            yield note
            until(lambda: cx.cancelled)
            ended.set()

    with ucrpc.Server(ANY, Idle()) as server, connect(server) as client:
        with client.count(Note()) as stream:
            next(stream)
        assert ended.wait(PATIENCE)


def test_close_cancels_what_outlasts_the_grace_period() -> None:
    servers.events.clear()
    with servers.start("async", ANY) as server, concurrent.futures.ThreadPoolExecutor() as pool:
        call = pool.submit(connect(server).channel.bind(servers.hang))
        until(lambda: servers.events)
        server.close(grace=0.05)
        assert servers.events == ["started", "cancelled"]
        assert isinstance(call.exception(), ucrpc.Unavailable)
    servers.start("plain", server.address).close()


@pytest.mark.parametrize("workers", [0, 1])
def test_a_handler_closes_its_server(workers: int) -> None:
    service = ucrpc.Service("test.Quitter")

    @service.method
    def leave() -> str:
        server.close()
        return "bye"

    server = ucrpc.Server(ANY, service, workers=workers)
    assert connect(server).channel.bind(leave)() == "bye"
    server.wait()


@pytest.mark.parametrize("kind", ["plain", "workers", "async"])
def test_a_server_that_cannot_start_says_why(kind: str) -> None:
    with servers.start(kind, ANY) as first, pytest.raises(OSError) as failed:
        servers.start(kind, first.address)
    assert failed.value.errno == errno.EADDRINUSE
    with pytest.raises(ValueError, match="nonsense"):
        servers.start(kind, "nonsense://")


def test_mistakes_in_services_are_named() -> None:
    with pytest.raises(TypeError, match=r"Mine\.TimeLeft would never be called: name it time_left"):
        ucrpc.Server(ANY, type("Mine", (ProbeBase,), {"TimeLeft": lambda self, note, cx: note})())
    with pytest.raises(TypeError, match=r"Mine\.echo must take a request and a context"):
        ucrpc.Server(ANY, type("Mine", (ProbeBase,), {"echo": lambda self, note: note})())
    with pytest.raises(TypeError, match="workers must be int, not str"):
        ucrpc.Server(ANY, servers.Plain(), workers="4")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="an instance"):
        ucrpc.Server(ANY, servers.Plain)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="another service"):
        ucrpc.Server(ANY, servers.Plain(), servers.Plain())
    with pytest.raises(RuntimeError, match="running event loop"):
        ucrpc.AsyncServer(ANY, servers.Async())


def test_max_message_limits_both_sides() -> None:
    large = {"x": bytes(3 << 20)}
    with ucrpc.Server(ANY, servers.Plain(), max_message=1 << 20) as server, pytest.raises(ucrpc.RpcError):
        connect(server).echo(Note(), send=large)
    with servers.start("plain", ANY) as server:
        with pytest.raises(ucrpc.InvalidArgument, match="max_message"):
            ProbeClient(server.address, max_message=1 << 20, timeout=PATIENCE).echo(Note(), send=large)
        assert connect(server).echo(Note(), send={"x": bytes(100 << 20)}).views["x"].size == 100 << 20


def test_native_log_lines_reach_logging(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG, "ucrpc"), servers.start("plain", ANY) as server:
        connect(server).echo(Note())
        until(lambda: any(record.threadName == "ucrpc-log" for record in caplog.records))
