"""Runs one handler for one request."""

import asyncio
import dataclasses
import inspect
from collections.abc import AsyncIterable, Callable
from typing import Any

from . import _metadata, _native
from ._context import Context, Requests, current
from ._errors import INTERNAL, Cancelled, RpcError
from ._logging import log
from ._reactor import finish

# A meta has 64 KiB, and a character up to four bytes.
_MAX_ERROR_TEXT = 4096


@dataclasses.dataclass(frozen=True, slots=True)
class Handler:
    """A method of a service, whatever the format of its messages."""

    path: str
    function: Callable[[Any, Context], Any]
    is_async: bool
    decode: Callable[[bytes], Any] | None = None
    encode: Callable[[Any, Context], bytes] | None = None
    client_streaming: bool = False
    server_streaming: bool = False

    def _start(self, request: _native.Request, cx: Context) -> Any:
        if self.decode is None:
            return self.function(request.message, cx)
        messages = request.take_messages() if self.client_streaming else None
        return self.function(self.decode(request.message) if messages is None else Requests(messages, self.decode), cx)

    def _encode(self, result: Any, cx: Context) -> bytes:
        message: bytes = result if self.encode is None else self.encode(result, cx)
        return message

    def run(self, request: _native.Request) -> None:
        """Runs a plain handler on this thread, in a `contextvars.Context` that ends with the call."""
        cx = Context(request)
        current.set(cx)
        try:
            result = self._start(request, cx)
            if self.server_streaming:
                self._stream(result, request, cx)
            else:
                request.reply(self._encode(result, cx), cx._parts())
        except BaseException as error:
            request.fail(self._failure(error))

    def _stream(self, results: Any, request: _native.Request, cx: Context) -> None:
        iterator = iter(results)
        sender, messages = _native.pipe()
        request.open(messages, cx._parts())
        try:
            for result in iterator:
                if not sender.send(self._encode(result, cx)).wait():
                    return
            sender.finish()
        except BaseException as error:
            sender.fail(self._failure(error))
        finally:
            if inspect.isgenerator(iterator):
                iterator.close()
            request.finish()

    async def run_async(self, request: _native.Request, tasks: dict[int, asyncio.Task[None]]) -> None:
        """Runs an async handler in a task of its own, and removes that from `tasks`."""
        cx = Context(request)
        current.set(cx)
        try:
            result = self._start(request, cx)
            if not self.server_streaming:
                request.reply(self._encode(await result, cx), cx._parts())
            else:
                await self._stream_async(await result if inspect.isawaitable(result) else result, request, cx)
        except BaseException as error:
            request.fail(self._failure(error))
            if not isinstance(error, Exception):
                raise
        finally:
            tasks.pop(request.id, None)

    async def _stream_async(self, results: Any, request: _native.Request, cx: Context) -> None:
        iterator = aiter(results if isinstance(results, AsyncIterable) else as_async(iter(results)))
        sender, messages = _native.pipe()
        request.open(messages, cx._parts())
        try:
            async for result in iterator:
                if not await finish(sender.send(self._encode(result, cx))):
                    return
            sender.finish()
        except Exception as error:
            sender.fail(self._failure(error))
        except asyncio.CancelledError as error:
            sender.fail(self._failure(error))
            raise
        finally:
            if inspect.isasyncgen(iterator):
                await iterator.aclose()
            if inspect.isgenerator(results):
                results.close()
            request.finish()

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
