"""`close(cancel=True)` ends whatever a channel waits for. No channel here has a timeout that could do that instead."""

import asyncio
import concurrent.futures
import os
import pickle
import signal
import sys
import threading
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from probe_rpc import Note, ProbeClient
from support import PATIENCE, Child, listen_address, start_script, until
from test_cancellation import eventually

import ucrpc
from ucrpc._client import _binding

# More than the sockets, the rings and the window of a stream hold.
STALLING = 48 << 20


class Waiting:
    def __init__(self) -> None:
        self.running = 0
        self.may_return = threading.Event()

    async def hold(self) -> dict[str, np.ndarray]:
        self.running += 1
        try:
            await eventually(self.may_return.is_set)
        finally:
            self.running -= 1
        return {"x": np.ones(1 << 20, np.uint8)}

    async def watch(self) -> AsyncIterator[int]:
        yield 0
        await self.hold()
        yield 1


@pytest.fixture
def handlers() -> Waiting:
    return Waiting()


@pytest.fixture
def address(transport: str, handlers: Waiting) -> Iterator[str]:
    server = ucrpc.Server(listen_address(transport), ucrpc.Service.of(handlers, "test.Waiting"))
    yield server.address
    server.close(0)


def in_thread(call: Callable[[], object]) -> concurrent.futures.Future[object]:
    """Unlike a pool's, this thread does not keep a test that has failed from ending."""
    outcome: concurrent.futures.Future[object] = concurrent.futures.Future()

    def run() -> None:
        try:
            outcome.set_result(call())
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome


def once_blocked(call: Callable[[], object]) -> concurrent.futures.Future[object]:
    """Like `in_thread`, but returns only when the call waits. One that began after a `close` would raise otherwise."""
    threads: list[int] = []

    def run() -> object:
        threads.append(threading.get_ident())
        return call()

    def is_blocked() -> bool:
        frame = sys._current_frames().get(threads[0]) if threads else None
        place = frame and traceback.extract_stack(frame, 1)[0]
        return bool(place and Path(place.filename).parents[1].name == "ucrpc" and ".wait(" in (place.line or ""))

    outcome = in_thread(run)
    until(lambda: outcome.done() or is_blocked())
    return outcome


def assert_cancelled(*calls: concurrent.futures.Future[Any]) -> None:
    for call in calls:
        with pytest.raises(ucrpc.Cancelled, match="cancel=True"):
            call.result(PATIENCE / 2)


def assert_waiting(*calls: concurrent.futures.Future[Any]) -> None:
    assert not concurrent.futures.wait(calls, 0.2).done


def test_calls_and_streams_raise_and_their_handlers_end(address: str, handlers: Waiting, size: None) -> None:
    channel = ucrpc.Channel(address, timeout=None)
    remote: Any = channel.proxy(Waiting, "test.Waiting")
    target = np.zeros(1 << 20, np.uint8)
    unread = remote.watch()
    calls = [
        in_thread(lambda: channel.call("test.Waiting/hold", b"{}")),
        in_thread(remote.hold),
        in_thread(channel.bind(remote.hold, into={"x": target})),
        in_thread(lambda: list(remote.watch())),
        ucrpc.future(remote.hold),
    ]
    until(lambda: handlers.running == 6)

    channel.close(cancel=True)
    assert_cancelled(*calls)
    until(lambda: handlers.running == 0)
    for _ in range(2):
        with pytest.raises(ucrpc.Cancelled):
            next(unread)
    with pytest.raises(ValueError, match="closed"):
        remote.hold()
    assert not target.any()


def test_tasks_raise_and_their_handlers_end(address: str, handlers: Waiting) -> None:
    async def main() -> None:
        channel = ucrpc.AsyncChannel(address, timeout=None)
        remote: Any = channel.proxy(Waiting, "test.Waiting")

        async def read(stream: AsyncIterator[int]) -> list[int]:
            return [it async for it in stream]

        unstarted = remote.watch()
        tasks = [asyncio.create_task(it) for it in (remote.hold(), read(remote.watch()))]
        await eventually(lambda: handlers.running == 2)

        await channel.close(cancel=True)
        for call in (*tasks, read(unstarted)):
            with pytest.raises(ucrpc.Cancelled):
                await asyncio.wait_for(call, PATIENCE / 2)
        await eventually(lambda: handlers.running == 0)

    asyncio.run(main())


