"""Runs a method whose result, and perhaps whose arguments, travel in pieces.

The transfers count as parts of the handler. They run inside its interceptors, and keep the thread of a plain one, so
that the next handler on that thread does not run in the middle of one.
"""

import asyncio
import contextlib
import dataclasses
import functools
from collections.abc import Iterator
from typing import Any

from . import _native, _steps
from ._context import Context, current
from ._destination import Destination
from ._errors import Cancelled, DeadlineExceeded, ResourceExhausted, RpcError, bad_request
from ._handler import Handler
from ._layout import Malformed
from ._pieces import SUFFIX, Incoming, Outgoing
from ._reactor import finish
from ._steps import Steps

# Seconds that a client may take for one batch of 16 MiB, even without a deadline.
_STALL = 30.0
# Other tasks run while the result of an async handler leaves, so one of up to so many bytes is copied first.
_MAX_SNAPSHOT = 256 << 20


class Allowance:
    """The bytes that one request of a server may have, and that its async handlers have together."""

    def __init__(self, max_message: int):
        self.max_message = max_message
        self._left = max(2 * max_message, 1 << 30)

    @contextlib.contextmanager
    def taking(self, size: int) -> Iterator[None]:
        if size > self._left:
            raise ResourceExhausted("the running requests have twice the server's max_message: raise it, or try later")
        self._left -= size
        try:
            yield
        finally:
            self._left += size


@dataclasses.dataclass(frozen=True, kw_only=True)
class PiecesHandler(Handler):
    destination: Destination | None
    is_typed: bool
    allowance: Allowance = dataclasses.field(default_factory=lambda: Allowance(0))
    """Each server sets its own."""

    def declaration(self) -> tuple[str, bool, bool]:
        return self.path.rpartition("/")[2] + SUFFIX, True, True

    def _receive(self, cx: Context, running: contextlib.ExitStack | None) -> Steps[bytes]:
        """Returns the JSON of the request. Workers bound the memory of plain handlers, and `running` that of others."""
        stream = cx._request.take_messages()
        if (message := cx._request.message) or stream is None:
            return message

        try:
            request = yield from Incoming.begin(stream, self.allowance.max_message, "server")
            if running is not None:
                running.enter_context(self.allowance.taking(request.size))
            if self.destination is not None:
                yield from self.destination.place(request)
            yield from request.read()
            yield from request.end()
        except Malformed as error:
            raise bad_request(str(error)) from None

        cx._set_arrays(request.arrays)
        return request.message

    def _response(self, result: Any, cx: Context) -> Outgoing:
        message = self._encode(result, cx)
        response = Outgoing(message, cx._take_arrays(), self.allowance.max_message, "server")
        if self.is_async and response.size <= _MAX_SNAPSHOT:
            response.snapshot()
        return response

    def run(self, request: _native.Request, host: _native.Host | None = None) -> None:
        cx = Context(request)
        current.set(cx)
        wait = functools.partial(_wait, host)
        outlet: _native.Request | _native.Sender = request
        try:
            with self._intercepted(cx):
                message = _steps.run(self._receive(cx, None), wait)
                response = self._response(self.function(message, cx), cx)
                outlet = cx._open()
                _steps.run(_send(response, outlet), wait)
            outlet.finish()
        except BaseException as error:
            outlet.fail(self._failure(error))
        finally:
            request.finish()

    async def run_async(self, request: _native.Request, tasks: dict[int, asyncio.Task[None]]) -> None:
        cx = Context(request)
        current.set(cx)
        outlet: _native.Request | _native.Sender = request
        try:
            with self._intercepted(cx), contextlib.ExitStack() as running:
                message = await _steps.run_async(self._receive(cx, running), _wait_async)
                response = self._response(await self.function(message, cx), cx)
                outlet = cx._open()
                await _steps.run_async(_send(response, outlet), _wait_async)
            outlet.finish()
        except BaseException as error:
            outlet.fail(self._failure(error))
            if not isinstance(error, Exception):
                raise
        finally:
            request.finish()
            tasks.pop(request.id, None)


def _send(response: Outgoing, sender: _native.Sender) -> Steps[None]:
    if not (yield from response.send(sender)):
        raise Cancelled("nobody reads the result any more")


def _wait(host: _native.Host | None, op: _native.Op) -> Any:
    with _naming_stalls():
        return op.wait(_STALL) if host is None else host.wait(op, _STALL)


async def _wait_async(op: _native.Op) -> Any:
    with _naming_stalls():
        async with asyncio.timeout(_STALL):
            return await finish(op)


@contextlib.contextmanager
def _naming_stalls() -> Iterator[None]:
    try:
        yield
    except TimeoutError as error:
        if isinstance(error, RpcError):
            raise
        raise DeadlineExceeded(f"the client has stalled for {_STALL} s in the middle of its arrays") from None
