"""`probe.Probe` with plain and with async handlers. `python servers.py KIND ADDRESS` serves it, and says where."""

import asyncio
import os
import signal
import sys
import zlib
from collections.abc import AsyncIterator, Iterator

import numpy as np
from google.protobuf.wrappers_pb2 import UInt32Value
from probe_rpc import Note, ProbeBase

import ucrpc

# In the order of gRPC's numbers, which begin with 1.
ERRORS = [
    ucrpc.Cancelled,
    ucrpc.Unknown,
    ucrpc.InvalidArgument,
    ucrpc.DeadlineExceeded,
    ucrpc.NotFound,
    ucrpc.AlreadyExists,
    ucrpc.PermissionDenied,
    ucrpc.ResourceExhausted,
    ucrpc.FailedPrecondition,
    ucrpc.Aborted,
    ucrpc.OutOfRange,
    ucrpc.Unimplemented,
    ucrpc.Internal,
    ucrpc.Unavailable,
    ucrpc.DataLoss,
    ucrpc.Unauthenticated,
]


class Plain(ProbeBase):
    def echo(self, note: Note, cx: ucrpc.Context) -> Note:
        cx.send(cx.arrays, metadata={"trace": cx.metadata["trace"]} if "trace" in cx.metadata else None)
        return note

    def fail(self, note: Note, cx: ucrpc.Context) -> Note:
        if (kind := -note.number) > 0:
            raise ERRORS[kind - 1](note.text, details=[UInt32Value(value=kind)])
        raise ucrpc.RpcError(note.text, code=note.number, metadata={"hint": "try later"})

    def time_left(self, note: Note, cx: ucrpc.Context) -> Note:
        return Note(number=-1 if cx.time_left is None else int(cx.time_left * 1000))

    def count(self, note: Note, cx: ucrpc.Context) -> Iterator[Note]:
        for number in range(note.number):
            yield Note(number=number)
        if note.text:
            raise ucrpc.NotFound(note.text)

    def sum(self, notes: Iterator[Note], cx: ucrpc.Context) -> Note:
        return Note(number=sum(note.number for note in notes))

    def double(self, notes: Iterator[Note], cx: ucrpc.Context) -> Iterator[Note]:
        return (Note(number=2 * note.number) for note in notes)


class Async(ProbeBase):
    async def echo(self, note: Note, cx: ucrpc.Context) -> Note:
        return Plain().echo(note, cx)

    async def fail(self, note: Note, cx: ucrpc.Context) -> Note:
        await asyncio.sleep(0)
        return Plain().fail(note, cx)

    async def time_left(self, note: Note, cx: ucrpc.Context) -> Note:
        return Plain().time_left(note, cx)

    async def count(self, note: Note, cx: ucrpc.Context) -> AsyncIterator[Note]:
        for counted in Plain().count(note, cx):
            yield counted

    async def sum(self, notes: AsyncIterator[Note], cx: ucrpc.Context) -> Note:
        return Note(number=sum([note.number async for note in notes]))

    async def double(self, notes: AsyncIterator[Note], cx: ucrpc.Context) -> AsyncIterator[Note]:
        async for note in notes:
            yield Note(number=2 * note.number)


control = ucrpc.Service("test.Control")
events: list[str] = []


@control.method
async def hang() -> None:
    events.append("started")
    try:
        await asyncio.Event().wait()
    except asyncio.CancelledError:
        events.append("cancelled")
        raise


@control.method
def seen() -> list[str]:
    return events


@control.raw
async def record(message: bytes, cx: ucrpc.Context) -> bytes:
    events.append(str(zlib.crc32(cx.views["x"].data)))
    return b""


@control.raw
async def stop_while_sending(message: bytes, cx: ucrpc.Context) -> bytes:
    """Pauses the process when it has begun to send a response that fits into no socket."""
    cx.send({"x": np.full(int(message), 7, np.uint8)})
    loop = asyncio.get_running_loop()
    loop.call_soon(loop.call_soon, os.kill, os.getpid(), signal.SIGSTOP)
    return b""


def start(kind: str, address: str) -> ucrpc.Server:
    if kind == "async":
        return ucrpc.Server(address, Async(), control)
    return ucrpc.Server(address, Plain(), workers=4 if kind == "workers" else 0)


if __name__ == "__main__":
    with start(sys.argv[1], sys.argv[2]) as server:
        print(server.address, flush=True)
        sys.stdin.read()
