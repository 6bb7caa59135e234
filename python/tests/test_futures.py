"""A future carries the values that its arguments had, and the end of the program waits for it."""

import signal
import subprocess
import sys
import threading
import time
import tracemalloc
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
import servers
from probe_rpc import AsyncProbeClient, Note, ProbeClient
from support import PATIENCE, listen_address, run_script, until

import ucrpc
from ucrpc._arrays._dtypes import Array

NAME = "test.Log"


class Log:
    def __init__(self) -> None:
        self.recorded = 0
        self.is_open = threading.Event()

    def extremes(self, batch: list[Array]) -> set[int]:
        return {int(value) for it in batch for value in (it.min(), it.max())}

    def record(self, batch: Array) -> None:
        time.sleep(0.01)
        self.recorded += 1

    def hold(self) -> None:
        self.is_open.wait(PATIENCE)


@pytest.fixture
def served(transport: str) -> Iterator[tuple[Log, str]]:
    log = Log()
    with ucrpc.Server(listen_address(transport), ucrpc.Service.of(log, NAME)) as server:
        yield log, server.address
        log.is_open.set()


@pytest.mark.usefixtures("size")
@pytest.mark.parametrize("length", [1 << 10, 1 << 16, 1 << 22])
def test_each_future_carries_the_values_of_its_own_step(served: tuple[Log, str], length: int) -> None:
    remote = ucrpc.Channel(served[1], timeout=PATIENCE).proxy(Log, NAME)
    batch = np.empty(length, np.uint8)
    futures = []
    for step in range(10):
        batch[:] = step
        futures.append(ucrpc.future(remote.extremes, [batch, batch[::2]]))
    assert [it.result() for it in futures] == [{step} for step in range(10)]


@pytest.mark.parametrize("source", ["copied", "lent", "frozen", "region"])
def test_only_ordinary_arrays_are_copied(served: tuple[Log, str], source: str) -> None:
    log, address = served
    remote = ucrpc.Channel(address, timeout=PATIENCE).proxy(Log, NAME, lend=source == "lent")
    batch = ucrpc.Region(4 << 20).empty(4 << 20, "uint8") if source == "region" else np.ones(4 << 20, np.uint8)
    batch = ucrpc.freeze({"x": batch})["x"] if source == "frozen" else batch
    # The server is in this process, and must not allocate meanwhile.
    ucrpc.future(remote.hold)

    tracemalloc.start()
    future = ucrpc.future(remote.record, batch)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    log.is_open.set()
    assert future.result() is None and (peak >= batch.nbytes) == (source == "copied")


def test_a_trainer_sends_a_gibibyte_and_goes_on() -> None:
    state = [np.ones(8 << 20, np.int64) for _ in range(16)]
    with ucrpc.Server(listen_address("tcp"), ucrpc.Service.of(Log(), NAME)) as server:
        future = ucrpc.future(ucrpc.Channel(server.address, timeout=5 * PATIENCE).proxy(Log, NAME).extremes, state)
        for layer in reversed(state):
            layer[-1] = 2
        assert future.result() == {1}


SENDER = """
import atexit, multiprocessing, sys, threading, time, numpy, ucrpc

def send():
    with ucrpc.Channel(sys.argv[1], timeout=60) as channel:
        for _ in range(20):
            ucrpc.future(channel.bind("test.Log/record"), batch=numpy.zeros(1 << 20, "uint8"))

def send_last():
    while not threading._SHUTTING_DOWN:
        time.sleep(0.01)
    time.sleep(0.1)
    send()
"""


@pytest.mark.parametrize(
    "ending",
    [
        "send()",
        "atexit.register(send)",
        "multiprocessing.get_context('fork').Process(target=send).start()",
        "multiprocessing.get_context('fork').Process(target=threading.Thread(target=send_last).start).start()",
    ],
)
def test_the_exit_waits_for_futures(served: tuple[Log, str], ending: str) -> None:
    log, address = served
    # A thread cannot start during the exit, so the first future must come before that.
    first = f"ucrpc.future(ucrpc.Channel(sys.argv[1], timeout=60).bind('{NAME}/extremes'), batch=[]).result()\n"
    run_script(SENDER + (first if "atexit" in ending else "") + ending, address)
    assert log.recorded == 20


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="a future's thread cannot start during the exit")
def test_the_exit_waits_for_futures_if_it_is_the_first_to_use_the_package(served: tuple[Log, str]) -> None:
    run_script(SENDER + "atexit.register(send)", served[1])
    assert served[0].recorded == 20


