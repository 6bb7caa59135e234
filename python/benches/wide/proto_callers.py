"""The callers of `wide.proto`, for ucrpc and for grpcio. `timing` describes what a caller is."""

import asyncio
import itertools
import queue
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from typing import Any

from wide_rpc import Count, Msg

from .job import Job, Op
from .proto_service import METADATA, message

# One of this many answers is compared with its request, beginning with the first.
FULL_CHECKS = 16


@dataclass(frozen=True)
class Stub:
    """A client of either library. For asyncio, its methods return awaitables and asynchronous iterators."""

    echo: Callable[..., Any]
    down: Callable[[Count], Any]
    up: Callable[[Any], Any]
    both: Callable[[Any], Any]
    close: Callable[[], object]
    # Takes the message out of what `echo` and `up` return.
    unwrap: Callable[[Any], Any]
    is_not_found: Callable[[Exception], bool]


def _check(step: int, got: Msg, sent: Msg) -> None:
    assert step % FULL_CHECKS or got == sent, "an answer is wrong"


def _check_count(intact: int, job: Job) -> int:
    assert intact == job.messages, "a stream has the wrong number of intact messages"
    return intact


def churning(job: Job, connect: Callable[[], Stub]) -> Iterator[int]:
    """A caller that opens a channel for each call."""
    sent = message(job)
    for step in itertools.count():
        stub = connect()
        _check(step, stub.unwrap(stub.echo(sent)), sent)
        stub.close()
        yield 1


def blocking(job: Job, stub: Stub) -> Iterator[int]:
    sent = message(job)
    item = sent.data
    match job.op:
        case Op.DOWN:
            while True:
                yield _check_count(sum(got.data == item for got in stub.down(Count(messages=job.messages))), job)
        case Op.UP:
            while True:
                yield _check_count(stub.unwrap(stub.up(itertools.repeat(sent, job.messages))).messages, job)
        case Op.PING_PONG:
            outbox: queue.SimpleQueue[Msg] = queue.SimpleQueue()
            outbox.put(sent)
            for step, got in enumerate(stub.both(iter(outbox.get, None))):
                _check(step, got, sent)
                yield 1
                outbox.put(sent)
        case _ if job.fails:
            yield from _failing(stub, sent)
        case _:
            options = {"metadata": list(METADATA.items())} if job.metadata else {}
            for step in itertools.count():
                _check(step, stub.unwrap(stub.echo(sent, **options)), sent)
                yield 1


def _failing(stub: Stub, sent: Msg) -> Iterator[int]:
    while True:
        try:
            stub.echo(sent)
        except Exception as error:
            if not stub.is_not_found(error):
                raise
        else:
            raise AssertionError("a call has succeeded that should fail")
        yield 1


async def awaiting(job: Job, stub: Stub) -> AsyncIterator[int]:
    sent = message(job)
    item = sent.data
    outbox: asyncio.Queue[Msg] = asyncio.Queue()

    async def whole_stream() -> AsyncIterator[Msg]:
        for _ in range(job.messages):
            yield sent

    async def from_outbox() -> AsyncIterator[Msg]:
        while True:
            yield await outbox.get()

    match job.op:
        case Op.DOWN:
            count = Count(messages=job.messages)
            while True:
                yield _check_count(sum([got.data == item async for got in stub.down(count)]), job)
        case Op.UP:
            while True:
                yield _check_count(stub.unwrap(await stub.up(whole_stream())).messages, job)
        case Op.PING_PONG:
            replies = aiter(stub.both(from_outbox()))
            for step in itertools.count():
                outbox.put_nowait(sent)
                _check(step, await anext(replies), sent)
                yield 1
        case _:
            for step in itertools.count():
                _check(step, stub.unwrap(await stub.echo(sent)), sent)
                yield 1