def test_a_plain_close_and_the_cancellation_of_a_copy_let_calls_finish(address: str, handlers: Waiting) -> None:
    with ucrpc.Channel(address, timeout=None) as channel:
        remote: Any = channel.proxy(Waiting, "test.Waiting")
        copy = pickle.loads(pickle.dumps(channel))
        call, stream = ucrpc.future(remote.hold), remote.watch()
        doomed = ucrpc.future(copy.bind(remote.hold))
        until(lambda: handlers.running == 3)

    copy.close(cancel=True)
    assert_cancelled(doomed)
    handlers.may_return.set()
    assert call.result(PATIENCE)["x"].all() and list(stream) == [0, 1]


def test_it_ends_the_calls_that_a_plain_close_has_left(address: str, handlers: Waiting) -> None:
    with ucrpc.Channel(address, timeout=None) as channel:
        call = in_thread(channel.bind("test.Waiting/hold"))
        until(lambda: handlers.running == 1)
    channel.close(cancel=True)
    assert_cancelled(call)


def test_it_ends_a_wait_for_the_memory_of_another_channels_call(address: str, handlers: Waiting) -> None:
    owner, channel = (ucrpc.Channel(address, timeout=None) for _ in range(2))
    into = {"x": np.zeros(1 << 20, np.uint8)}
    owning = ucrpc.future(owner.bind("test.Waiting/hold", into=into))
    until(lambda: handlers.running == 1)
    waiting = ucrpc.future(channel.bind("test.Waiting/hold", into=into))
    assert_waiting(waiting)

    channel.close(cancel=True)
    assert_cancelled(waiting)
    handlers.may_return.set()
    assert owning.result(PATIENCE)["x"].all()


def test_it_ends_uploads_and_connecting_while_the_server_is_paused(child: Child) -> None:
    def notes() -> Iterator[Note]:
        while True:
            yield Note(text="x" * 100_000)

    client = ProbeClient(child.address, timeout=None)
    client.channel.connect()
    stream = client.double(notes())
    child.pause()
    unconnected = ucrpc.Channel(child.address.replace("tcp://", "auto://"), timeout=None)
    calls = [
        once_blocked(lambda: client.echo(Note(), send={"x": np.ones(STALLING, np.uint8)})),
        once_blocked(lambda: client.sum(notes())),
        once_blocked(lambda: list(stream)),
        once_blocked(unconnected.connect),
    ]
    assert_waiting(*calls)

    client.channel.close(cancel=True)
    unconnected.close(cancel=True)
    assert_cancelled(*calls)


STOPS_IN_INTO = """
import os, signal, sys, numpy, ucrpc
service = ucrpc.Service("test.Store", typed=True)

@service.method(into=lambda: os.kill(os.getpid(), signal.SIGSTOP) or {})
def load(x: numpy.ndarray) -> None:
    pass

with ucrpc.Server(sys.argv[1], service) as server:
    print(server.address)
    sys.stdin.read()
"""


def test_it_ends_a_call_in_the_middle_of_its_pieces(transport: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_binding, "_MAX_WHOLE_BYTES", 0)
    with start_script(STOPS_IN_INTO, listen_address(transport)) as child:
        channel = ucrpc.Channel(child.address, timeout=None, max_message=8 << 30)
        call = in_thread(lambda: channel.bind("test.Store/load")(x=np.ones(STALLING, np.uint8)))
        os.waitid(os.P_PID, child.process.pid, os.WSTOPPED)
        assert_waiting(call)
        channel.close(cancel=True)
        assert_cancelled(call)


FORKS = """
import os, sys, ucrpc
channel = ucrpc.Channel(sys.argv[1], timeout=None)
stream = channel.stream("test.Waiting/watch")()
if os.fork() == 0:
    channel.close(cancel=True)
    del stream
    os._exit(0)
print(os.wait()[1])
print(list(stream))
"""


def test_a_forked_child_does_not_cancel_the_streams_of_its_parent(address: str, handlers: Waiting) -> None:
    with start_script(FORKS, address) as parent:
        assert parent.address == "0"
        handlers.may_return.set()
        assert parent.line() == "[0, 1]"


READS_IN_A_POOL = """
import concurrent.futures, sys, ucrpc

def follow():
    for number in channel.stream("test.Waiting/watch")():
        print(number)

with concurrent.futures.ThreadPoolExecutor(1) as pool:
    channel = ucrpc.Channel(sys.argv[1], timeout=None)
    try:
        concurrent.futures.wait([pool.submit(follow) for _ in range(3)])
    finally:
        channel.close(cancel=True)
"""


def test_one_ctrl_c_ends_a_program_whose_pool_reads_a_stream(address: str, handlers: Waiting) -> None:
    with start_script(READS_IN_A_POOL, address) as program:
        until(lambda: handlers.running == 1)
        program.process.send_signal(signal.SIGINT)
        assert program.process.wait(PATIENCE / 2) == -signal.SIGINT