HOLDER = """
import sys, ucrpc._core._exit
ucrpc._core._exit._MAX_IDLE, ucrpc._core._exit._SILENT_WAIT = {idle}, 0.1
channel = ucrpc.Channel(sys.argv[1], timeout={timeout})
ucrpc.future(channel.bind("test.Log/hold"))
"""


@pytest.mark.parametrize(("timeout", "error"), [(None, "no timeout, and no answer"), (0.5, "DeadlineExceeded")])
def test_the_exit_gives_up_a_stuck_peer_and_says_so(served: tuple[Log, str], timeout: float | None, error: str) -> None:
    assert error in run_script(HOLDER.format(idle=0.05, timeout=timeout), served[1], timeout=PATIENCE / 2).stderr


def test_a_program_can_leave_at_once(served: tuple[Log, str]) -> None:
    program = HOLDER.format(idle=PATIENCE, timeout=PATIENCE)
    assert "failed" not in run_script(program + "channel.close(cancel=True)", served[1], timeout=PATIENCE / 2).stderr

    with subprocess.Popen([sys.executable, "-c", program, served[1]], stderr=subprocess.PIPE, text=True) as child:
        assert child.stderr and "the exit waits for 1 futures" in child.stderr.readline()
        child.send_signal(signal.SIGINT)
        until(lambda: child.poll() is not None)
        assert "Traceback" not in child.stderr.read() and not served[0].is_open.is_set()


def test_a_generated_client_and_a_raw_call_give_futures() -> None:
    with (
        servers.start("async", listen_address("tcp")) as server,
        ProbeClient(server.address, timeout=PATIENCE) as client,
    ):
        # The channel is not connected yet, so these calls leave after their arrays have changed.
        sent = np.zeros(100_000, np.uint8)
        named = ucrpc.future(client.echo, Note(number=1), send={"x": sent})
        plain = ucrpc.future(
            client.channel.call, "probe.Probe/Echo", attachment=sent, into=(target := bytearray(b"x" * 100_000))
        )
        sent[:] = 1
        assert (named.result().message.number, named.result().transport) == (1, "tcp")
        assert not named.result().arrays["x"].any()
        assert plain.result().attachment == target == bytes(100_000)
        assert isinstance(ucrpc.future(client.absent, Note()).exception(), ucrpc.Unimplemented)


def test_future_refuses_the_methods_of_a_client_that_it_cannot_start() -> None:
    class Wrapped(ProbeClient):
        def echo(self, request: Note, /, **options: Any) -> ucrpc.Reply[Note]:
            return super().echo(request, **options)

    client = Wrapped("tcp://127.0.0.1:1")
    refused: list[Any] = [client.echo, client.count, client.sum, client.double, client.close, client.channel.connect]
    for method in [*refused, AsyncProbeClient("tcp://127.0.0.1:1").echo]:
        with pytest.raises(TypeError, match="stream"):
            ucrpc.future(method, Note())


def test_callbacks_run_on_one_thread_which_outlives_their_exceptions(served: tuple[Log, str]) -> None:
    def leave(_: object) -> None:
        threads.add(threading.current_thread().name)
        sys.exit()

    log, address = served
    threads: set[str] = set()
    remote = ucrpc.Channel(address, timeout=PATIENCE).proxy(Log, NAME)
    futures = [ucrpc.future(remote.hold) for _ in range(3)]
    for future in futures:
        future.add_done_callback(leave)
    log.is_open.set()
    assert ucrpc.future(remote.hold).result(PATIENCE) is None
    assert all(it.done() for it in futures) and threads == {"ucrpc-futures"}


@pytest.mark.parametrize("direction", ["upload", "download"])
def test_no_call_overtakes_a_future_while_its_channel_moves_to_a_faster_transport(size: None, direction: str) -> None:
    service, started = ucrpc.Service("test.Order"), list[int]()

    @service.method
    def swap(number: int, x: Array | None = None) -> Array:
        started.append(number)
        return np.ones(100_000)

    @service.raw
    def last(message: bytes, cx: ucrpc.Context) -> bytes:
        started.append(2)
        return b""

    with ucrpc.Server(listen_address("auto"), service) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        first = ucrpc.future(channel.call, "test.Order/last")
        second = ucrpc.future(channel.bind(swap, lend=True), 1, np.ones(100_000) if direction == "upload" else None)
        channel.call("test.Order/last")
        assert first.result() and second.result().all()
    assert started == [2, 1, 2]
