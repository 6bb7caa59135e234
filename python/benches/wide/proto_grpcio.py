"""`wide.proto` over grpcio, with the same message classes as ucrpc has."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from google.protobuf.message import Message
from wide_rpc import Count, Msg

from .driver import announce, wait_for_the_end
from .job import Job, Op
from .proto_callers import Stub, awaiting, blocking, churning
from .proto_service import service
from .timing import measure, measure_async

SERVICE = "wide.Wide"
# grpcio's name for the shape of each method, its request, and its response.
METHODS: dict[str, tuple[str, type[Message], type[Message]]] = {
    "Echo": ("unary_unary", Msg, Msg),
    "Down": ("unary_stream", Count, Msg),
    "Up": ("stream_unary", Msg, Count),
    "Both": ("stream_stream", Msg, Msg),
}
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # Otherwise a new channel may reuse the connection of an earlier one.
    ("grpc.use_local_subchannel_pool", 1),
]
FEWEST_WORKERS = 8


def _listen(job: Job, server: Any) -> str:
    """Gives a server its handlers and a port, and returns its address."""
    handlers = service(
        job,
        tenant=lambda cx: dict(cx.invocation_metadata())["tenant"],
        fail=lambda cx: cx.abort(grpc.StatusCode.NOT_FOUND, "no such key"),
    )
    methods = {}
    for name, (shape, request, response) in METHODS.items():
        wrap = getattr(grpc, f"{shape}_rpc_method_handler")
        methods[name] = wrap(getattr(handlers, name.lower()), request.FromString, response.SerializeToString)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, methods)])
    return f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"


def serve(job: Job) -> None:
    async def serve_async() -> None:
        server = grpc.aio.server(options=OPTIONS)
        address = _listen(job, server)
        await server.start()
        announce(address)
        await asyncio.Future()

    if job.asyncio:
        return asyncio.run(serve_async())
    server = grpc.server(ThreadPoolExecutor(max(job.callers, FEWEST_WORKERS)), options=OPTIONS)
    address = _listen(job, server)
    server.start()
    announce(address)
    wait_for_the_end()


def _connect(job: Job) -> Stub:
    channel = (grpc.aio if job.asyncio else grpc).insecure_channel(job.targets[0], OPTIONS)
    methods = {
        name.lower(): getattr(channel, shape)(f"/{SERVICE}/{name}", request.SerializeToString, response.FromString)
        for name, (shape, request, response) in METHODS.items()
    }
    return Stub(**methods, close=channel.close, unwrap=lambda reply: reply, is_not_found=_is_not_found)


def _is_not_found(error: Exception) -> bool:
    return isinstance(error, grpc.RpcError) and error.code() is grpc.StatusCode.NOT_FOUND


def call(job: Job) -> None:
    async def call_async() -> None:
        stub = _connect(job)
        await measure_async([awaiting(job, stub) for _ in range(job.callers)], job.seconds)

    if job.asyncio:
        asyncio.run(call_async())
    elif job.op is Op.CHURN:
        measure([churning(job, lambda: _connect(job))], job.seconds)
    else:
        stub = _connect(job)
        measure([blocking(job, stub) for _ in range(job.callers)], job.seconds)
