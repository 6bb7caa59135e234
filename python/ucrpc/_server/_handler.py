"""The lifecycle of a call on a server, for plain and async handlers and for every way in which arrays travel."""

import asyncio
import contextlib
import dataclasses
import inspect
from collections.abc import AsyncIterable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, TypeAlias, TypeVar

from .. import _native
from .._arrays import _arrow, _device
from .._arrays._layout import Malformed
from .._codec._stream_items import WITH_ATTACHMENTS, Decoder, Encoded, as_async, encode_item
from .._core import _metadata
from .._core._errors import INTERNAL, Cancelled, RpcError, bad_response
from .._core._file import File, not_found
from .._core._logging import log
from .._payload._chunked import SUFFIX
from .._payload._outgoing import item_has_devices, item_to_host
from ._call import ServerCall
from ._chunked_calls import ChunkedTransfers, Offer
from ._context import Context, enter
from ._decoded_size import Field
from ._destination import Destination
from ._gate import Gate
from ._json_budget import JsonBudget
from ._permit import Paced, Permit
from ._requests import Requests
from ._runners import Runner

T = TypeVar("T")

# A meta has 64 KiB, and a character up to four bytes.
_MAX_ERROR_TEXT = 4096

Interceptor: TypeAlias = Callable[[str, Context], AbstractContextManager[object] | AbstractAsyncContextManager[object]]


