"""The blocking channel."""

import contextvars
import copy
import functools
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from typing import Any, ParamSpec, Self, TypeVar, Unpack, cast, overload

from .. import _native
from .._arrays import _device, _layout, _ndarrays
from .._codec._method import Method
from .._codec._stream_items import Attached, Decoder, Encoded, encode_item, raw_message, with_attachment
from .._core import _sans_io
from .._core._errors import RpcError
from .._core._file import File, for_writing
from .._core._futures import Started
from .._core._sans_io import Steps
from .._core._threads import start_thread
from .._core._tracebacks import release_arrays, releasing_arrays
from .._payload._current_call import parent
from .._payload._options import CALL_OPTIONS, PLAIN_OPTIONS, STREAM_OPTIONS, CallOptions, Prepared, StreamOptions
from .._payload._outgoing import item_has_devices, item_to_host
from .._payload._received import Answered, Contents, Reply, Route, unpack_response
from ._base_channel import Caller, Producer, claim_for, not_a_message
from ._binding import Binding, Proxy
from ._cluster import ServerInfo, to_servers
from ._interceptors import NO_INTERCEPTION, Interception

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_encode_raw = functools.partial(encode_item, raw_message)


class Stream(Answered, Iterator[T_co]):
    """The messages that a server streams. If the stream breaks off, reading raises an `RpcError`.

    Closing or dropping it cancels the call. Its properties are those of the response that opened it.
    A closed stream has no more items, and a failed one raises at each read. In a forked child, it raises `Unavailable`.
    A message with an attachment fails the stream with `FailedPrecondition`, unless `with_attachments` or `write_to`
    reads it.
    """

    def __init__(
        self,
        messages: _native.Receiver,
        contents: Contents | None,
        decode: Decoder[T_co],
        producer: Producer | None,
        route: Route | None = None,
        interception: Interception = NO_INTERCEPTION,
    ):
        self._messages = messages
        self._contents = contents
        self._decode = decode
        self._producer = producer
        self._route = route
        self._interception = interception
        # The native stream wakes only its last reader.
        self._reading = threading.Lock()

    def __next__(self) -> T_co:
        try:
            # In a forked child this raises, whereas the lock might stay taken for ever.
            ready = self._messages.ready()
            with self._reading:
                ready.wait()
                message = self._messages.pop()
        except RpcError as error:
            self._end(error)
            raise
        if message is None:
            self._end(None)
            raise StopIteration

        value = self._decode(message)
        if message.has_attachment:
            self._end(refusal := self._messages.refuse_attachment())
            raise refusal
        return value

    def _end(self, error: RpcError | None) -> None:
        self._interception.end(error)
        if error is not None and self._producer is not None:
            self._producer.raise_error()

    def with_attachments(self) -> "Stream[tuple[T_co, memoryview]]":
        """Returns a view of this stream that gives each message with its attachment, which is like `attachment`."""
        view: Stream[Any] = copy.copy(self)
        view._decode = functools.partial(with_attachment, self._decode)
        return view

    def write_to(self, file: File) -> int:
        """Writes the attachments of all remaining messages to `file`, and returns the number of their bytes.

        The messages themselves are dropped, so one with content and no attachment raises `FailedPrecondition`. If this
        raises after it has begun, the call is cancelled, and each further read raises. Closing the stream before its
        end makes this raise `Cancelled`.
        """
        try:
            writing = self._messages.write_to(for_writing(file))
            with self._reading:
                written: int = writing.wait()
        except RpcError as error:
            self._end(error)
            raise
        self._end(None)
        return written

    def close(self) -> None:
        """Cancels the call unless it has ended. Any thread may do this."""
        try:
            # A reader that waits would otherwise take the closing for the stream's end, and report a success.
            self._interception.cancel()
        finally:
            self._messages.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def _produce(requests: Iterator[Encoded], producer: Producer) -> None:
    """Sends requests from a thread of their own, so that an iterator that blocks delays no reply and no deadline."""

    def send(request: Encoded) -> bool:
        if _device.in_use and item_has_devices(request):
            request = _sans_io.run(item_to_host(request, is_async=False))
        return (sending := producer.sender.send_at_once(request)) is None or bool(sending.wait())

    def send_all() -> None:
        try:
            _device.inherit_streams(streams, device)
            if all(map(send, requests)):
                producer.sender.finish()
        except BaseException as error:
            producer.fail(error)

    context, streams, device = contextvars.copy_context(), _device.current_streams(), _device.current_index()
    start_thread("ucrpc-send", lambda: context.run(send_all))


def _start(binding: Binding, /, *args: Any, **kwargs: Any) -> Started:
    """Takes the arguments of a future."""
    call = binding.start(args, kwargs, is_deferred=True)
    return _result_of(*call, binding) if isinstance(call, tuple) else call, binding.has_deadline


