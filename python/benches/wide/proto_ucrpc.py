"""`wide.proto` over ucrpc."""

import asyncio
import contextlib
from collections.abc import Iterator

from wide_rpc import AsyncWideClient, WideClient

import ucrpc

from .driver import announce, wait_for_the_end
from .job import Job, Op
from .proto_callers import Stub, awaiting, blocking, churning
from .proto_service import service
from .timing import measure, measure_async

ADDRESS = "auto://127.0.0.1:0"


def _fail(cx: ucrpc.Context) -> None:
    raise ucrpc.NotFound("no such key")


@contextlib.contextmanager
def _interceptor(method: str, cx: ucrpc.Context) -> Iterator[None]:
    yield


def serve(job: Job) -> None:
    handlers = service(job, lambda cx: cx.metadata["tenant"], _fail)

    async def serve_async() -> None:
        async with ucrpc.AsyncServer(ADDRESS, handlers) as server:
            announce(server.address)
            await asyncio.Future()

    if job.asyncio:
        return asyncio.run(serve_async())
    options: ucrpc.ServerOptions = {}
    if job.callers > 1:
        options["workers"] = job.callers
    if job.metadata:
        options["interceptors"] = [_interceptor]
    with ucrpc.Server(ADDRESS, handlers, **options) as server:
        announce(server.address)
        wait_for_the_end()


def _stub(client: WideClient | AsyncWideClient) -> Stub:
    return Stub(
        client.echo,
        client.down,
        client.up,
        client.both,
        client.close,
        unwrap=lambda reply: reply.message,
        is_not_found=lambda error: isinstance(error, ucrpc.NotFound),
    )


def call(job: Job) -> None:
    address = f"auto://{job.targets[0]}"

    async def call_async() -> None:
        client = AsyncWideClient(address)
        await client.channel.connect()
        await measure_async([awaiting(job, _stub(client)) for _ in range(job.callers)], job.seconds)

    if job.asyncio:
        asyncio.run(call_async())
    elif job.op is Op.CHURN:
        measure([churning(job, lambda: _stub(WideClient(address)))], job.seconds)
    else:
        client = WideClient(address)
        client.channel.connect()
        measure([blocking(job, _stub(client)) for _ in range(job.callers)], job.seconds)
