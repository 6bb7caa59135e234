"""What the code of `python -m ucrpc.gen` uses. Programs should not use it themselves."""

import dataclasses
import functools
import sys
import types
from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from typing import Any, ClassVar, Generic, Self, TypeAlias, TypeVar, Unpack, cast

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, symbol_database
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import DecodeError, Message

from ._client._async_channel import AsyncChannel
from ._client._async_stream import AsyncStream
from ._client._blocking_channel import Channel, Stream
from ._client._channel_options import ChannelOptions
from ._codec._decorators import is_async, signature_of
from ._codec._stream_items import Attached, Encoded, encode_item, encode_items
from ._core._errors import RpcError, Unimplemented, bad_request, bad_response
from ._core._file import File
from ._core._futures import Started
from ._core._sans_io import Steps
from ._core._tracebacks import releasing_arrays
from ._native import Unread
from ._payload._options import CallOptions, StreamOptions
from ._payload._received import Reply
from ._server._context import Context
from ._server._decoded_size import describe
from ._server._handler import Handler
from ._server._service import Servable

__all__ = ["AsyncClient", "Base", "Client", "Item", "Rpc", "add_file", "enum", "message"]

Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)

Item: TypeAlias = Q | Attached[Q] | File
"""What a program may put into a stream of these messages."""


def add_file(serialized: bytes) -> None:
    """Adds a `.proto` file to protobuf's pool, unless other generated code has added the same."""
    pool = descriptor_pool.Default()
    try:
        pool.AddSerializedFile(serialized)
    except TypeError:
        # protoc writes the same file with other bytes, so only a difference in meaning is an error.
        ours = descriptor_pb2.FileDescriptorProto.FromString(serialized)
        theirs = descriptor_pb2.FileDescriptorProto()
        try:
            pool.FindFileByName(ours.name).CopyToProto(theirs)
        except KeyError:
            theirs.Clear()
        if _outline(ours) != _outline(theirs):
            raise


def _outline(file: descriptor_pb2.FileDescriptorProto) -> object:
    def of(kind: descriptor_pb2.DescriptorProto) -> object:
        fields = [(it.name, it.number, it.label, it.type, it.type_name) for it in kind.field]
        return kind.name, fields, [of(nested) for nested in kind.nested_type]

    return file.package, [of(kind) for kind in file.message_type]


def message(full_name: str, module: str) -> Any:
    """The class of a message. Unless another module has it already, `pickle` will look for it in this one."""
    kind = message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName(full_name))
    if getattr(sys.modules.get(kind.__module__), kind.__name__, None) is not kind:
        _name_for_pickle(kind, module, kind.__name__)
    return kind


def _name_for_pickle(kind: Any, module: str, name: str) -> None:
    kind.__module__ = module
    kind.__qualname__ = name
    for nested in kind.DESCRIPTOR.nested_types:
        inner = message_factory.GetMessageClass(nested)
        # protobuf's pickles find a nested message there.
        symbol_database.Default().RegisterMessage(inner)
        _name_for_pickle(inner, module, f"{name}.{nested.name}")


def enum(full_name: str) -> Any:
    """The object that has the values of an enum."""
    return EnumTypeWrapper(descriptor_pool.Default().FindEnumTypeByName(full_name))


def _serialize(value: object, kind: type[Message]) -> bytes:
    if not isinstance(value, kind):
        raise TypeError(f"the message must be a {kind.DESCRIPTOR.full_name}, not {type(value).__name__}")
    return value.SerializeToString()


def _parse(data: bytes, kind: type[Q], failure: Callable[[str], RpcError]) -> Q:
    try:
        value = kind.FromString(data)
        # protobuf's Python runtime checks required fields only when it serializes.
        if _may_lack_fields(kind) and (missing := cast(Any, value).FindInitializationErrors()):  # type: ignore[arg-type]
            raise DecodeError(f"the required field {missing[0]} is missing")
    except (DecodeError, UnicodeError) as error:
        raise failure(f"the message is no valid {kind.DESCRIPTOR.full_name}: {error}") from None
    return value


