"""Runs one handler for one request."""

import asyncio
import contextlib
import dataclasses
import inspect
from collections.abc import AsyncIterable, Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, TypeAlias

from . import _metadata, _native
from ._context import Context, Requests, current
from ._errors import INTERNAL, Cancelled, RpcError
from ._logging import log
from ._reactor import finish

# A meta has 64 KiB, and a character up to four bytes.
_MAX_ERROR_TEXT = 4096

_UNREAD = "nobody reads the stream any more"
_UNINTERCEPTED = contextlib.nullcontext()

Interceptor: TypeAlias = Callable[[str, Context], AbstractContextManager[object]]


@dataclasses.dataclass(frozen=True, slots=True)
class Handler:
    """A method of a service, whatever the format of its messages."""

    path: str
    function: Callable[[Any, Context], Any]
    is_async: bool
    decode: Callable[[bytes], Any] | None = None
    encode: Callable[[Any, Context], Any] | None = None
    client_streaming: bool = False
    server_streaming: bool = False
    interceptors: tuple[Interceptor, ...] = ()

    def declaration(self) -> tuple[str, bool, bool]:
        """The method's name on the wire, and whether the client and the server stream there."""
        return self.path.rpartition("/")[2], self.client_streaming, self.server_streaming

    def _start(self, request: _native.Request, cx: Context) -> Any:
        if self.decode is None:
            return self.function(request.message, cx)
        messages = request.take_messages() if self.client_streaming else None
        return self.function(self.decode(request.message) if messages is None else Requests(messages, self.decode), cx)

    def _encode(self, result: Any, cx: Context) -> Any:
        """Returns `bytes`, or for a stream also a list of buffers."""
        return result if self.encode is None else self.encode(result, cx)

    def _intercepted(self, cx: Context) -> AbstractContextManager[object]:
        return self._intercept(cx) if self.interceptors else _UNINTERCEPTED

    @contextlib.contextmanager
    def _intercept(self, cx: Context) -> Iterator[None]:
        has_succeeded = False
        with contextlib.ExitStack() as stack:
            for interceptor in self.interceptors:
                stack.enter_context(interceptor(self.path, cx))
            yield
            # An interceptor may hold a lock that protects these arrays.
            cx._copy_result()
            has_succeeded = True
        if not has_succeeded:
            raise RuntimeError("an interceptor has suppressed an exception, so the call has no result")

    def run(self, request: _native.Request, host: _native.Host | None = None) -> None:
        """Runs a plain handler on this thread, in a `contextvars.Context` that ends with the call."""
        cx = Context(request)
        current.set(cx)
        outlet: _native.Request | _native.Sender = request
        try:
            # Even an empty context manager is a noticeable part of a small call.
            if not (self.interceptors or self.server_streaming):
                return cx._reply(self._encode(self._start(request, cx), cx), host)

            with self._intercepted(cx):
                result = self._start(request, cx)
                if self.server_streaming:
                    items = iter(result)
                    outlet = cx._open()
                    self._stream(items, outlet, cx)
                else:
                    message = self._encode(result, cx)

            if self.server_streaming:
                outlet.finish()
            else:
                cx._reply(message, host)
        except BaseException as error:
            outlet.fail(self._failure(error))
        finally:
            request.finish()

    def _stream(self, items: Iterator[Any], sender: _native.Sender, cx: Context) -> None:
        try:
            for item in items:
                if not sender.send(self._encode(item, cx)).wait():
                    raise Cancelled(_UNREAD)
        finally:
            if inspect.isgenerator(items):
                items.close()

    async def run_async(self, request: _native.Request, tasks: dict[int, asyncio.Task[None]]) -> None:
        """Runs an async handler in a task of its own, and removes that from `tasks`."""
        cx = Context(request)
        current.set(cx)
        outlet: _native.Request | _native.Sender = request
        try:
            with self._intercepted(cx):
                result = self._start(request, cx)
                if self.server_streaming:
                    result = await result if inspect.isawaitable(result) else result
                    items = aiter(result) if isinstance(result, AsyncIterable) else iter(result)
                    outlet = cx._open()
                    await self._stream_async(items, outlet, cx)
                else:
                    message = self._encode(await result, cx)

            if self.server_streaming:
                outlet.finish()
            else:
                cx._reply(message, None)
        except BaseException as error:
            outlet.fail(self._failure(error))
            if not isinstance(error, Exception):
                raise
        finally:
            request.finish()
            tasks.pop(request.id, None)

    async def _stream_async(self, items: Any, sender: _native.Sender, cx: Context) -> None:
        iterator = items if isinstance(items, AsyncIterable) else as_async(items)
        try:
            async for item in iterator:
                if not await finish(sender.send(self._encode(item, cx))):
                    raise Cancelled(_UNREAD)
        finally:
            if inspect.isasyncgen(iterator):
                await iterator.aclose()
            if inspect.isgenerator(items):
                items.close()

    def _failure(self, error: BaseException) -> tuple[int, str, _metadata.Entries]:
        """What the caller learns. The text of an unexpected exception may have secrets, so it goes only to the log."""
        if isinstance(error, asyncio.CancelledError):
            error = Cancelled("the handler was cancelled")
        if isinstance(error, RpcError) and isinstance(error.code, int) and error.code.bit_length() < 32:
            try:
                text = error.message[:_MAX_ERROR_TEXT].encode(errors="replace").decode()
                return error.code, text, _metadata.encode(error.metadata)
            except (TypeError, UnicodeError) as mistake:
                error = mistake
        log.error("the handler of %s has raised", self.path, exc_info=error)
        return INTERNAL, f"the handler has raised {type(error).__name__}: the server's log has the traceback", []


async def as_async(items: Any) -> Any:
    for item in items:
        yield item
