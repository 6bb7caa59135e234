"""The messages and the handlers of `wide.proto`, for ucrpc and for grpcio."""

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from typing import Any

from wide_rpc import Count, Msg, Point, Record, WideBase

from .job import Job, Kind, Op

METADATA = {
    "tenant": "ada",
    "x-request-id": "0f8fad5b-d9cb-469f",
    "traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
}


def data(job: Job) -> bytes:
    """The field `data` of the job's messages."""
    words = b"user order 1234 shipped "
    return (words * (job.len // len(words) + 1))[: job.len]


def message(job: Job) -> Msg:
    if job.kind is not Kind.RECORDS:
        return Msg(data=data(job))

    def record(index: int) -> Record:
        at, tags = Point(x=index + 0.25, y=index * 3.0), ["gold", f"zone-{index % 17}"]
        return Record(id=index * 7919, name=f"customer number {index}", at=at, tags=tags, active=True)

    return Msg(records=[record(index) for index in range(job.len)])


def service(job: Job, tenant: Callable[[Any], str], fail: Callable[[Any], None]) -> WideBase:
    """Returns the handlers of a job.

    The two functions get the library's context. `tenant` reads that entry of the metadata, and `fail` raises the error
    "not found".
    """
    item = data(job) if job.op in (Op.DOWN, Op.UP) else b""

    class Blocking(WideBase):
        def echo(self, request: Msg, cx: Any) -> Msg:
            assert not job.metadata or tenant(cx) == METADATA["tenant"], "the metadata is wrong"
            if job.fails:
                fail(cx)
            return request

        def down(self, request: Count, cx: Any) -> Iterator[Msg]:
            for _ in range(request.messages):
                yield Msg(data=item)

        def up(self, requests: Iterable[Msg], cx: Any) -> Count:
            return Count(messages=sum(request.data == item for request in requests))

        def both(self, requests: Iterable[Msg], cx: Any) -> Iterator[Msg]:
            yield from requests

    class Awaiting(WideBase):
        async def echo(self, request: Msg, cx: Any) -> Msg:
            return request

        async def down(self, request: Count, cx: Any) -> AsyncIterator[Msg]:
            for _ in range(request.messages):
                yield Msg(data=item)

        async def up(self, requests: AsyncIterable[Msg], cx: Any) -> Count:
            return Count(messages=sum([request.data == item async for request in requests]))

        async def both(self, requests: AsyncIterable[Msg], cx: Any) -> AsyncIterator[Msg]:
            async for request in requests:
                yield request

    return Awaiting() if job.asyncio else Blocking()
