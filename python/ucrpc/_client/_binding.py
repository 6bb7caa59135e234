"""The caller's side of a `Service`: bound functions and proxies."""

import math
import time
import types
from collections.abc import Callable, Mapping
from typing import Any, cast

from .. import _native
from .._arrays import _arrow, _device, _layout, _ndarrays
from .._arrays._dtypes import Array
from .._arrays._layout import Malformed
from .._codec._arguments import ARGUMENTS, TypedSignature, UnknownSignature
from .._codec._decorators import signature_of
from .._codec._method import Method, public_methods
from .._codec._stream_items import Encoded
from .._core import _errno
from .._core._errors import Unimplemented, bad_request, bad_response
from .._core._file import File
from .._core._sans_io import Steps
from .._payload import _chunked
from .._payload._chunked import SUFFIX, Writer
from .._payload._current_call import parent
from .._payload._incoming import Incoming
from .._payload._options import (
    CALL_OPTIONS,
    PAYLOAD_OPTIONS,
    PLAIN_OPTIONS,
    STREAM_OPTIONS,
    CallOptions,
    Prepared,
    check_names,
)
from .._payload._outgoing import Outgoing
from .._payload._received import Reply, Response, receive_response, unpack_response
from .._payload._targets import by_path, to_targets
from ._base_channel import Caller
from ._hooks import Hooks

_UNKNOWN = UnknownSignature()

# More bytes or more arrays than this travel in pieces.
_MAX_WHOLE_BYTES = 64 << 20
_MAX_WHOLE_ARRAYS = 10_000
# Seconds until a server that has refused pieces is asked again. A cluster counts each refusal as a failure.
_ASK_AGAIN = 10.0


def _needs_chunks(spans: _native.Spans) -> bool:
    """Arrays of `freeze` or a `Region` travel without a copy if they fit into one frame."""
    if spans.size > _native.MAX_FRAME - _MAX_WHOLE_BYTES or len(spans) > _MAX_WHOLE_ARRAYS:
        return True
    return spans.size > _MAX_WHOLE_BYTES and not all(map(_ndarrays.is_native, spans.arrays.values()))


def _name_tensor(error: TypeError, arguments: dict[str, Any]) -> None:
    """If the error is about a tensor, this adds its path, which the encoder does not know."""
    try:
        _ndarrays.to_arrays({path: it for path, it in by_path(arguments).items() if hasattr(it, "__dlpack__")})
    except Exception as named:
        if str(named).endswith(str(error)):
            error.args = named.args


class _Declared(Method[..., Any]):
    """A method of a proxy's class. It is never called."""

    def __init__(self, path: str, function: Callable[..., Any]):
        super().__init__(path, function)
        self.signature = cast(TypedSignature, self._signature)
        self.has_defaults = any(it.default is not it.empty for it in signature_of(function).parameters.values())


