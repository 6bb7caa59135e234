"""The caller's side of a `Service`: bound functions and proxies."""

import types
from collections.abc import Callable
from typing import Any

from . import _json, _values
from ._arguments import Signature
from ._errors import bad_response
from ._layout import Malformed
from ._options import CALL_OPTIONS, STREAM_OPTIONS, CallOptions, check_names
from ._received import Reply
from ._service import Method, public_methods

_UNKNOWN = Signature(lambda **arguments: None)


class Binding:
    """Turns the arguments of a bound function into a call, and the reply into its result."""

    def __init__(self, method: Method[..., Any] | str, options: CallOptions, is_stream: bool = False):
        if not isinstance(method, Method | str):
            raise TypeError("bind takes a function with the decorator Service.method, or a name like demo.Model/scale")
        self.path = method if isinstance(method, str) else method._path
        self._signature = _UNKNOWN if isinstance(method, str) else method._signature
        self.is_stream = is_stream or self._signature.is_stream
        check_names(options, (STREAM_OPTIONS if self.is_stream else CALL_OPTIONS) - {"send"})
        self._options = options

    def encode(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[bytes, CallOptions]:
        positional = self._signature.positional
        if len(args) > len(positional):
            raise TypeError(f"{self.path} takes {len(positional)} positional arguments here: name the others")
        arguments = dict(zip(positional, args, strict=False), **kwargs)
        if len(arguments) < len(args) + len(kwargs):
            raise TypeError(f"{self.path} has got an argument both by position and by name")

        try:
            message, arrays = _json.encode(self._signature.to_plain(arguments))
        except TypeError:
            if self._signature is not _UNKNOWN:
                raise
            # A name does not say whether its service is typed, and only a typed one can expect these values.
            message, arrays = _json.encode(_values.to_plain(arguments))
        return message, {**self._options, "send": arrays} if arrays else self._options

    def decode(self, reply: Reply[bytes]) -> Any:
        try:
            return self._signature.result(_json.decode(reply.message, reply.arrays, self._signature.max_repeated))
        except Malformed as error:
            raise bad_response(str(error)) from None

    def decode_item(self, item: bytes) -> Any:
        try:
            return self._signature.result(_json.decode_item(item, self._signature.max_repeated))
        except Malformed as error:
            raise bad_response(str(error)) from None


class Proxy:
    """Has a bound function for each public method of a class."""

    def __init__(self, bind: Callable[..., Any], interface: Any, name: str, options: CallOptions):
        if not isinstance(interface, type):
            raise TypeError(f"a proxy needs a class or a Protocol, not {interface!r}")
        self._arguments = (bind, interface, name, options)

        for_streams = {key: value for key, value in options.items() if key != "into"}
        for member in public_methods(interface):
            # It is never called. Binding it to anything removes `self` from its signature.
            method = Method(f"{name}/{member}", types.MethodType(getattr(interface, member), interface), typed=True)
            setattr(self, member, bind(method, **(for_streams if method._signature.is_stream else options)))

    def __reduce__(self) -> tuple[Any, ...]:
        return Proxy, self._arguments
