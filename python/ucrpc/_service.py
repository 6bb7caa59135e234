"""Services that are made of functions, without a `.proto` file."""

import abc
import functools
import inspect
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Generic, ParamSpec, Self, TypeVar, overload

from . import _json
from ._arguments import Signature, TypedSignature
from ._context import Context
from ._decorators import is_async
from ._destination import Chooser, Destination
from ._errors import bad_request
from ._handler import Handler
from ._layout import Malformed
from ._logging import log
from ._served_pieces import Offer

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)
R = TypeVar("R")
RawHandler = TypeVar("RawHandler", bound=Callable[[bytes, Context], bytes | Awaitable[bytes]])


class Servable(abc.ABC):
    """What a server can run: a `Service`, or a subclass of a generated base class."""

    @abc.abstractmethod
    def _ucrpc_service(self) -> tuple[str, list[Handler]]:
        """The full name, and the methods."""


class Method(Generic[P, R_co]):
    """A function that `Service.method` has added. Calling it runs the function here, and `bind` makes it remote."""

    def __init__(self, path: str, function: Callable[P, R_co], *, typed: bool = False):
        functools.update_wrapper(self, function)
        self._path = path
        self._function = function
        self._signature = TypedSignature(function) if typed else Signature(function)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        return self._function(*args, **kwargs)

    def _handler(self, into: Chooser | None) -> Handler:
        destination = None if into is None else Destination(into, self._function, self._signature)
        common = (self._path, self._serve, is_async(self._function))
        if self._signature.is_stream:
            return Handler(*common, encode=self._encode_item, server_streaming=True, destination=destination)

        offer = Offer.ALWAYS if isinstance(self._signature, TypedSignature) else Offer.ABOVE_A_FRAME
        return Handler(*common, encode=self._encode, destination=destination, offer=offer)

    def _serve(self, message: bytes, cx: Context) -> Any:
        try:
            plain = _json.decode(message, cx._read_arrays(), self._signature.max_repeated)
        except Malformed as error:
            raise bad_request(str(error)) from None
        function: Callable[..., Any] = self._function
        return function(**self._signature.arguments(plain))

    def _encode(self, result: Any, cx: Context) -> bytes:
        message, cx._result = self._signature.encode(result)
        return message

    def _encode_item(self, item: Any, cx: Context) -> Any:
        return _json.to_item(*self._signature.encode(item))


def public_methods(kind: type) -> list[str]:
    """The names of the instance methods of a class. No property is evaluated."""
    members = inspect.getmembers_static(kind, _is_instance_method)
    names = [name for name, _ in members if not name.startswith("_")]
    if not names:
        raise TypeError(f"{kind.__name__} has no public methods")
    return names


def _is_instance_method(member: Any) -> bool:
    return not isinstance(member, staticmethod | classmethod) and inspect.isfunction(inspect.unwrap(member))


class Service(Servable):
    """A service whose methods are functions. `name` is its full name, such as "demo.Model".

    With `typed`, arguments and results arrive as their annotations say. Otherwise tensors arrive as NumPy's arrays,
    tuples as lists, and keys as strings.
    """

    def __init__(self, name: str, *, typed: bool = False):
        if not name or "/" in name:
            raise ValueError(f"{name!r} is no name for a service: write package.Service")
        self._name = name
        self._is_typed = typed
        self._handlers: dict[str, Handler] = {}
        self._misleading: list[str] = []

    @classmethod
    def of(
        cls, target: object, name: str, *, interface: type | None = None, into: Mapping[str, Chooser] | None = None
    ) -> Self:
        """A typed service with all public methods of an object, or only with those that the class `interface` has.

        `into` maps names of methods to functions, as `Service.method` takes them.
        """
        if isinstance(target, type):
            raise TypeError(f"a service needs an instance of {target.__name__}, not the class")

        members = public_methods(interface or type(target))
        into = into or {}
        if not isinstance(into, Mapping) or not into.keys() <= set(members):
            raise TypeError(f"into must be a dictionary whose keys are among the methods {', '.join(members)}")

        service = cls(name, typed=True)
        for member in members:
            service._add(Method(f"{name}/{member}", getattr(target, member), typed=True)._handler(into.get(member)))
        return service

    @overload
    def method(self, function: Callable[P, R], /, *, into: Chooser | None = None) -> Method[P, R]: ...
    @overload
    def method(self, /, *, into: Chooser | None = None) -> Callable[[Callable[P, R]], Method[P, R]]: ...
    def method(self, function: Callable[..., Any] | None = None, /, *, into: Chooser | None = None) -> Any:
        """Adds a function whose arguments and result travel as JSON, with arrays and `bytes` anywhere inside.

        It may be plain or `async def`. A generator streams its results. Arguments that do not fit annotations such as
        `NDArray[np.float32]` fail the call. A typed service raises `TypeError` for an annotation that cannot travel.

        `into` chooses the memory for the arrays of each call. It takes any of the function's parameters, and returns a
        dictionary from names of parameters to arrays, nested as the arguments are. If the call fails, they may be
        partly written.
        """
        if function is None:
            return functools.partial(self.method, into=into)

        method = Method(f"{self._name}/{function.__name__}", function, typed=self._is_typed)
        self._add(method._handler(into))
        self._misleading += [f"{name!r} of {function.__name__}" for name in method._signature.misleading]
        return method

    def raw(self, function: RawHandler, /) -> RawHandler:
        """Adds a function that gets the bytes of a request and a `Context`, and returns the bytes of the response."""
        self._add(Handler(f"{self._name}/{function.__name__}", function, is_async(function)))
        return function

    def _add(self, handler: Handler) -> None:
        if handler.path in self._handlers:
            raise ValueError(f"the method {handler.path} exists already")
        self._handlers[handler.path] = handler

    def _ucrpc_service(self) -> tuple[str, list[Handler]]:
        if self._misleading:
            # With `-W error`, the module `warnings` would stop a program that works.
            names = ", ".join(self._misleading)
            log.warning("%s needs typed=True for these values to arrive as annotated: %s", self._name, names)
            self._misleading.clear()
        return self._name, list(self._handlers.values())