@dataclasses.dataclass(frozen=True, slots=True)
class Handler:
    """A method of a service, whatever the format of its messages."""

    path: str
    function: Callable[[Any, Any], Any]
    """Takes the message, and the `Context` or, with `takes_call`, the `ServerCall`."""
    is_async: bool
    decode: Callable[[bytes], Any] | None = None
    encode: Callable[[Any, ServerCall], Any] | None = None
    decode_item: Decoder[Any] | None = None
    """Set if the client streams, unless `item_decoder` makes it for each server."""
    server_streaming: bool = False
    takes_call: bool = False
    interceptors: tuple[Interceptor, ...] = ()
    destination: Destination | None = None
    gate: Gate | None = None
    """Set for all methods of a server that has a load."""
    budget: JsonBudget | None = None
    item_decoder: Callable[[JsonBudget], Decoder[Any]] | None = None
    request_types: Sequence[Sequence[Field]] = ()
    offer: Offer = Offer.NEVER
    chunked: ChunkedTransfers | None = None
    """Set for the twin of a method whose arrays travel as a chunked transfer."""
    _is_direct: bool = dataclasses.field(init=False)
    """Nothing is awaited before the response, so small calls are spared a second coroutine."""

    def __post_init__(self) -> None:
        if self.item_decoder is not None and self.budget is not None:
            object.__setattr__(self, "decode_item", self.item_decoder(self.budget))
        has_steps = self.interceptors or self.destination or self.chunked or self.decode or self.has_stream
        object.__setattr__(self, "_is_direct", not (has_steps or self.is_async))

    @property
    def client_streaming(self) -> bool:
        return self.decode_item is not None or self.item_decoder is not None

    @property
    def has_stream(self) -> bool:
        return self.client_streaming or self.server_streaming

    def declaration(self) -> tuple[str, bool, bool]:
        """The method's name on the wire, and whether the client and the server stream there."""
        name = self.path.rpartition("/")[2]
        if self.chunked:
            return name + SUFFIX, True, True
        return name, self.client_streaming, self.server_streaming

    async def serve(self, request: _native.Request, runner: Runner) -> None:
        """Answers a request. It needs a `contextvars.Context` that ends with the call."""
        call = ServerCall()
        call.begin(request)
        call.budget = self.budget
        cx = enter(call)
        permit = None
        if self.gate is not None:
            permit = call.permit = Permit(self.gate, self.path, request, runner.pause)
        try:
            if self._is_direct:
                if permit is not None and not permit.try_enter():
                    await permit.enter()
                response = self.function(request.message, call if self.takes_call else cx)
                if permit is not None:
                    permit.confirm()
                try:
                    response = response if self.encode is None else self.encode(response, call)
                except Exception as error:
                    raise self._unsendable(error) from None
            else:
                response = await (
                    self._intercept(call, cx, runner) if self.interceptors else self._handle(call, cx, runner)
                )
                if self.chunked is not None:
                    if permit is not None:
                        permit.leave()
                    await self.chunked.finish(response, call, runner)

            if call.sender is None:
                if call.reading is not None:
                    call.take_block(await runner.wait(call.reading))
                if _device.in_use:
                    await self._to_host(call, runner)
                try:
                    call.reply(response, runner.host)
                except Exception as error:
                    raise self._unsendable(error) from None
            else:
                call.sender.finish()
        except BaseException as error:
            (call.sender or request).fail(self._failure(error))
            if self.is_async and not isinstance(error, Exception):
                raise
        finally:
            request.finish()
            if permit is not None:
                permit.leave()
            if call.held is not None:
                call.held.close()
            if runner.tasks is not None:
                runner.tasks.pop(request.id, None)

    async def _intercept(self, call: ServerCall, cx: Context, runner: Runner) -> Any:
        has_succeeded = False
        if call.permit is not None:
            await call.permit.begin_interception()
        async with contextlib.AsyncExitStack() as stack:
            for interceptor in self.interceptors:
                manager = interceptor(self.path, cx)
                if isinstance(manager, AbstractContextManager):
                    stack.enter_context(manager)
                else:
                    await stack.enter_async_context(runner.adapt(manager, call.request))
            if call.permit is not None:
                call.permit.end_interception(self.destination is not None and not self.destination.may_be_partial)

            response = await self._handle(call, cx, runner)
            # An interceptor may hold a lock that protects these arrays.
            if _device.in_use and self.chunked is None:
                await self._to_host(call, runner)
            self._prepare(call.copy_result)
            has_succeeded = True
        if not has_succeeded:
            raise RuntimeError("an interceptor has suppressed an exception, so the call has no result")
        return response

    async def _handle(self, call: ServerCall, cx: Context, runner: Runner) -> Any:
        """What interceptors enclose. Returns the message of the response, which may have left through `call.sender`."""
        has_succeeded = False
        permit = call.permit
        try:
            message: Any = call.request.message
            if self.chunked is not None and not message:
                message = await self.chunked.receive(self.destination, call, runner, self.is_async)
            elif self.destination is not None:
                await self.destination.receive_whole(call, runner)
            elif self.decode_item is not None and (messages := call.request.take_messages()):
                message = Requests(messages, self.decode_item, permit)
            elif self.decode is not None:
                message = self.decode(message)

            if permit is not None and self.destination is None:
                await permit.enter()
            result = self.function(message, call if self.takes_call else cx)
            if self.is_async and (not self.server_streaming or inspect.isawaitable(result)):
                result = await (result if permit is None else permit.run(result))
            if call.reading is not None:
                call.take_block(await runner.wait(call.reading))
            if permit is not None:
                permit.confirm()
            has_succeeded = True
        finally:
            # This happens before an interceptor releases its lock. A result that cannot leave poisons nothing.
            if self.destination is not None:
                self.destination.settle(call, has_succeeded)

        if self.server_streaming:
            return await self._stream(result, call, runner)
        response = result if self.encode is None else self._prepare(self.encode, result, call)
        if self.chunked is not None:
            self._prepare(call.outgoing)
            await self.chunked.copy_or_send(response, call, runner, self.is_async, bool(self.interceptors))
        return response

    async def _stream(self, result: Any, call: ServerCall, runner: Runner) -> None:
        result = _arrow.with_schema(result)
        items: Any = aiter(result) if self.is_async and isinstance(result, AsyncIterable) else iter(result)
        iterator: Any = items if self.is_async and isinstance(items, AsyncIterable) else as_async(items)

        encode = self.encode
        assert encode is not None

        await self._to_host(call, runner)
        send = call.open().send_at_once
        permit = call.permit
        try:
            async for item in iterator if permit is None else Paced(iterator, permit):
                try:
                    message: Encoded
                    if not isinstance(item, WITH_ATTACHMENTS):
                        message = encode(item, call)
                    elif self.is_async and isinstance(item, File):
                        message = await item._for_reading_on_loop()
                    else:
                        message = call.detach(encode_item(lambda it: encode(it, call), item))
                except Exception as error:
                    raise self._unsendable(error) from None
                if _device.in_use and item_has_devices(message):
                    message = await runner.transfer(item_to_host(message, self.is_async, call.check_awaited))

                try:
                    sending = send(message)
                except Exception as error:
                    raise self._unsendable(error) from None
                # That has made a copy, and the generator may want to resize or close this memory.
                del message
                if permit is not None:
                    permit.leave()
                if sending is not None and not await runner.wait(sending):
                    raise Cancelled("nobody reads the stream any more")
        finally:
            if inspect.isasyncgen(iterator):
                await iterator.aclose()
            if inspect.isgenerator(items):
                items.close()

    async def _to_host(self, call: ServerCall, runner: Runner) -> None:
        if call.has_devices():
            await runner.transfer(call.to_host(self.is_async))

    def _prepare(self, step: Callable[..., T], *arguments: Any) -> T:
        """Runs a step that prepares a result for the wire. The paths of small calls have this inline."""
        try:
            return step(*arguments)
        except Exception as error:
            raise self._unsendable(error) from None

    def _unsendable(self, error: Exception) -> RpcError:
        """What the caller learns if the handler has succeeded, and encoding its result has raised `error`."""
        if isinstance(error, RpcError):
            return error
        if isinstance(error, FileNotFoundError):
            return self._missing(error)
        if isinstance(error, Malformed):
            return bad_response(f"the result cannot be sent: {error}")
        # The text may come from the program's serializers, and so may have secrets.
        log.error("the result of %s cannot be sent", self.path, exc_info=error)
        name = type(error).__name__
        return bad_response(f"the result cannot be sent: the server's log has the {name} of its encoding")

    def _missing(self, error: FileNotFoundError) -> RpcError:
        # Any caller can ask for a file that does not exist, so this must not fill the log by default.
        log.info("the handler of %s has not found a file", self.path, exc_info=error)
        return not_found()

    def _failure(self, error: BaseException) -> tuple[int, str, _metadata.Entries]:
        """What the caller learns. The text of an unexpected exception may have secrets, so it goes only to the log."""
        if isinstance(error, asyncio.CancelledError):
            error = Cancelled("the handler was cancelled")
        if isinstance(error, FileNotFoundError):
            error = self._missing(error)
        if isinstance(error, RpcError) and isinstance(error.code, int) and error.code.bit_length() < 32:
            try:
                text = error.message[:_MAX_ERROR_TEXT].encode(errors="replace").decode()
                return error.code, text, _metadata.encode(error.metadata)
            except (TypeError, UnicodeError) as mistake:
                error = mistake
        log.error("the handler of %s has raised", self.path, exc_info=error)
        return INTERNAL, f"the handler has raised {type(error).__name__}: the server's log has the traceback", []
