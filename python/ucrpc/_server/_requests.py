"""The stream that a handler reads."""

import asyncio
import contextlib
import copy
import functools
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any, TypeVar

from .. import _native
from .._codec._stream_hints import declares_stream
from .._codec._stream_items import Decoder, with_attachment
from .._core._file import File, for_writing, for_writing_on_loop
from .._core._reactor import finish, runs_on_loop, wait_for
from ._permit import Permit

T_co = TypeVar("T_co", covariant=True)


@declares_stream
class Requests(Iterator[T_co], AsyncIterator[T_co]):
    """The messages that a client streams. A plain handler reads them with `for`, an async one with `async for`.

    If the stream breaks off, that raises an `RpcError`. A cancelled read leaves its message in the stream.
    A message with an attachment fails the stream with `FailedPrecondition`, unless `with_attachments` or `write_to`
    reads it.
    """

    def __init__(self, messages: _native.Receiver, decode: Decoder[Any], permit: Permit | None = None):
        self._messages = messages
        self._waiting = contextlib.nullcontext if permit is None else permit.awaiting_client
        self._decode: Decoder[T_co] = decode
        # The native stream wakes only its last reader.
        self._reading = threading.Lock()
        self._reading_on_loop = asyncio.Lock()

    def __next__(self) -> T_co:
        if runs_on_loop():
            raise RuntimeError("this would block the loop that receives the messages: use `async for`")
        ready = self._messages.ready()
        with self._waiting(), self._reading:
            ready.wait()
            message = self._messages.pop()
        if message is None:
            raise StopIteration
        value = self._decode(message)
        if message.has_attachment:
            raise self._messages.refuse_attachment()
        return value

    async def __anext__(self) -> T_co:
        async with self._reading_on_loop:
            with self._waiting():
                await wait_for(self._messages)
            message = self._messages.pop()
        if message is None:
            raise StopAsyncIteration
        value = self._decode(message)
        if message.has_attachment:
            raise self._messages.refuse_attachment()
        return value

    def with_attachments(self) -> "Requests[tuple[T_co, memoryview]]":
        """Returns a view of this stream that gives each message with its attachment, which is like `cx.attachment`."""
        view: Requests[Any] = copy.copy(self)
        view._decode = functools.partial(with_attachment, self._decode)
        return view

    def write_to(self, file: File) -> Any:
        """Writes the attachments of all remaining messages to `file`, and returns the number of their bytes.

        The messages themselves are dropped, so one with content and no attachment raises `FailedPrecondition`. An async
        handler must await the result. After an exception or a cancellation, each further read raises.
        """
        if runs_on_loop():
            return self._write_on_loop(file)
        writing = self._messages.write_to(for_writing(file))
        with self._waiting(), self._reading:
            return writing.wait()

    async def _write_on_loop(self, file: File) -> Any:
        async with self._reading_on_loop:
            writing = self._messages.write_to(await for_writing_on_loop(file))
            with self._waiting():
                return await finish(writing)
