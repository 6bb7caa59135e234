"""Services that are made of functions, without a `.proto` file."""

import abc
import functools
from collections.abc import Awaitable, Callable
from typing import Any, Generic, ParamSpec, TypeVar

from . import _json
from ._arguments import Parameters
from ._context import Context
from ._decorators import is_async, is_generator
from ._errors import bad_request
from ._handler import Handler
from ._layout import Malformed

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

    def __init__(self, path: str, function: Callable[P, R_co]):
        functools.update_wrapper(self, function)
        self._path = path
        self._function = function
        self._parameters = Parameters(function)
        self._is_stream = is_generator(function)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        return self._function(*args, **kwargs)

    def _serve(self, message: bytes, cx: Context) -> Any:
        try:
            arguments = _json.decode(message, cx.arrays)
        except Malformed as error:
            raise bad_request(str(error)) from None
        self._parameters.check(arguments)
        function: Callable[..., Any] = self._function
        return function(**arguments)

    def _encode(self, result: Any, cx: Context) -> bytes:
        if self._is_stream:
            return _json.encode_item(result)
        message, arrays = _json.encode(result)
        if arrays:
            cx.send(arrays)
        return message


class Service(Servable):
    """A service whose methods are functions. `name` is its full name, such as "demo.Model"."""

    def __init__(self, name: str):
        if not name or "/" in name:
            raise ValueError(f"{name!r} is no name for a service: write package.Service")
        self._name = name
        self._handlers: dict[str, Handler] = {}

    def method(self, function: Callable[P, R], /) -> Method[P, R]:
        """Adds a function whose arguments and result are JSON, with arrays and `bytes` anywhere inside.

        It may be plain or `async def`. A generator streams its results. Arrays arrive as NumPy's, tuples as lists, and
        keys as strings. Arguments that do not fit simple annotations, such as `NDArray[np.float32]`, fail the call.
        """
        method = Method(f"{self._name}/{function.__name__}", function)
        handler = Handler(
            method._path, method._serve, is_async(function), encode=method._encode, server_streaming=method._is_stream
        )
        self._add(handler)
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
        return self._name, list(self._handlers.values())
