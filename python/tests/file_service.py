"""Services that move files and attachments, with plain and with async handlers. As a program, it serves the latter."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from typing import Any

from probe_rpc import Note, ProbeBase

import ucrpc
from ucrpc import Attached, File


def file_of(note: Note) -> File:
    """The path is the note's text, and the length is its number unless that is 0."""
    return File(note.text, length=note.number or None)


class Plain(ProbeBase):
    def echo(self, note: Note, cx: ucrpc.Context) -> Note:
        """Attaches the file that the note names, or else returns the attachment."""
        cx.send(attachment=file_of(note) if note.text else cx.attachment)
        return note

    def count(self, note: Note, cx: ucrpc.Context) -> Iterator[Note | File]:
        """Streams a file between two messages, which are empty unless the metadata has their texts."""
        yield Note(text=cx.metadata.get("first", ""))
        yield file_of(note)
        yield Note(text=cx.metadata.get("last", ""))

    def sum(self, notes: ucrpc.Requests[Note], cx: ucrpc.Context) -> Note:
        """Writes to the file that the first note names."""
        return Note(number=notes.write_to(file_of(next(notes))))

    def double(self, notes: ucrpc.Requests[Note], cx: ucrpc.Context) -> Iterator[Attached[Note]]:
        """Returns each attachment twice, with its note."""
        for note, data in notes.with_attachments():
            yield Attached(note, bytes(data) * 2)


class Async(ProbeBase):
    async def echo(self, note: Note, cx: ucrpc.Context) -> Note:
        return Plain().echo(note, cx)

    async def count(self, note: Note, cx: ucrpc.Context) -> AsyncIterator[Note | File]:
        for item in Plain().count(note, cx):
            yield item

    async def sum(self, notes: ucrpc.Requests[Note], cx: ucrpc.Context) -> Note:
        return Note(number=await notes.write_to(file_of(await anext(notes))))

    async def double(self, notes: ucrpc.Requests[Note], cx: ucrpc.Context) -> AsyncIterator[Attached[Note]]:
        async for note, data in notes.with_attachments():
            yield Attached(note, bytes(data) * 2)


files = ucrpc.Service("test.Files")
events: list[str] = []


@files.method
def get(path: str) -> Iterator[str | File]:
    yield "header"
    yield File(path)


@files.method
def put(path: str, blocks: ucrpc.Requests[File]) -> int:
    try:
        return int(blocks.write_to(File(path)))
    except ucrpc.RpcError:
        events.append(f"{path} has failed")
        raise


@files.method
def block(path: str, offset: int) -> str:
    ucrpc.context().send(attachment=File(path, offset))
    return "attached"


@files.method
def size(path: str) -> int:
    with open(path, "rb") as file:
        return len(file.read())


@files.method
async def stall(path: str) -> AsyncIterator[File]:
    """Streams a file, and never ends."""
    try:
        yield File(path)
        await asyncio.Event().wait()
    finally:
        events.append(f"{path} was cancelled")


@files.raw
def cat(path: bytes, cx: ucrpc.Context) -> Iterator[File]:
    yield File(path.decode())


@files.raw
def fetch(paths: Iterator[bytes], cx: ucrpc.Context) -> bytes:
    cx.send(attachment=File(next(paths).decode()))
    return b""


@files.raw
def preface(path: bytes, cx: ucrpc.Context) -> Iterator[bytes]:
    cx.send(attachment=File(path.decode()))
    return iter([bytes(cx.attachment)])


@files.raw
def lengths(messages: ucrpc.Requests[bytes], cx: ucrpc.Context) -> bytes:
    return b" ".join(b"%b:%d" % (message, len(data)) for message, data in messages.with_attachments())


@files.raw
async def mirror(messages: ucrpc.Requests[bytes], cx: ucrpc.Context) -> AsyncIterator[Any]:
    async for message, data in messages.with_attachments():
        yield Attached(message, data) if data else message


if __name__ == "__main__":
    with ucrpc.Server(sys.argv[1], Async(), files) as server:
        print(server.address, flush=True)
        sys.stdin.read()
