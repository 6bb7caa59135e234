"""Echoes of `size` bytes with a blocking client.

The variant `bare` makes calls back to back, and `guarded` adds credentials, an authenticator and a client's
interceptor to those. `futures` starts `count` calls a second at random times. Its peers are `grpcio`, and
`local`, in which a second thread gives each future its result without a call.
"""

import contextlib
import functools
import queue
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import grpc
from wide.driver import announce, wait_for_the_end
from wide_rpc import Msg, WideBase, WideClient

import ucrpc

from . import grpc_peer
from .job import Job, Window, measure

TOKEN = b"a token"
WORKERS = 4
# A library that cannot keep up skips calls, and so has a lower rate.
MOST_IN_FLIGHT = 1000


class Echo(WideBase):
    def echo(self, request: Msg, cx: Any) -> Msg:
        return request


def _authenticate(credentials: bytes, cx: object) -> str:
    assert credentials == TOKEN
    return "ada"


@contextlib.contextmanager
def _interceptor(method: str, call: object) -> Iterator[None]:
    yield


def serve(job: Job) -> None:
    if job.library == "grpcio":
        peer = grpc.server(ThreadPoolExecutor(WORKERS))
        address = grpc_peer.listen(peer, "Echo", Echo().echo)
        peer.start()
        announce(address)
        wait_for_the_end()

    options: ucrpc.ServerOptions = {}
    if job.variant == "guarded":
        options["authenticator"] = _authenticate
    if job.variant == "futures":
        options["workers"] = WORKERS
    with ucrpc.Server(job.address, Echo(), **options) as server:
        announce(server.address)
        wait_for_the_end()


def _at_random(job: Job, start: Callable[[], Any], is_right: Callable[[Any], bool]) -> None:
    """Starts futures as a Poisson process, with the same times for every side. Latency counts from when one was due."""
    chance, started = random.Random(job.count), 0
    latencies: list[float] = []
    failures: list[object] = []

    def note(due: float, future: Any) -> None:
        if future.exception() or not is_right(future.result()):
            failures.append(future.exception() or "an answer is wrong")
        latencies.append(time.monotonic() - due)

    def run(seconds: float) -> None:
        nonlocal started
        end = (due := time.monotonic()) + seconds
        while (now := time.monotonic()) < end:
            if due > now:
                time.sleep(due - now)
            if started - len(latencies) < MOST_IN_FLIGHT:
                started += 1
                start().add_done_callback(functools.partial(note, due))
            due += chance.expovariate(job.count)

    assert is_right(start().result())
    run(job.seconds / 4)
    first, window = len(latencies), Window(job)
    run(job.seconds)
    window.close()
    counted = latencies[first:]
    assert not failures, failures[0]
    window.report(len(counted), counted)


def _without_calls(request: Msg) -> Callable[[], Future[Msg]]:
    pending: queue.SimpleQueue[Future[Msg]] = queue.SimpleQueue()

    def settle() -> None:
        while True:
            pending.get().set_result(request)

    def start() -> Future[Msg]:
        future: Future[Msg] = Future()
        pending.put(future)
        return future

    threading.Thread(target=settle, daemon=True).start()
    return start


def call(job: Job) -> None:
    request = Msg(data=random.randbytes(job.size))
    data = request.data
    if job.library == "local":
        return _at_random(job, _without_calls(request), lambda reply: reply.data == data)
    if job.library == "grpcio":
        method = grpc_peer.method(grpc.insecure_channel(job.target), "Echo")
        return _at_random(job, lambda: method.future(request), lambda reply: reply.data == data)

    options: ucrpc.ChannelOptions = {}
    if job.variant == "guarded":
        options = {"credentials": lambda: TOKEN, "interceptors": [_interceptor]}
    client = WideClient(job.address, **options)
    client.channel.connect()
    if job.variant == "futures":
        return _at_random(job, lambda: ucrpc.future(client.echo, request), lambda reply: reply.message.data == data)

    def step() -> None:
        assert client.echo(request).message.data == data, "an answer is wrong"

    window, times = measure(job, step)
    window.report(len(times), times)