@functools.cache
def _may_lack_fields(kind: Any) -> bool:
    """Returns true if a required field is reachable from this message, or could be through an extension."""
    pending = [kind.DESCRIPTOR]
    seen = set(pending)
    while pending:
        schema = pending.pop()
        if schema.is_extendable or any(it.is_required for it in schema.fields):
            return True
        inner = {it.message_type for it in schema.fields if it.message_type} - seen
        seen |= inner
        pending += inner
    return False


@dataclasses.dataclass(frozen=True, slots=True)
class Rpc(Generic[Q, R]):
    """A method as its `.proto` file declares it."""

    path: str
    request: type[Q]
    response: type[R]
    client_streaming: bool = False
    server_streaming: bool = False
    repeatable: bool = False

    def __post_init__(self) -> None:
        if not self.repeatable:
            return
        try:
            options = descriptor_pool.Default().FindMethodByName(self.path.replace("/", ".")).GetOptions()
        except KeyError:
            # Other generated code has added a version of the file with the same messages, and without this method.
            return
        if options.idempotency_level != descriptor_pb2.MethodOptions.NO_SIDE_EFFECTS:
            raise ImportError(
                f"this module would repeat {self.path}, which has side effects: "
                "generate it again with `python -m ucrpc.gen`"
            )

    def _encode(self, request: Q) -> bytes:
        return request.SerializeToString() if type(request) is self.request else _serialize(request, self.request)

    def _encode_item(self, item: Item[Q]) -> Encoded:
        return item.SerializeToString() if isinstance(item, self.request) else encode_item(self._encode, item)

    def _encode_response(self, response: object, call: object) -> bytes:
        return response.SerializeToString() if type(response) is self.response else _serialize(response, self.response)

    def _decode_item(self, item: Unread) -> R:
        return _parse(item.read(), self.response, bad_response)

    def _reply(self, reply: Reply[bytes]) -> Reply[R]:
        return Reply(_parse(reply.message, self.response, bad_response), reply._contents, reply._route)

    def _reply_of(self, call: Steps[Reply[bytes]]) -> Steps[Reply[R]]:
        return self._reply((yield from call))

    def _options(self, options: StreamOptions) -> CallOptions:
        return cast(CallOptions, {"repeatable": True, **options} if self.repeatable else options)

    def _handler(self, function: Callable[[Any, Context], Any]) -> Handler:
        return Handler(
            self.path,
            function,
            is_async(function),
            lambda data: _parse(data, self.request, bad_request),
            self._encode_response,
            (lambda item: _parse(item.read(), self.request, bad_request)) if self.client_streaming else None,
            self.server_streaming,
            request_types=describe(self.request.DESCRIPTOR),
        )


class Base(Servable):
    """The base of the generated base classes."""

    _service_name: ClassVar[str]
    _service_methods: ClassVar[dict[str, Rpc[Any, Any]]]

    def _ucrpc_service(self) -> tuple[str, list[Handler]]:
        for name, rpc in self._service_methods.items():
            self._check_handler(name, rpc.path.rpartition("/")[2])
        return self._service_name, [rpc._handler(getattr(self, name)) for name, rpc in self._service_methods.items()]

    def _check_handler(self, name: str, declared: str) -> None:
        """Finds mistakes that would otherwise fail each call."""
        owner = type(self).__name__
        definitions = sum(name in vars(kind) for kind in type(self).__mro__) + (name in vars(self))
        is_misnamed = declared not in self._service_methods and not hasattr(Base, declared) and hasattr(self, declared)
        if definitions == 1 and is_misnamed:
            raise TypeError(f"{owner}.{declared} would never be called: name it {name}")
        try:
            signature_of(getattr(self, name), follow_wrapped=False).bind(None, None)
        except TypeError:
            raise TypeError(f"{owner}.{name} must take a request and a context") from None

    def _not_implemented(self, name: str) -> RpcError:
        return Unimplemented(f"this server does not implement {self._service_methods[name].path}")


def _no_options(options: ChannelOptions) -> None:
    if options:
        raise TypeError(f"a client that shares a channel has no options: give {', '.join(options)} to the channel")


class _Starting:
    """Takes the place of a client in its generated methods, so that they start their call and do not wait for it."""

    def __init__(self, channel: Channel):
        self._channel = channel

    def _call(self, rpc: Rpc[Q, R], request: Q, options: CallOptions) -> Started:
        call, has_deadline = self._channel._start_call(rpc.path, rpc._encode(request), **rpc._options(options))
        return rpc._reply_of(call), has_deadline

    def _upload(self, rpc: Rpc[Q, R], *_: object) -> Started:
        raise TypeError(f"future cannot start {rpc.path}, because that method streams")

    _download = _exchange = _upload