class Binding:
    """Turns the arguments of a bound function into a call, and the reply into its result."""

    def __init__(self, caller: Caller, method: Callable[..., Any] | str, options: CallOptions, is_stream: bool = False):
        if isinstance(earlier := getattr(method, "_ucrpc_binding", None), Binding):
            method = earlier._method
            options = earlier._given | options
            is_stream = earlier.is_stream
        if not isinstance(method, Method | str):
            raise TypeError(
                "bind takes a function with the decorator Service.method, a proxy's, or a name like demo.Model/scale"
            )

        self._caller = caller
        self._method: Method[..., Any] | str = method
        self._given: CallOptions = options
        self.path = method if isinstance(method, str) else method._path
        self._signature = _UNKNOWN if isinstance(method, str) else method._signature
        self.is_stream: bool = is_stream or self._signature.is_stream
        self.uploads = self._signature.upload is not None
        check_names(options, (STREAM_OPTIONS if self.is_stream else CALL_OPTIONS) - PAYLOAD_OPTIONS)

        self._options = options.copy()
        fills_file = isinstance(options.get("into"), File)
        # `to_targets` refuses a buffer without a name, because a result has no plain attachment.
        self._into = cast(
            Mapping[str, _ndarrays.ArrayLike] | None, None if fills_file else self._options.pop("into", None)
        )
        # `into` may name `bytes` of the result, and a file must refuse them, so they travel as arrays then.
        self._packs = options.get("into") is None
        self._lends = self._options.pop("lend", False)
        # The class of a proxy need not be the server's, so its defaults may be others.
        self._declared = method.signature if isinstance(method, _Declared) and method.has_defaults else None

        # Pieces change retries and the order of calls, so a program must have asked for them in one of these ways.
        exceeds_frames = caller._settings.max_message > _native.MAX_FRAME
        may_use_chunks = exceeds_frames or isinstance(self._signature, TypedSignature)
        # No checksum covers the messages of a stream, which pieces are. Neither do they have a place for a file.
        self._chunks_from = 0.0 if may_use_chunks and not (options.get("checksum") or fills_file) else math.inf
        self._may_get_huge = exceeds_frames and self._signature.may_return_arrays
        self._is_bare = PLAIN_OPTIONS.issuperset(options) and not self._may_get_huge

    @property
    def has_deadline(self) -> bool:
        return self._caller._has_deadline(self._options)

    def _encode(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], streams: list[Any] | None = None
    ) -> tuple[bytes, dict[str, Array]]:
        """Encodes the arguments, except for the one that the client streams, which it adds to `streams`."""
        positional = self._signature.positional
        if len(args) > len(positional):
            raise TypeError(f"{self.path} takes {len(positional)} positional arguments here: name the others")
        arguments = {positional[index]: value for index, value in enumerate(args)}
        if kwargs:
            arguments |= kwargs
            if len(arguments) < len(args) + len(kwargs):
                raise TypeError(f"{self.path} has got an argument both by position and by name")
        if self._declared is not None:
            arguments |= {name: it for name, it in self._declared.defaults.items() if name not in arguments}
        if streams is not None:
            if (name := self._signature.upload) not in arguments:
                raise TypeError(f"{self.path} needs the argument {name!r}")
            streams.append(arguments.pop(name))

        try:
            return self._signature.encode_arguments(arguments, self._packs)
        except TypeError as error:
            _name_tensor(error, arguments)
            raise

    def start(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], is_deferred: bool = False
    ) -> tuple[_native.Op, Prepared | None] | Steps[Any]:
        """Takes the arguments. Returns a call whose response is for `decode`, or steps that give the result.

        `is_deferred` says that the caller goes on during the call, and so may change the arrays that it has passed.
        """
        channel = self._caller._native or self._caller._reopen()
        message, arrays = self._encode(args, kwargs)
        packed = _native.pack(arrays) if arrays else None
        if (hooks := self._caller._hooks) is not None:
            return self._hooked(hooks, channel, message, arrays, packed, is_deferred)
        return self._start(self._options, channel, message, arrays, packed, is_deferred)

    def _hooked(self, hooks: Hooks, channel: _native.Channel, *arguments: Any) -> Steps[Any]:
        """Takes the arguments of `_start` except for the options, and gives the call's result."""
        options, interception = hooks.begin(channel, self.path, self._options, self._caller._settings.timeout)
        with interception:
            call = self._start(options, channel, *arguments)
            return self.decode((yield call[0]), call[1]) if isinstance(call, tuple) else (yield from call)

    def _start(
        self,
        options: CallOptions,
        channel: _native.Channel,
        message: bytes,
        arrays: dict[str, Array],
        packed: _native.Packed | None,
        is_deferred: bool,
    ) -> tuple[_native.Op, Prepared | None] | Steps[Any]:
        if self._is_bare and (packed or not arrays):
            return channel.call(self.path, message, options, parent(), packed), None

        into = None if self._into is None else to_targets(self._into)
        downloads = self._may_get_huge
        if into:
            downloads = _needs_chunks(into) or (downloads and not all(map(_ndarrays.is_native, into.arrays.values())))

        request = None
        # A call in pieces takes no packed arrays.
        if arrays and (packed is None or downloads):
            request, packed = Outgoing(_native.Spans(arrays)), None
            if is_deferred and not self._lends:
                request.detach()

        uploads = request is not None and _needs_chunks(request.spans)
        if (uploads or downloads) and time.monotonic() >= self._chunks_from:
            opening = Prepared(options, CALL_OPTIONS, payload=None if uploads else request)
            if opening.timeout is None:
                # The channel's own timeout would end when the stream is open.
                opening.timeout = self._caller._settings.timeout
            call = self._chunked(channel, parent(), options, opening, message, request, into)
            return self._caller._owning(into, call, opening) if into else call

        prepared = self._prepare(options, request, into)
        if into and prepared:
            return self._caller._owning(into, self._whole(channel, parent(), prepared, message, packed), prepared)
        if _device.in_use and prepared and prepared.has_devices():
            return self._whole(channel, parent(), prepared, message)
        return channel.call(self.path, message, prepared, parent(), packed), prepared

    def _whole(
        self,
        channel: _native.Channel,
        served: _native.Request | None,
        prepared: Prepared | None,
        message: bytes,
        packed: _native.Packed | None = None,
    ) -> Steps[Any]:
        if not (_device.in_use and prepared and prepared.has_devices()):
            return self.decode((yield channel.call(self.path, message, prepared, served, packed)), prepared)

        yield from self._caller._stage(prepared, served)
        reply = yield from receive_response(
            (yield channel.call(self.path, message, prepared, served, packed)), prepared
        )
        return self.result_of(reply)

    def _prepare(self, options: CallOptions, request: Outgoing | None, into: _native.Spans | None) -> Prepared | None:
        if not (options or request or into):
            return None
        if request is not None:
            _ndarrays.check_frame(request.arrays, bad_request)

        prepared = Prepared(options, CALL_OPTIONS, payload=request)
        if into:
            prepared.receive_into(into)
        return prepared

    def decode(self, response: Response, prepared: Prepared | None) -> Any:
        message, parts, _ = response
        try:
            if prepared is not None and prepared.into:
                if parts is not None and parts[2] and prepared.has_landed(_layout.find(parts[0]), parts[2]):
                    arrays = prepared.into.arrays
                else:
                    arrays = Reply(message, unpack_response(parts, prepared, message)).arrays
            elif parts is not None:
                arrays = _layout.unpack(parts[0], parts[1])
            else:
                arrays = {}
            return self._signature.result(message, arrays)
        except Malformed as error:
            raise bad_response(str(error)) from None

    def _chunked(
        self,
        channel: _native.Channel,
        served: _native.Request | None,
        options: CallOptions,
        opening: Prepared,
        message: bytes,
        request: Outgoing | None,
        into: _native.Spans | None,
    ) -> Steps[Any]:
        """The arrays of `request` travel in pieces too, unless `opening` has them."""
        upload, on_devices = None, request.on_devices if request else []
        if request is not None and opening.payload is None:
            upload = Writer(message, request.spans, self._caller._settings.max_message, "channel")
        if on_devices or (into and into.are_shared_with_device):
            yield from self._caller._stage(opening, served, sources=on_devices if upload else (), into=into)

        sender, chunks = _native.pipe()
        try:
            first = chunks if upload else message
            replies, *_ = yield channel.open(self.path + SUFFIX, first, opening, served, in_pieces=True)
        except Unimplemented as error:
            # A handler may raise this too, and must not run twice.
            if SUFFIX not in error.message:
                raise
            self._chunks_from = time.monotonic() + _ASK_AGAIN
        else:
            return (yield from self._exchange(upload, sender, replies, into))

        if prepared := self._prepare(options, request, into):
            prepared.claim, prepared.is_late = opening.claim, True
        return (yield from self._whole(channel, served, prepared, message))

    def _exchange(
        self, upload: Writer | None, sender: _native.Sender, replies: _native.Receiver, into: _native.Spans | None
    ) -> Steps[Any]:
        batches = replies.batches()
        try:
            # If the server stops reading, its reply says why.
            if upload is not None and (yield from upload.send(sender, batches, replies)):
                sender.finish()

            limit = self._caller._settings.max_message
            message, forms, reader = yield from _chunked.begin(replies, batches, limit, "channel")
            response = Incoming(message, forms, reader)
            if into:
                response.place(into, "response")
            yield from response.read()
            yield from reader.end()
            return self._signature.result(response.message, response.arrays)
        except Malformed as error:
            raise bad_response(str(error)) from None
        finally:
            replies.close()
            sender.fail((_errno.ECANCELED, "the caller has given up", []))

    def encode_opening(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[bytes, CallOptions]:
        """The call of a method that streams."""
        message, arrays = self._encode(args, kwargs)
        return message, {**self._options, "send": arrays} if arrays else self._options

    def encode_upload(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, CallOptions]:
        """Returns the iterable that the client streams, and the options of a call that has the other arguments."""
        streams: list[Any] = []
        message, arrays = self._encode(args, kwargs, streams)
        options: CallOptions = {**self._options, "send": {**arrays, ARGUMENTS: message}}
        if self._into is not None:
            options["into"] = self._into
        return _arrow.with_schema(streams[0]), options

    def encode_request(self, item: Any) -> Encoded:
        return cast(TypedSignature, self._signature).encode_request(item)

    def result_of(self, reply: Reply[bytes]) -> Any:
        try:
            return self._signature.result(reply.message, reply.arrays)
        except Malformed as error:
            raise bad_response(str(error)) from None

    def decode_item(self, item: _native.Unread) -> Any:
        if (token := _native.decode_token(item, self._signature.token)) is not None:
            return token
        try:
            return self._signature.decode_item(item)
        except Malformed as error:
            raise bad_response(str(error)) from None


class Proxy:
    """Has a bound function for each public method of a class."""

    def __init__(self, bind: Callable[..., Any], interface: Any, name: str, options: CallOptions):
        if not isinstance(interface, type):
            raise TypeError(f"a proxy needs a class or a Protocol, not {interface!r}")
        self._arguments = (bind, interface, name, options)

        check_names(options, CALL_OPTIONS - PAYLOAD_OPTIONS)
        for_streams = {key: value for key, value in options.items() if key in STREAM_OPTIONS}
        for member in public_methods(interface):
            # Binding the function to anything removes `self` from its signature.
            method = _Declared(f"{name}/{member}", types.MethodType(getattr(interface, member), interface))
            setattr(self, member, bind(method, **(for_streams if method._signature.is_stream else options)))

    def __reduce__(self) -> tuple[Any, ...]:
        return Proxy, self._arguments
