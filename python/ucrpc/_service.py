"""Services that are made of functions, without a `.proto` file."""

import abc
import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Generic, ParamSpec, Self, TypeVar

from . import _json
from ._arguments import Signature, TypedSignature
from ._context import Context
from ._decorators import is_async
from ._errors import bad_request
from ._handler import Handler
from ._layout import Malformed
from ._logging import log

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

    def _handler(self) -> Handler:
        is_stream = self._signature.is_stream
        return Handler(
            self._path, self._serve, is_async(self._function), encode=self._encode, server_streaming=is_stream
        )

    def _serve(self, message: bytes, cx: Context) -> Any:
        try:
            plain = _json.decode(message, cx.arrays, self._signature.max_repeated)
        except Malformed as error:
            raise bad_request(str(error)) from None
        function: Callable[..., Any] = self._function
        return function(**self._signature.arguments(plain))

    def _encode(self, result: Any, cx: Context) -> bytes:
        plain = self._signature.to_plain(result)
        if self._signature.is_stream:
            return _json.encode_item(plain)

        message, arrays = _json.encode(plain)
        if arrays:
            cx.send(arrays)
        return message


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
    def of(cls, target: object, name: str, *, interface: type | None = None) -> Self:
        """A typed service with all public methods of an object, or only with those that the class `interface` has."""
        if isinstance(target, type):
            raise TypeError(f"a service needs an instance of {target.__name__}, not the class")

        service = cls(name, typed=True)
        for member in public_methods(interface or type(target)):
            service._add(Method(f"{name}/{member}", getattr(target, member), typed=True)._handler())
        return service

    def method(self, function: Callable[P, R], /) -> Method[P, R]:
        """Adds a function whose arguments and result travel as JSON, with arrays and `bytes` anywhere inside.

        It may be plain or `async def`. A generator streams its results. Arguments that do not fit annotations such as
        `NDArray[np.float32]` fail the call. A typed service raises `TypeError` for an annotation that cannot travel.
        """
        method = Method(f"{self._name}/{function.__name__}", function, typed=self._is_typed)
        self._add(method._handler())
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
