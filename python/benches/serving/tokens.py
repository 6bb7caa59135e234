"""`count` streams on asyncio, each of which gets a token at every step of an engine.

The variants are `typed` and `proto`. The peers are `grpcio`, and `local`, which reads the engine's queues in its own
process. A token is the time of its step.
"""

import asyncio
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable
from typing import Any

import grpc
from wide.driver import announce
from wide_rpc import AsyncWideClient, Count, Msg, WideBase

import ucrpc

from . import grpc_peer
from .job import Job, Window

STEP = 0.025
SERVICE = "serving.Tokens"
# By default, the server cancels calls at random while more than 1,000 wait for it.
GRPC_OPTIONS = [("grpc.server.max_pending_requests", 10_000), ("grpc.server.max_pending_requests_hard_limit", 10_000)]


class Engine:
    """Like the front of a model server: a queue for each request, and one task that fills all of them."""

    def __init__(self, streams: int):
        self.queues: list[asyncio.Queue[str]] = []
        self._task = asyncio.create_task(self._run(streams))

    async def _run(self, streams: int) -> None:
        # An overloaded peer would take minutes to open its last streams.
        while len(self.queues) < streams:  # noqa: ASYNC110
            await asyncio.sleep(STEP)
        due = time.monotonic()
        while True:
            token = f"{time.monotonic():.6f}"
            for queue in self.queues:
                queue.put_nowait(token)
            due = max(time.monotonic(), due + STEP)
            await asyncio.sleep(due - time.monotonic())


class Typed:
    def __init__(self, engine: Engine):
        self._engine = engine

    async def generate(self) -> AsyncIterator[str]:
        self._engine.queues.append(queue := asyncio.Queue[str]())
        while True:
            yield await queue.get()


class Proto(WideBase):
    def __init__(self, engine: Engine):
        self._engine = engine

    async def down(self, request: Count, cx: Any) -> AsyncIterator[Msg]:
        self._engine.queues.append(queue := asyncio.Queue[str]())
        while True:
            yield Msg(text=await queue.get())


async def _serve(job: Job) -> None:
    engine = Engine(job.count)
    if job.library == "grpcio":
        server = grpc.aio.server(options=GRPC_OPTIONS)
        address = grpc_peer.listen(server, "Down", Proto(engine).down)
        await server.start()
        announce(address)
        await asyncio.Future()

    service = Proto(engine) if job.variant == "proto" else ucrpc.Service.of(Typed(engine), SERVICE)
    async with ucrpc.AsyncServer(job.address, service) as ours:
        announce(ours.address)
        await asyncio.Future()


async def _connect(job: Job) -> Callable[[], AsyncIterable[Any]]:
    """Returns the function that opens a stream."""
    if job.library == "local":
        return Typed(Engine(job.count)).generate
    if job.library == "grpcio":
        method = grpc_peer.method(grpc.aio.insecure_channel(job.target), "Down")
        return lambda: method(Count())

    channel = ucrpc.AsyncChannel(job.address)
    await channel.connect()
    if job.variant == "proto":
        client = AsyncWideClient(channel)
        return lambda: client.down(Count())
    return channel.proxy(Typed, SERVICE).generate


async def _call(job: Job) -> None:
    generate, is_proto = await _connect(job), job.variant == "proto"
    streams: list[list[str]] = [[] for _ in range(job.count)]
    tokens: list[str] = []
    arrivals: list[float] = []

    async def read(stream: list[str]) -> None:
        async for item in generate():
            stream.append(token := item.text if is_proto else item)
            tokens.append(token)
            arrivals.append(time.monotonic())

    readers = [asyncio.create_task(read(stream)) for stream in streams]

    async def run(seconds: float) -> None:
        for reader in (await asyncio.wait(readers, timeout=seconds, return_when=asyncio.FIRST_COMPLETED))[0]:
            raise reader.exception() or AssertionError("a stream has ended")

    while not all(streams):
        await run(STEP)
    await run(job.seconds / 4)
    first, window = len(tokens), Window(job)
    await run(job.seconds)
    window.close()

    steps = sorted(set(tokens), key=float)
    assert all(stream == steps[: len(stream)] for stream in streams), "a stream has lost or reordered tokens"
    delays = [arrival - float(token) for token, arrival in zip(tokens[first:], arrivals[first:], strict=True)]
    window.report(len(delays), delays)


def serve(job: Job) -> None:
    asyncio.run(_serve(job))


def call(job: Job) -> None:
    asyncio.run(_call(job))
