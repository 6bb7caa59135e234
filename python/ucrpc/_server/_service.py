"""Services that are made of functions, without a `.proto` file."""

import abc
import functools
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Mapping
from typing import Any, ParamSpec, Self, TypeAlias, TypeVar, overload

from .. import _native
from .._arrays._layout import Malformed
from .._codec import _json, _stream_hints
from .._codec._arguments import ARGUMENTS, TypedSignature
from .._codec._decorators import is_async
from .._codec._method import Method, public_methods
from .._codec._stream_items import Decoder, Encoded, raw_message
from .._core._errors import bad_request
from ._call import ServerCall
from ._chunked_calls import Offer
from ._context import Context
from ._destination import Chooser, Destination, Into
from ._handler import Handler
from ._json_budget import UNCOUNTED, JsonBudget
from ._one_pass import OnePass
from ._requests import Requests

P = ParamSpec("P")
R = TypeVar("R")
_RawResult: TypeAlias = bytes | Iterable[Any] | AsyncIterable[Any]
RawHandler = TypeVar("RawHandler", bound=Callable[[Any, Context], _RawResult | Awaitable[_RawResult]])


class Servable(abc.ABC):
    """What a server can run: a `Service`, or a subclass of a generated base class."""

    @abc.abstractmethod
    def _ucrpc_service(self) -> tuple[str, list[Handler]]:
        """The full name, and the methods."""


def _decoder_of(signature: TypedSignature, budget: JsonBudget) -> Decoder[Any]:
    """A handler decides how long it keeps an item, so only the limit for one message applies."""
    return functools.partial(signature.decode_request, lambda message: budget.check(message, signature.object_size))


class _ServedMethod:
    """The server's side of a `Method`: it decodes the arguments, calls the function, and encodes the result."""

    def __init__(self, method: Method[..., Any]):
        self._path = method._path
        self._function = method._function
        self._signature = method._signature

    def handler(self, into: Into | None) -> Handler:
        if isinstance(signature := self._signature, TypedSignature) and signature.upload is not None:
            if into is not None:
                raise TypeError(f"{self._path} takes a stream, so it cannot have into")
            return Handler(
                self._path,
                self._serve_upload,
                is_async(self._function),
                encode=self._encode_item if signature.is_stream else self._encode,
                item_decoder=functools.partial(_decoder_of, signature),
                server_streaming=signature.is_stream,
                takes_call=True,
            )

        destination = None if into is None else Destination(self._path, into, self._function, self._signature)
        common = (self._path, self._serve, is_async(self._function))
        if self._signature.is_stream:
            return Handler(
                *common, encode=self._encode_item, server_streaming=True, takes_call=True, destination=destination
            )

        offer = Offer.ALWAYS if isinstance(self._signature, TypedSignature) else Offer.ABOVE_A_FRAME
        return Handler(*common, encode=self._encode, takes_call=True, destination=destination, offer=offer)

    def _serve(self, message: bytes, call: ServerCall) -> Any:
        if len(message) > UNCOUNTED:
            call.count(message, self._signature.object_size)
        try:
            arguments = self._signature.arguments(message, call.read_arrays())
        except Malformed as error:
            raise bad_request(str(error)) from None
        call.reads_packed = message.startswith(_json.READS_PACKED)
        return self._function(**arguments)

    def _serve_upload(self, requests: Requests[Any], call: ServerCall) -> Any:
        try:
            arrays = call.read_arrays()
            message = arrays.pop(ARGUMENTS).tobytes() if ARGUMENTS in arrays else b"{}"
            call.count(message, self._signature.object_size)
            arguments = self._signature.arguments(message, arrays)
        except Malformed as error:
            raise bad_request(str(error)) from None
        call.reads_packed = message.startswith(_json.READS_PACKED)
        name = str(self._signature.upload)
        arguments[name] = OnePass(requests, name) if self._signature.upload_is_iterable else requests
        return self._function(**arguments)

    def _encode(self, result: Any, call: ServerCall) -> bytes:
        message, call.result = self._signature.encode_result(result, call.reads_packed)
        return message

    def _encode_item(self, item: Any, call: ServerCall) -> Encoded:
        return _native.encode_token(item, self._signature.token) or self._signature.encode_item(item, call.reads_packed)


