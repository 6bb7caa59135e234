"""The channel for asyncio."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, ParamSpec, Self, TypeVar, Unpack, overload

from . import _native
from ._caller import Binding, Caller, Producer, parent
from ._errors import Cancelled, RpcError
from ._options import CALL_OPTIONS, STREAM_OPTIONS, CallOptions, Prepared
from ._reactor import finish
from ._received import Received, Reply, unpack_response
from ._service import Method

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


async def _send_all(requests: AsyncIterator[bytes], producer: Producer) -> None:
    try:
        async for request in requests:
            if not await finish(producer.sender.send(request)):
                return
        producer.sender.finish()
    except Exception as error:
        producer.fail(error)
    except BaseException as error:
        producer.fail(error)
        raise


class AsyncStream(Received, AsyncIterator[T_co]):
    """The messages that a server streams. If the stream breaks off, reading raises an `RpcError`.

    The call starts with `async with` or the first read. From then on, `metadata`, `arrays` and `views` are those of the
    response that opened the stream. Closing or dropping it cancels the call.
    """

    def __init__(
        self,
        start: Callable[[bytes | _native.Receiver], _native.Op],
        request: bytes | AsyncIterator[bytes],
        decode: Callable[[bytes], T_co],
    ):
        self._start = start
        self._request: bytes | AsyncIterator[bytes] | None = request
        self._decode = decode
        self._contents = None
        self._messages: _native.Receiver | None = None
        self._producer: Producer | None = None
        self._sending: asyncio.Task[None] | None = None
        self._is_reading = False

    async def _open(self) -> None:
        request, self._request = self._request, None
        if request is None:
            return
        if isinstance(request, bytes):
            self._messages, parts = await finish(self._start(request))
        else:
            self._producer = Producer()
            self._messages, parts = await finish(self._start(self._producer.messages))
            self._sending = asyncio.create_task(_send_all(request, self._producer))
        self._contents = unpack_response(parts, None)

    async def __anext__(self) -> T_co:
        if self._is_reading:
            raise RuntimeError("another task is reading this stream")
        self._is_reading = True
        try:
            if self._request is not None:
                await self._open()
            message = None if self._messages is None else await finish(self._messages.next())
        except RpcError:
            self._close()
            if self._producer is not None:
                self._producer.raise_error()
            raise
        except asyncio.CancelledError:
            if self._messages is None:
                # Otherwise the next read would take a stream that has never opened for a complete one.
                self._start = _never_opened
                self._request = b""
            raise
        finally:
            self._is_reading = False
        if message is None:
            self._close()
            raise StopAsyncIteration
        return self._decode(message)

    def _close(self) -> None:
        self._request = None
        if self._messages is not None:
            self._messages.close()
        sending, self._sending = self._sending, None
        if sending is not None and not sending.get_loop().is_closed():
            # The garbage collector may run this on any thread.
            sending.get_loop().call_soon_threadsafe(sending.cancel)

    async def aclose(self) -> None:
        """Cancels the call unless it has ended."""
        self._close()

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._close()

    def __del__(self) -> None:
        self._close()


def _never_opened(request: object) -> _native.Op:
    raise Cancelled("the stream was cancelled while it opened")


class AsyncChannel(Caller):
    """Carries calls of asyncio to a server, to a list of its replicas, or to a cluster such as "dns://store:8000".

    The first call connects it, and it reconnects by itself, also in a forked child. Any number of loops may use it.
    Cancelling a task cancels its call. `ChannelOptions` describes the keyword arguments.
    """

    async def call(self, method: str, message: bytes = b"", **options: Unpack[CallOptions]) -> Reply[bytes]:
        """Calls "package.Service/Method" with a serialized message."""
        native = self._native or self._reopen()
        if type(message) is not bytes:
            raise TypeError(f"the message must be bytes, not {type(message).__name__}: arrays go into send=")
        if not options:
            body, parts = await finish(native.call(method, message, None, parent()))
            return Reply(body, None if parts is None else unpack_response(parts, None))
        prepared = Prepared(options, CALL_OPTIONS)
        body, parts = await finish(native.call(method, message, prepared, parent()))
        return Reply(body, unpack_response(parts, prepared.into))

    async def _upload(self, method: str, requests: AsyncIterator[bytes], options: CallOptions) -> Reply[bytes]:
        native = self._native or self._reopen()
        prepared = Prepared(options, CALL_OPTIONS)
        producer = Producer()
        op = native.call(method, producer.messages, prepared, parent())
        sending = asyncio.create_task(_send_all(requests, producer))
        try:
            body, parts = await finish(op)
        except RpcError:
            producer.raise_error()
            raise
        finally:
            sending.cancel()
        return Reply(body, unpack_response(parts, prepared.into))

    def _open(
        self, method: str, request: bytes | AsyncIterator[bytes], decode: Callable[[bytes], T], options: CallOptions
    ) -> AsyncStream[T]:
        native = self._native or self._reopen()
        prepared = Prepared(options, STREAM_OPTIONS, is_deferred=True)
        return AsyncStream(lambda request: native.open(method, request, prepared, parent()), request, decode)

    @overload
    def bind(
        self, method: Method[P, Coroutine[Any, Any, T]], **options: Unpack[CallOptions]
    ) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def bind(  # type: ignore[overload-overlap]
        self, method: Method[P, Iterator[T] | AsyncIterator[T]], **options: Unpack[CallOptions]
    ) -> Callable[P, AsyncStream[T]]: ...
    @overload
    def bind(self, method: Method[P, T], **options: Unpack[CallOptions]) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def bind(self, method: str, **options: Unpack[CallOptions]) -> Callable[..., Coroutine[Any, Any, Any]]: ...
    def bind(self, method: Method[..., Any] | str, **options: Unpack[CallOptions]) -> Callable[..., Any]:
        """Returns an async function that calls a method of a `Service` on the server, with these options.

        A name such as "demo.Model/scale" also works for methods that do not stream. Pass all arguments by name then.
        """
        binding = Binding(method, options)

        async def remote(*args: Any, **kwargs: Any) -> Any:
            message, options = binding.encode(args, kwargs)
            return binding.decode(await self.call(binding.path, message, **options))

        def stream(*args: Any, **kwargs: Any) -> AsyncStream[Any]:
            message, options = binding.encode(args, kwargs)
            return self._open(binding.path, message, binding.decode_item, options)

        return stream if binding.is_stream else remote

    async def connect(self) -> None:
        """Waits until a connection is open that uses the fastest transport of both sides.

        Without this, the first calls to an `auto://` address may travel over TCP.
        """
        await finish((self._native or self._reopen()).connected())

    async def close(self) -> None:
        """Refuses further calls. The connections close when the calls and streams in flight have ended."""
        self._close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._close()
