"""The channel for asyncio."""

import asyncio
import functools
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine, Iterable, Iterator
from typing import Any, ParamSpec, Self, TypeAlias, TypeVar, Unpack, cast, overload

from .. import _native
from .._arrays import _device
from .._codec._method import Method
from .._codec._stream_items import Attached, Decoder, Encoded, encode_items, raw_message
from .._core import _sans_io
from .._core._errors import RpcError
from .._core._file import File
from .._core._reactor import finish
from .._core._tracebacks import releasing_arrays
from .._payload._current_call import is_detached, parent
from .._payload._options import CALL_OPTIONS, PLAIN_OPTIONS, STREAM_OPTIONS, CallOptions, Prepared, StreamOptions
from .._payload._received import Reply, unpack_response
from ._async_stream import AsyncStream, send_all
from ._base_channel import Caller, Producer, not_a_message
from ._binding import Binding, Proxy
from ._cluster import ServerInfo, to_servers
from ._interceptors import NO_INTERCEPTION, Interception

P = ParamSpec("P")
T = TypeVar("T")

_RawItems: TypeAlias = Iterable[bytes | Attached[bytes] | File] | AsyncIterable[bytes | Attached[bytes] | File]


class AsyncChannel(Caller):
    """Carries calls of asyncio to a server, to a list of its replicas, or to a cluster such as "dns://store:8000".

    The first call connects it, and it reconnects by itself, also in a forked child. Any number of loops may use it.
    Cancelling a task cancels its call. `ChannelOptions` describes the keyword arguments.
    """

    async def call(self, method: str, message: bytes = b"", **options: Unpack[CallOptions]) -> Reply[bytes]:
        """Calls "package.Service/Method" with a serialized message."""
        native = self._native or self._reopen()
        if type(message) is not bytes:
            raise not_a_message(message)
        interception = NO_INTERCEPTION
        if self._hooks is not None:
            options, interception = self._hooks.begin(native, method, options, self._settings.timeout)
        try:
            if not options or PLAIN_OPTIONS.issuperset(options):
                body, parts, route = await finish(native.call(method, message, options, parent()))
                reply = Reply(body, None if parts is None else unpack_response(parts, None), route)
            else:
                with releasing_arrays:
                    reply = await self._call(native, method, message, options)
        except BaseException as error:
            interception.end(error)
            raise
        if interception is not NO_INTERCEPTION:
            interception.end()
        return reply

    async def _call(self, native: _native.Channel, method: str, message: bytes, options: CallOptions) -> Reply[bytes]:
        """A call with arrays or files."""
        prepared = Prepared(options, CALL_OPTIONS)
        if prepared.into or (_device.in_use and prepared.has_devices()):
            return await _sans_io.run_async(self._exchange(method, message, prepared))
        body, parts, route = await finish(native.call(method, message, prepared, parent()))
        return Reply(body, unpack_response(parts, prepared, body), route)

    async def upload(self, method: str, messages: _RawItems, **options: Unpack[CallOptions]) -> Reply[bytes]:
        """Streams serialized messages to a method that answers with one."""
        with releasing_arrays:
            return await self._upload(method, encode_items(raw_message, messages), options)

    def open(
        self, method: str, message: bytes | _RawItems = b"", **options: Unpack[StreamOptions]
    ) -> AsyncStream[bytes]:
        """Calls a method that streams serialized messages. If the client streams too, `message` is an iterable."""
        request = message if isinstance(message, bytes) else encode_items(raw_message, message)
        with releasing_arrays:
            return self._open(method, request, _native.Unread.read, cast(CallOptions, options))

    async def _upload(self, method: str, requests: AsyncIterator[Encoded], options: CallOptions) -> Reply[bytes]:
        producer = Producer()
        call = self._hooked(method, producer.messages, options)
        sending = asyncio.create_task(send_all(requests, producer))
        try:
            return await _sans_io.run_async(call)
        except RpcError:
            producer.raise_error()
            raise
        finally:
            sending.cancel()

    def _open(
        self,
        method: str,
        request: bytes | AsyncIterator[Encoded],
        decode: Decoder[T],
        options: CallOptions,
    ) -> AsyncStream[T]:
        return self._opening(method, options, functools.partial(self._new_stream, method, request, decode))

    def _new_stream(
        self,
        method: str,
        request: bytes | AsyncIterator[Encoded],
        decode: Decoder[T],
        native: _native.Channel,
        options: CallOptions,
        interception: Interception,
    ) -> AsyncStream[T]:
        prepared = Prepared(options, STREAM_OPTIONS, is_deferred=True)
        # The call starts at the first read, which may come after the end of a `detached` block.
        inherits = not is_detached()

        def start(request: bytes | _native.Receiver) -> _native.Op:
            return native.open(method, request, prepared, parent() if inherits else None)

        async def stage() -> None:
            await _sans_io.run_async(self._stage(prepared, parent() if inherits else None, streams=True))

        stream = AsyncStream(start, request, decode)
        stream._call.interception = interception
        if prepared.has_devices():
            stream._call.stage = stage
        return stream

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
    @overload
    def bind(self, method: Callable[P, T], **options: Unpack[CallOptions]) -> Callable[P, T]: ...
    def bind(self, method: Callable[..., Any] | str, **options: Unpack[CallOptions]) -> Callable[..., Any]:
        """Returns an async function that calls a method of a `Service` on the server, with these options.

        A name such as "demo.Model/scale" also works for methods that do not stream. Pass all arguments by name then.
        A method of a proxy keeps the proxy's other options.
        """
        return self._bind(Binding(self, method, options))

    def stream(self, method: str, **options: Unpack[StreamOptions]) -> Callable[..., AsyncStream[Any]]:
        """Like `bind`, for the name of a method that streams. Pass all arguments by name."""
        return self._bind(Binding(self, method, cast(CallOptions, options), is_stream=True))

    def proxy(self, interface: Callable[..., T], name: str, **options: Unpack[CallOptions]) -> T:
        """An object that calls the typed service `name`, with the public methods of a class or a `Protocol`.

        Methods that do not stream are awaited, so a type checker needs them to be `async def` in the class.
        A call sends the class's default arguments. Write `...` as the default to leave one to the server.
        """
        return cast(T, Proxy(self.bind, interface, name, options))

    def _bind(self, binding: Binding) -> Callable[..., Any]:
        async def remote(*args: Any, **kwargs: Any) -> Any:
            with releasing_arrays:
                return await self._invoke(binding, args, kwargs)

        def stream(*args: Any, **kwargs: Any) -> AsyncStream[Any]:
            with releasing_arrays:
                return self._invoke_stream(binding, args, kwargs)

        function = stream if binding.is_stream else remote
        vars(function)["_ucrpc_binding"] = binding
        return function

    async def _invoke(self, binding: Binding, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        if binding.uploads:
            items, options = binding.encode_upload(args, kwargs)
            requests = encode_items(binding.encode_request, items)
            return binding.result_of(await self._upload(binding.path, requests, options))

        call = binding.start(args, kwargs)
        if isinstance(call, tuple):
            return binding.decode(await finish(call[0]), call[1])
        return await _sans_io.run_async(call)

    def _invoke_stream(self, binding: Binding, args: tuple[Any, ...], kwargs: dict[str, Any]) -> AsyncStream[Any]:
        if binding.uploads:
            items, options = binding.encode_upload(args, kwargs)
            return self._open(binding.path, encode_items(binding.encode_request, items), binding.decode_item, options)
        message, options = binding.encode_opening(args, kwargs)
        return self._open(binding.path, message, binding.decode_item, options)

    async def connect(self) -> None:
        """Waits until a connection is open that uses the fastest transport of both sides.

        Without this, the first calls to an `auto://` address may travel over TCP.
        """
        await finish(self._with_token().connected())

    async def servers(self) -> list[ServerInfo]:
        """Returns the servers that the channel's list has now, whether they can be reached or not, sorted by address.

        This waits for the first list, within the channel's timeout. It raises `Unavailable` while the list has no
        server or cannot be read, although calls then go on to the servers that the channel knows.
        """
        return to_servers(await finish(self._with_token().servers()))

    async def close(self, *, cancel: bool = False) -> None:
        """Refuses further calls. The connections close when the calls and streams in flight have ended.

        With `cancel`, those calls and streams raise `Cancelled` in every task, and their handlers are cancelled. This
        does not wait for them, so the arrays of a call are free only when that call has raised. It also works after an
        earlier `close`. The end of an `async with` block closes without `cancel`. A server that has this channel as its
        `fallback` goes on relaying.
        """
        self._close(cancel)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._close()