class Service(Servable):
    """A service whose methods are functions. `name` is its full name, such as "demo.Model".

    Arguments and results arrive as their annotations say. `docs/python.md` has the table. In addition:

    - An integer becomes an equal `float` where that is annotated, a `Sequence` a list, and a `Mapping` a `dict`.
    - The receiver of a dataclass, a struct or a class of attrs runs its hook, and then gives each field that the hook
      has changed the value that was sent. So a hook must raise for a value that it does not accept, and not correct it.
      It works on a dictionary's values as on those of a constructor. The receiver keeps a copy of the arrays that a
      hook can reach while it runs, and fails the call if the hook writes to a tensor on a device.
    - A `NamedTuple` travels by position, so both sides need its fields in the same order.
    - The constraints of pydantic also hold outside its models, as in `PositiveInt` or in its dataclasses.
    - A model's validators run only at the receiver, which fails the call if they or a union have changed the value.
    - A model whose `extra` is "ignore" may get fields that it does not have. A caller ignores such fields in a result.
    - Attributes that are no fields, such as the private ones of a model, do not travel, and neither do excluded fields.
      Each must be blank: `None`, zero, empty, a `threading.Lock` or `RLock`, or the default that its model declares.
      The call fails unless the receiver's hooks and defaults make the same blank. A digest of a declared default
      travels for that comparison, so keep secrets out of such defaults.
    - A container of `collections` fails the call if it has attributes, a `maxlen`, or a factory that the receiver's
      model does not make again. Only the `_metadata` of torch's `state_dict()` is dropped, as by `dict(state)`.
      `load_state_dict` then resets the `eps` of quantization's observers, so receive those with `into`.
    - A serializer's output must show each scalar of its input, as text or in base64 or hex. The sender then adds a
      digest of that input, and the call fails unless the receiver's validators make it again.
    - A `SecretStr` raises `TypeError`.
    - A validator with `mode="before"` gets the values in JSON's form, and must accept the names of aliased fields.
    - One array may occur many times in a value. If the method has a model or a `bytearray`, which would copy it each
      time, these repeats may have 64 MiB in all.

    With `typed=False`, values arrive in JSON's form whatever their annotations say: tensors as NumPy's arrays, tuples
    as lists, and keys as strings. Dataclasses, models and sets are then refused.
    """

    def __init__(self, name: str, *, typed: bool = True):
        if not name or "/" in name:
            raise ValueError(f"{name!r} is no name for a service: write package.Service")
        self._name = name
        self._is_typed = typed
        self._handlers: dict[str, Handler] = {}

    @classmethod
    def of(
        cls,
        target: object,
        name: str,
        *,
        interface: type | None = None,
        into: Mapping[str, Chooser] | None = None,
        exact_into: bool = False,
        partial_into: bool = False,
    ) -> Self:
        """A service with all public methods of an object, or only with those that the class `interface` has.

        `into` maps names of methods to functions, as `Service.method` takes them. `exact_into` and `partial_into` hold
        for all of them.
        """
        if isinstance(target, type):
            raise TypeError(f"a service needs an instance of {target.__name__}, not the class")

        members = public_methods(interface or type(target))
        into = into or {}
        if not isinstance(into, Mapping) or not into.keys() <= set(members):
            raise TypeError(f"into must be a dictionary whose keys are among the methods {', '.join(members)}")

        service = cls(name)
        for member in members:
            options = Into(into[member], exact_into, partial_into) if member in into else None
            service._add_method(Method(f"{name}/{member}", getattr(target, member)), options)
        return service

    @overload
    def method(
        self,
        function: Callable[P, R],
        /,
        *,
        into: Chooser | None = None,
        exact_into: bool = False,
        partial_into: bool = False,
    ) -> Method[P, R]: ...
    @overload
    def method(
        self, /, *, into: Chooser | None = None, exact_into: bool = False, partial_into: bool = False
    ) -> Callable[[Callable[P, R]], Method[P, R]]: ...
    def method(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        into: Chooser | None = None,
        exact_into: bool = False,
        partial_into: bool = False,
    ) -> Any:
        """Adds a function whose arguments and result travel as JSON, with arrays and `bytes` anywhere inside.

        It may be plain or `async def`. A generator streams its results. Arguments that do not fit annotations such as
        `NDArray[np.float32]` fail the call. An annotation that cannot travel raises `TypeError` here.

        In a typed service, one parameter may be a stream, such as `Iterator[X]` or `Requests[X]`. The caller passes any
        iterable, and the function gets `Requests`. The items of both kinds of stream may be `File` or `Attached[X]`.

        A decorator with `functools.wraps` keeps the function async or streaming if its source shows that the wrapper
        returns the function's result unchanged. Any other wrapper must itself be `async def` or a generator for that.

        `into` chooses the memory for the arrays of each call, and may be `async def`. It takes any of the function's
        parameters, and returns a dictionary from names of parameters to arrays, nested as the arguments are.

        - If an array that it names is missing, or has another dtype or shape, the call fails before anything is
          written. Other arrays get new memory. With `exact_into`, they fail the call in the same way if they are in a
          parameter that it names, and so does another value there that does not fit an annotation without classes.
        - The call is a *load*: from then on until its function has returned, no other handler or interceptor of the
          server runs, except for the calls that this function makes. It first waits for the running handlers, and new
          calls wait for it. After 1 s, and then at intervals that double, it logs that and lets the waiting calls pass.
          A plain call keeps its worker while it waits. If none is free, the load's own calls get up to as many threads
          again. Hooks, validators and cached properties see an argument after its arrays are written, so their refusal
          breaks a load.
        - Loads run while a stream is at a `yield`, while a handler waits for its client's next request, and inside
          `Context.allow_loads`. They wait for all else. A call fails with `Unavailable` if a load comes between two
          requests that it reads without a `yield` between them, unless it reads them inside `allow_loads`.
        - If a load has waited for 1 s only for calls whose interceptors have not let them through, such as for a lock,
          it goes ahead, and those calls fail with `Unavailable`.
        - If the transfer or the function of a load fails, the server is not ready, and its other methods raise
          `Unavailable`, until calls have loaded those arrays again.
        - `partial_into` declares partial writes harmless, as in a buffer for inputs, or in a cache whose function marks
          a page as valid. Such a call is no load.
        - The call owns that memory from then on, until its handler has returned and its result is taken. It waits for
          other calls of this process that receive into any of these bytes. A plain handler keeps its thread meanwhile.
          The first wait of more than 1 s gets a warning in the log.
        - Calls with the handler's context variables share the memory. So does what they cause on a server of this
          process, if their channel has its port or path and they are not `detached`.
        - A thread pool does not pass context variables on, so a call that a handler makes through one would wait for
          that handler. Therefore, if a call has no handler's context and is not on the main thread, it waits for a
          running handler only for 1 s, or for half of the time left if that is less. It then shares the handler's
          memory, and logs a warning. Later calls of that kind wait only for this method's transfers, not its handlers.
        - `bytes` of less than 4 KiB inside an argument travel in the message, so `into` cannot name them.
        - If the parameters of `into` have arrays or `bytes`, pass them first, because arrays before them take a copy.
        - The arrays may have any number, size, order and strides. Tensors that are tied in `into` stay tied. If the
          sender's values for them differ, the call fails after it has written. Arrays that overlap only in part, or
          in another order, pass through a copy for that check. Without `into`, tied tensors may arrive as equal copies.

        Tensors on a GPU that could change before they leave are cloned on their device first: in async streams, and as
        results of async handlers or behind interceptors. Large results in pieces are not cloned, as described below.

        A call travels in pieces if its arguments or the caller's `into` have more than 64 MiB or 10,000 arrays, and
        the method does not stream. Metrics list it as `METHOD:pieces`.

        - Untyped services and calls by name do that only with a `max_message` of 2 GiB or more. Such a channel also
          asks for pieces wherever a result's annotation allows arrays, so give frequent small calls another channel.
        - A plain handler keeps its thread during both transfers. With at most one worker, no other plain call runs in
          the middle of one. Streams, async handlers and further workers do.
        - The result is read while it leaves, so nothing may change it until then. It is copied first if it has at most
          256 MiB and the handler is async, or at most 64 MiB and the server has interceptors.
        - The call is neither repeated nor hedged once its pieces have begun. The server ends it if the client takes
          more than 30 s for 8 MiB.
        - The requests that async handlers get in pieces have at most twice `max_message` together, or 1 GiB if that
          is more.
        """
        if function is None:
            return functools.partial(self.method, into=into, exact_into=exact_into, partial_into=partial_into)

        method = Method(f"{self._name}/{function.__name__}", function, typed=self._is_typed)
        self._add_method(method, None if into is None else Into(into, exact_into, partial_into))
        return method

    def raw(self, function: RawHandler, /) -> RawHandler:
        """Adds a function that gets the bytes of a request and a `Context`, and returns the bytes of the response.

        A generator streams its responses, which `Channel.open` reads. If the first parameter is annotated as a stream,
        such as `Requests[bytes]`, the function gets the messages of `Channel.upload` or `Channel.open`.
        """
        client_streams, server_streams = _stream_hints.sides_of_raw(function)
        handler = Handler(
            f"{self._name}/{function.__name__}",
            function,
            is_async(function),
            encode=(lambda message, _: raw_message(message)) if server_streams else None,
            decode_item=_native.Unread.read if client_streams else None,
            server_streaming=server_streams,
        )
        self._add(handler)
        return function

    def _add_method(self, method: Method[..., Any], into: Into | None) -> None:
        self._add(_ServedMethod(method).handler(into))

    def _add(self, handler: Handler) -> None:
        if handler.path in self._handlers:
            raise ValueError(f"the method {handler.path} exists already")
        self._handlers[handler.path] = handler

    def _ucrpc_service(self) -> tuple[str, list[Handler]]:
        return self._name, list(self._handlers.values())