@functools.lru_cache(maxsize=1024)
def _is_generated(client: Any, function: Any) -> bool:
    return any(Client in it.__bases__ and vars(it).get(function.__name__) is function for it in client.__mro__)


class Client:
    """The base of the generated blocking clients."""

    channel: Channel
    """The channel that carries the calls."""

    def __init__(self, target: str | Sequence[str] | Channel, **options: Unpack[ChannelOptions]):
        """Takes the arguments of `Channel`, or a channel, which then stays open when the client is closed."""
        self._is_shared = isinstance(target, Channel)
        if isinstance(target, Channel):
            _no_options(options)
        self.channel = target if isinstance(target, Channel) else Channel(target, **options)

    def _call(self, rpc: Rpc[Q, R], request: Q, options: CallOptions) -> Reply[R]:
        return rpc._reply(self.channel.call(rpc.path, rpc._encode(request), **rpc._options(options)))

    def _starter(self, function: Callable[..., Any]) -> Callable[..., Started] | None:
        """The way in which `future` starts a method of this client. A method that a subclass has written has none."""
        kind: Any = type(self)
        return types.MethodType(function, _Starting(self.channel)) if _is_generated(kind, function) else None

    def _upload(self, rpc: Rpc[Q, R], requests: Iterable[Item[Q]], options: CallOptions) -> Reply[R]:
        with releasing_arrays:
            return rpc._reply(self.channel._upload(rpc.path, map(rpc._encode_item, requests), rpc._options(options)))

    def _download(self, rpc: Rpc[Q, R], request: Q, options: StreamOptions) -> Stream[R]:
        with releasing_arrays:
            return self.channel._open(rpc.path, rpc._encode(request), rpc._decode_item, rpc._options(options))

    def _exchange(self, rpc: Rpc[Q, R], requests: Iterable[Item[Q]], options: StreamOptions) -> Stream[R]:
        with releasing_arrays:
            return self.channel._open(
                rpc.path, map(rpc._encode_item, requests), rpc._decode_item, rpc._options(options)
            )

    def close(self) -> None:
        """Closes the channel, unless it was passed in."""
        if not self._is_shared:
            self.channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class AsyncClient:
    """The base of the generated clients for asyncio."""

    channel: AsyncChannel
    """The channel that carries the calls."""

    def __init__(self, target: str | Sequence[str] | AsyncChannel, **options: Unpack[ChannelOptions]):
        """Takes the arguments of `AsyncChannel`, or a channel, which then stays open when the client is closed."""
        self._is_shared = isinstance(target, AsyncChannel)
        if isinstance(target, AsyncChannel):
            _no_options(options)
        self.channel = target if isinstance(target, AsyncChannel) else AsyncChannel(target, **options)

    async def _call(self, rpc: Rpc[Q, R], request: Q, options: CallOptions) -> Reply[R]:
        return rpc._reply(await self.channel.call(rpc.path, rpc._encode(request), **rpc._options(options)))

    async def _upload(
        self, rpc: Rpc[Q, R], requests: Iterable[Item[Q]] | AsyncIterable[Item[Q]], options: CallOptions
    ) -> Reply[R]:
        with releasing_arrays:
            return rpc._reply(
                await self.channel._upload(rpc.path, encode_items(rpc._encode, requests), rpc._options(options))
            )

    def _download(self, rpc: Rpc[Q, R], request: Q, options: StreamOptions) -> AsyncStream[R]:
        with releasing_arrays:
            return self.channel._open(rpc.path, rpc._encode(request), rpc._decode_item, rpc._options(options))

    def _exchange(
        self, rpc: Rpc[Q, R], requests: Iterable[Item[Q]] | AsyncIterable[Item[Q]], options: StreamOptions
    ) -> AsyncStream[R]:
        with releasing_arrays:
            return self.channel._open(
                rpc.path, encode_items(rpc._encode, requests), rpc._decode_item, rpc._options(options)
            )

    async def close(self) -> None:
        """Closes the channel, unless it was passed in."""
        if not self._is_shared:
            await self.channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