def _result_of(op: _native.Op, prepared: Prepared | None, binding: Binding) -> Steps[Any]:
    return binding.decode((yield op), prepared)


def _snapshots(options: CallOptions) -> CallOptions:
    """Copies what a call sends, so that its caller may change that while the call runs."""
    copied = options.copy()
    if (send := options.get("send")) is not None:
        copied["send"] = {name: _ndarrays.snapshot(it) for name, it in _ndarrays.to_arrays(send).items()}
    if isinstance(attachment := options.get("attachment"), File):
        copied["attachment"] = attachment._read_now()
    elif attachment is not None:
        copied["attachment"] = _ndarrays.snapshot(_ndarrays.to_arrays({_layout.PLAIN: attachment})[_layout.PLAIN])
    return copied


class Channel(Caller):
    """Carries blocking calls to a server, to a list of its replicas, or to a cluster such as "dns://store:8000".

    The first call connects it, and it reconnects by itself, also in a forked child. Any thread may use it. Ctrl-C
    cancels a call. Wrong arguments raise `TypeError` or `ValueError`. `ChannelOptions` describes the keyword arguments.

    A pickle of it has its settings, including `credentials`, `interceptors` and the paths of `tls`. Under gevent, a
    call blocks the other greenlets of its thread, so use gevent's thread pool there, instead of `ucrpc.future`.
    """

    _may_block = True

    def call(self, method: str, message: bytes = b"", **options: Unpack[CallOptions]) -> Reply[bytes]:
        """Calls "package.Service/Method" with a serialized message."""
        native = self._native or self._reopen()
        if type(message) is not bytes:
            raise not_a_message(message)
        interception = NO_INTERCEPTION
        if self._hooks is not None:
            options, interception = self._hooks.begin(native, method, options, self._settings.timeout)
        try:
            if not options or PLAIN_OPTIONS.issuperset(options):
                body, parts, route = native.call(method, message, options, parent()).wait()
                reply = Reply(body, None if parts is None else unpack_response(parts, None), route)
            else:
                with releasing_arrays:
                    reply = self._call(native, method, message, options)
        except BaseException as error:
            interception.end(error)
            raise
        if interception is not NO_INTERCEPTION:
            interception.end()
        return reply

    def _call(self, native: _native.Channel, method: str, message: bytes, options: CallOptions) -> Reply[bytes]:
        """A call with arrays or files."""
        prepared = Prepared(options, CALL_OPTIONS)
        if _device.in_use and prepared.has_devices():
            return _sans_io.run(self._exchange(method, message, prepared))

        claim = claim_for(prepared.into, prepared) if prepared.into else None
        try:
            if claim is not None and claim.is_waiting:
                _sans_io.run(self._wait_for(claim, prepared))
            body, parts, route = native.call(method, message, prepared, parent()).wait()
            return Reply(body, unpack_response(parts, prepared, body), route)
        finally:
            if claim is not None:
                claim.release()

    def _starter(self, function: object) -> Callable[..., Started] | None:
        """The way in which `future` starts a method of this channel."""
        return self._start_call if function is Channel.call else None

    def _start_call(self, method: str, message: bytes = b"", **options: Unpack[CallOptions]) -> Started:
        if type(message) is not bytes:
            raise not_a_message(message)
        is_kept = PLAIN_OPTIONS.issuperset(options) or options.get("lend")
        return self._hooked(method, message, options if is_kept else _snapshots(options)), self._has_deadline(options)

    def upload(
        self, method: str, messages: Iterable[bytes | Attached[bytes] | File], **options: Unpack[CallOptions]
    ) -> Reply[bytes]:
        """Streams serialized messages to a method that answers with one. Another thread iterates over them."""
        with releasing_arrays:
            return self._upload(method, map(_encode_raw, messages), options)

    def open(
        self,
        method: str,
        message: bytes | Iterable[bytes | Attached[bytes] | File] = b"",
        **options: Unpack[StreamOptions],
    ) -> Stream[bytes]:
        """Calls a method that streams serialized messages. If the client streams too, `message` is an iterable."""
        request = message if isinstance(message, bytes) else map(_encode_raw, message)
        with releasing_arrays:
            return self._open(method, request, _native.Unread.read, cast(CallOptions, options))

    def _upload(self, method: str, requests: Iterator[Encoded], options: CallOptions) -> Reply[bytes]:
        producer = Producer()
        try:
            return _sans_io.run(self._hooked(method, producer.messages, options, lambda: _produce(requests, producer)))
        except RpcError:
            producer.raise_error()
            raise
        finally:
            producer.messages.close()

    def _open(
        self, method: str, request: bytes | Iterator[Encoded], decode: Decoder[T], options: CallOptions
    ) -> Stream[T]:
        return self._opening(method, options, functools.partial(self._new_stream, method, request, decode))

    def _new_stream(
        self,
        method: str,
        request: bytes | Iterator[Encoded],
        decode: Decoder[T],
        native: _native.Channel,
        options: CallOptions,
        interception: Interception,
    ) -> Stream[T]:
        prepared = Prepared(options, STREAM_OPTIONS)
        if prepared.has_devices():
            _sans_io.run(self._stage(prepared, parent(), streams=True))

        if isinstance(request, bytes):
            messages, parts, route = native.open(method, request, prepared, parent()).wait()
            return Stream(messages, unpack_response(parts, None), decode, None, route, interception)
        producer = Producer()
        _produce(request, producer)
        try:
            messages, parts, route = native.open(method, producer.messages, prepared, parent()).wait()
        finally:
            producer.messages.close()
        return Stream(messages, unpack_response(parts, None), decode, producer, route, interception)

    @overload
    def bind(self, method: Method[P, Coroutine[Any, Any, T]], **options: Unpack[CallOptions]) -> Callable[P, T]: ...
    @overload
    def bind(
        self, method: Method[P, Iterator[T] | AsyncIterator[T]], **options: Unpack[CallOptions]
    ) -> Callable[P, Stream[T]]: ...
    @overload
    def bind(self, method: Method[P, T], **options: Unpack[CallOptions]) -> Callable[P, T]: ...
    @overload
    def bind(self, method: str, **options: Unpack[CallOptions]) -> Callable[..., Any]: ...
    @overload
    def bind(self, method: Callable[P, T], **options: Unpack[CallOptions]) -> Callable[P, T]: ...
    def bind(self, method: Callable[..., Any] | str, **options: Unpack[CallOptions]) -> Callable[..., Any]:
        """Returns a function that calls a method of a `Service` on the server, with these options.

        A name such as "demo.Model/scale" also works for methods that do not stream. Pass all arguments by name then.
        A method of a proxy keeps the proxy's other options. The function returns only the result, without metadata.
        As with `functools.partial`, each call sees what the dictionaries of `metadata` and `into` have by then.
        """
        return self._bind(Binding(self, method, options))

    def stream(self, method: str, **options: Unpack[StreamOptions]) -> Callable[..., Stream[Any]]:
        """Like `bind`, for the name of a method that streams. Pass all arguments by name."""
        return self._bind(Binding(self, method, cast(CallOptions, options), is_stream=True))

    def proxy(self, interface: Callable[..., T], name: str, **options: Unpack[CallOptions]) -> T:
        """An object that calls the typed service `name`, with the public methods of a class or a `Protocol`.

        It takes the options of `bind`. All its methods block, and `ucrpc.future` starts one without waiting.
        A call sends the class's default arguments. Write `...` as the default to leave one to the server.
        """
        return cast(T, Proxy(self.bind, interface, name, options))

    def _bind(self, binding: Binding) -> Callable[..., Any]:
        def remote(*args: Any, **kwargs: Any) -> Any:
            # Unlike `with`, this costs nothing unless the call fails.
            try:
                return self._invoke(binding, args, kwargs)
            except BaseException as error:
                release_arrays(error)
                raise

        vars(remote)["_ucrpc_binding"] = binding
        if not (binding.is_stream or binding.uploads):
            vars(remote)["_ucrpc_start"] = functools.partial(_start, binding)
        return remote

    def _invoke(self, binding: Binding, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        if binding.uploads:
            items, options = binding.encode_upload(args, kwargs)
            requests = map(functools.partial(encode_item, binding.encode_request), items)
            if binding.is_stream:
                return self._open(binding.path, requests, binding.decode_item, options)
            return binding.result_of(self._upload(binding.path, requests, options))
        if binding.is_stream:
            message, options = binding.encode_opening(args, kwargs)
            return self._open(binding.path, message, binding.decode_item, options)

        call = binding.start(args, kwargs)
        if isinstance(call, tuple):
            return binding.decode(call[0].wait(), call[1])
        return _sans_io.run(call)

    def connect(self) -> None:
        """Waits until a connection is open that uses the fastest transport of both sides.

        Without this, the first calls to an `auto://` address may travel over TCP.
        """
        self._with_token().connected().wait()

    def servers(self) -> list[ServerInfo]:
        """Returns the servers that the channel's list has now, whether they can be reached or not, sorted by address.

        This waits for the first list, within the channel's timeout. It raises `Unavailable` while the list has no
        server or cannot be read, although calls then go on to the servers that the channel knows.
        """
        return to_servers(self._with_token().servers().wait())

    def close(self, *, cancel: bool = False) -> None:
        """Refuses further calls. The connections close when the calls and streams in flight have ended.

        With `cancel`, those calls and streams raise `Cancelled` in every thread, and their handlers are cancelled. This
        does not wait for them, so the arrays of a call are free only when that call has raised. It also works after an
        earlier `close`. The end of a `with` block closes without `cancel`. A server that has this channel as its
        `fallback` goes on relaying.
        """
        self._close(cancel)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
