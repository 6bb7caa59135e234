"""Applies the signature of a function to the arguments and results that a peer has sent."""

import contextlib
import functools
import inspect
import math
import types
import typing
from collections.abc import AsyncIterable, Callable, Iterable
from typing import Any

import msgspec
import numpy as np

from .. import _native
from .._arrays import _arrow
from .._arrays._dtypes import Array
from .._arrays._layout import Malformed
from .._core._errors import Internal, InvalidArgument, RpcError
from .._core._logging import log
from . import _arrival, _json, _notes, _stream_hints, _unset
from ._decorators import is_generator, signature_of
from ._stream_items import Encoded
from ._type_tree import Search, tree_of
from ._unset import NOTHING, Unset
from ._validation import ENDS_OF_ROWS, Validation, encode_by_name, flags_for, flags_in
from ._values import Converter, key_text, scalar_type, simplifier

# The annotations that are checked, and the types that each accepts.
_ACCEPTED: dict[Any, tuple[type, ...]] = {
    bool: (bool,),
    int: (int,),
    float: (int, float),
    str: (str,),
    bytes: (bytes,),
    list: (list,),
    dict: (dict,),
    types.NoneType: (types.NoneType,),
}


ARGUMENTS = "$arguments"
"""The array with the JSON of the other arguments, in a call whose client streams and which so has no message."""

# A peer can refer to one array many times. Where each reference may be copied, the repeats have so many bytes at most.
_MAX_REPEATED = 64 << 20

# A value that arrives with exactly its annotated one of these types needs no conversion and no check.
_READY = (bool, int, float, str, bytes)
# A message has neither notes nor flags if its last byte is above this one, because those are white space.
_SPACE = ord(" ")

# The bytes of a dictionary, those of an instance with its own dictionary and set, and those for each of its fields.
_DICTIONARY = 192
_INSTANCE = 512
_FIELD = 64


class Signature:
    """A function whose values arrive as JSON has them. Simple annotations are checked."""

    token: type | None = None
    """The annotation of the stream's items, if `_native.encode_token` and `_native.decode_token` know it."""

    def __init__(self, function: Callable[..., Any]):
        parameters = signature_of(function).parameters.values()
        if any(it.kind in (it.POSITIONAL_ONLY, it.VAR_POSITIONAL) for it in parameters):
            raise TypeError("arguments travel by name, so a method cannot have *args or positional-only parameters")

        named = [it for it in parameters if it.kind != it.VAR_KEYWORD]
        self.positional = [it.name for it in named if it.kind == it.POSITIONAL_OR_KEYWORD]
        self._named = {it.name for it in named}
        self._others = next((it.name for it in parameters if it.kind == it.VAR_KEYWORD), None)
        self._required = {it.name for it in named if it.default is it.empty}

        self.is_stream = is_generator(function)
        self.upload: str | None = None
        """The parameter that the client streams."""
        self.upload_is_iterable = False
        """Its annotation allows several passes, unlike `Iterator`."""
        self.max_repeated = math.inf
        self.may_return_arrays = True
        self._read_annotations(function)

    def _read_annotations(self, function: Callable[..., Any]) -> None:
        try:
            hints = typing.get_type_hints(function)
        except (NameError, TypeError):
            # The annotations name something that exists only for the type checker.
            hints = {}
        self._checks = {name: (hint, _check_for(hint)) for name, hint in hints.items() if name in self._named}

    @functools.cached_property
    def object_size(self) -> int:
        """The most bytes that one object in the JSON of a request takes when it is decoded, without its members."""
        return _DICTIONARY

    def encode_arguments(self, arguments: dict[str, Any], packs: bool) -> tuple[bytes, dict[str, Array]]:
        """The message and its arrays. `packs` lets a typed call and its result have packed values."""
        try:
            return _json.encode(arguments)
        except Malformed as change:
            raise _refusal(change) from None

    def encode_result(self, result: Any, packs: bool) -> tuple[bytes, dict[str, Array]]:
        """Raises `Malformed` if the result would arrive as another value."""
        return _native.encode(result, _json.simplifier, _json.key_text, packs)[:2]

    def result(self, message: bytes, arrays: dict[str, Array]) -> Any:
        """The function's result. Raises `Malformed`."""
        return _json.decode(message, arrays)

    def encode_item(self, item: Any, packs: bool) -> Encoded:
        """Encodes an item of the function's stream. Raises `Malformed` as `encode_result` does."""
        return _json.to_item(*self.encode_result(item, packs))

    def decode_item(self, item: _native.Unread) -> Any:
        """Decodes an item of the function's stream. A block of a file has no message, and gives `None`."""
        return self.result(*_json.from_item(item)) if item or not item.has_attachment else None

    def arguments(self, message: bytes, arrays: dict[str, Array]) -> dict[str, Any]:
        """Raises `Malformed` or `InvalidArgument`."""
        arguments: dict[str, Any] = _json.decode(message, arrays, self.max_repeated)
        if type(arguments) is not dict or arguments.keys() != self._named:
            self.check_names(arguments)
        self.apply_annotations(arguments, message)
        return arguments

    def check_names(self, plain: Any) -> None:
        if not isinstance(plain, dict):
            raise InvalidArgument("the message must be a JSON object with the arguments")
        if not self._required <= plain.keys():
            raise InvalidArgument(f"the argument {min(self._required - plain.keys())!r} is missing")
        if self._others is None and not plain.keys() <= self._named:
            raise InvalidArgument(f"there is no parameter {min(plain.keys() - self._named)!r}")

    def apply_annotations(self, arguments: dict[str, Any], message: bytes) -> None:
        """Changes `arguments`, which has some or all of those in the message."""
        for name, (hint, fits) in self._checks.items():
            if name in arguments and not fits(value := arguments[name]):
                found = f"an array of {value.dtype}" if isinstance(value, np.ndarray) else type(value).__name__
                raise InvalidArgument(f"the argument {name!r} must be {inspect.formatannotation(hint)}, not {found}")

    def check_form(self, name: str, plain: Any) -> None:
        """Checks an argument whose arrays do not have their content yet, so no code of the program may see it."""
        self.apply_annotations({name: plain}, b"")


class UnknownSignature(Signature):
    """A method of which the caller knows only the name."""

    def __init__(self) -> None:
        super().__init__(lambda **arguments: None)

    def encode_arguments(self, arguments: dict[str, Any], packs: bool) -> tuple[bytes, dict[str, Array]]:
        try:
            return encode_by_name(arguments)
        except Malformed as change:
            raise _refusal(change) from None


def _refusal(change: Malformed) -> InvalidArgument:
    error = InvalidArgument(str(change))
    error.did_not_run = True
    return error


class TypedSignature(Signature):
    """A function whose values arrive as its annotations say."""

    def _read_annotations(self, function: Callable[..., Any]) -> None:
        title = getattr(function, "__qualname__", repr(function))
        try:
            hints = typing.get_type_hints(function, include_extras=True)
        except NameError as error:
            raise TypeError(
                f"the annotations of {title} must exist at run time, or else write typed=False: {error}"
            ) from None

        result = hints.pop("return", Any)
        if _stream_hints.is_stream(result):
            self.is_stream = True
            result = _stream_hints.message_of(result)
        result = Any if result in (typing.NoReturn, typing.Never) else result
        self._result = _Slot(result, f"the result of {title}", is_argument=False)
        self.token = result if result is str or result is int else None
        self.may_return_arrays = self._result.converter.may_have_arrays

        self._parameters = dict(signature_of(function).parameters)
        self._separate_upload(hints, title)
        self._slots = {
            name: _Slot(hints.get(name, Any), f"the argument {name!r} of {title}", is_argument=True)
            for name in self._parameters
        }
        self._takes_models = any(it.has_models for it in self._slots.values())
        self._watches_arguments = True
        if any(it.converter.may_copy for it in (self._result, *self._requests, *self._slots.values())):
            self.max_repeated = _MAX_REPEATED

    def _separate_upload(self, hints: dict[str, Any], title: str) -> None:
        """Removes the parameter that the client streams from those that travel in the JSON."""
        names = [name for name, hint in hints.items() if name in self._named and _stream_hints.is_stream(hint)]
        if len(names) > 1:
            raise TypeError(f"{title} can take only one stream, but has {' and '.join(names)}")

        self._requests: list[_Slot] = []
        """Has the slot for the items of that stream, if there is one."""
        for name in names:
            self.upload = name
            self.upload_is_iterable = (typing.get_origin(hints[name]) or hints[name]) in (Iterable, AsyncIterable)
            self._requests.append(_Slot(_stream_hints.message_of(hints[name]), f"an item of {name!r} of {title}", True))
            del self._parameters[name]
            self._named.remove(name)
            self._required.discard(name)

    @functools.cached_property
    def defaults(self) -> dict[str, Any]:
        """The default arguments that are values of their annotations. Others, such as `...`, stand for no value."""
        defaults = {}
        for name, it in self._parameters.items():
            if it.default is not it.empty:
                with contextlib.suppress(TypeError, Malformed, msgspec.ValidationError):
                    try:
                        message, arrays, _, classes = _native.encode(it.default, simplifier, key_text)
                    except Malformed:
                        # A call that relies on this value is refused, and must not get the server's default instead.
                        defaults[name] = it.default
                        continue
                    plain = _json.decode(message, arrays)
                    converter = self._slots[name].converter
                    if not converter.runs_code:
                        converter.convert(plain, NOTHING)
                    elif not (classes or type(plain) in (list, dict) or arrays):
                        # No record or model is made of a scalar here, so none of their code runs.
                        msgspec.convert(plain, converter.hint, dec_hook=lambda kind, it: it)
                    defaults[name] = it.default
        return defaults

    def encode_arguments(self, arguments: dict[str, Any], packs: bool) -> tuple[bytes, dict[str, Array]]:
        try:
            message, arrays, has_other_keys, classes = _native.encode(arguments, simplifier, key_text, packs, True)
            if self._watches_arguments:
                self._validate_arguments(arguments, has_other_keys, classes)
            if classes and _notes.are_needed(classes, self._labels):
                message = _notes.add(message, arguments) + flags_for(len(arguments), classes)
        except Malformed as change:
            raise _refusal(change) from None
        return message, arrays

    @functools.cached_property
    def object_size(self) -> int:
        trees = (tree_of(it.converter.hint) for it in (*self._slots.values(), *self._requests))
        classes = (node for it in trees for node in Search(it, lambda node: node.fields).nodes)
        return _DICTIONARY + max((_INSTANCE + _FIELD * len(it.fields) for it in classes), default=0)

    @functools.cached_property
    def _labels(self) -> frozenset[str]:
        return frozenset().union(*(it.validation.labels for it in self._slots.values()))

    def _validate_arguments(self, arguments: dict[str, Any], has_other_keys: bool, classes: tuple[Any, ...]) -> None:
        for name, value in arguments.items():
            slot = self._slots.get(name if self._others is None or name in self._named else self._others)
            if slot is not None and slot.watches_sending:
                slot.validation.sending(value, has_other_keys, classes)
        self._watches_arguments = any(it.watches_sending for it in self._slots.values())

    def encode_result(self, result: Any, packs: bool) -> tuple[bytes, dict[str, Array]]:
        return self._result.encode(result, packs)

    def result(self, message: bytes, arrays: dict[str, Array]) -> Any:
        return self._result.decode(message, arrays, self.max_repeated)

    def encode_item(self, item: Any, packs: bool) -> Encoded:
        return self._result.encode_item(item, packs)

    def decode_item(self, item: _native.Unread) -> Any:
        return self._result.decode_item(item, self.max_repeated)

    def encode_request(self, item: Any) -> Encoded:
        """Encodes an item of the client's stream. Raises `InvalidArgument` if it would arrive as another value."""
        try:
            return self._requests[0].encode_item(item, True)
        except Malformed as change:
            raise InvalidArgument(str(change)) from None

    def decode_request(self, check: Callable[[bytes], object], item: _native.Unread) -> Any:
        """Decodes an item of the client's stream, once `check` has seen its message. Raises `InvalidArgument`."""
        try:
            return self._requests[0].decode_item(item, self.max_repeated, check)
        except Malformed as error:
            raise InvalidArgument(f"in the stream {self.upload!r}, {error}") from None

    def check_form(self, name: str, plain: Any) -> None:
        converter = self._slots[name if self._others is None or name in self._named else self._others].converter
        if converter.runs_code:
            return
        try:
            converter.convert(plain, NOTHING)
        except Malformed as error:
            raise InvalidArgument(f"the argument {name!r} does not fit its annotation: {error}") from None

    def apply_annotations(self, arguments: dict[str, Any], message: bytes) -> None:
        unset: Unset = _unset.find(message, arguments) if self._takes_models else NOTHING
        flags = notes = None
        if message[-1] <= _SPACE and message.endswith(ENDS_OF_ROWS):
            notes = _notes.read(message)
            flags = flags_in(message, bool(notes))
        for name, plain in arguments.items():
            slot = self._slots[name if self._others is None or name in self._named else self._others]
            if type(plain) is slot.ready and notes is None:
                continue
            if flags:
                try:
                    slot.validation.check_flags(plain, *flags[name])
                except Malformed as change:
                    raise InvalidArgument(str(change)) from None
            try:
                if notes and name in notes:
                    arguments[name] = _arrival.convert(slot.converter, plain, unset, notes[name])
                else:
                    arguments[name] = slot.converter.convert(plain, unset)
                if slot.watches_receiving:
                    slot.validation.received(plain, arguments[name], message)
            except _arrival.Changed as change:
                raise InvalidArgument(f"the argument {name!r} would not arrive as it is: {change}") from None
            except Malformed as error:
                raise InvalidArgument(f"the argument {name!r} does not fit its annotation: {error}") from None
            except Exception as error:
                if isinstance(error, RpcError) or not slot.has_models:
                    raise
                log.exception("a validator of %s has raised", slot.what)
                raise Internal(
                    f"a validator of the argument {name!r} has raised {type(error).__name__}: "
                    "it must also accept the value that it has made, in JSON's form"
                ) from None


class _Slot:
    """A parameter, a result, or the items of a stream. Small calls read only its plain attributes."""

    def __init__(self, hint: Any, what: str, is_argument: bool):
        self.what = what
        self._is_argument = is_argument
        self.converter = Converter(hint, what)
        self.has_models = self.converter.has_models
        self.ready = hint if hint in _READY else None
        self.watches_sending = self.watches_receiving = True
        # An item of this class travels as the attachment of an empty message.
        self._arrow = hint if _arrow.is_arrow(hint) else None

    @functools.cached_property
    def validation(self) -> Validation:
        """It is made at the first call, because a model may refer to classes that are defined after the method."""
        validation = Validation(self.converter, self.what, self._is_argument)
        self.watches_sending, self.watches_receiving = validation.watches_sending, validation.watches_receiving
        return validation

    def encode(self, value: Any, packs: bool, is_item: bool = False) -> tuple[bytes, dict[str, Array]]:
        """Encodes a value that is a whole message. Raises `Malformed` if it would arrive as another one."""
        message, arrays, has_other_keys, classes = _native.encode(value, simplifier, key_text, packs)
        if self.watches_sending:
            self.validation.sending(value, has_other_keys, classes)
        if classes and _notes.are_needed(classes, self.validation.labels):
            message = _notes.add(message, {"": value})
            # A typed caller asks for packed values unless it receives arrays with `into`.
            if (packs or (arrays and not is_item)) and _notes.are_binding(classes):
                message = _json.mark_binding(message)
        return message, arrays

    def decode(self, message: bytes, arrays: dict[str, Array], max_repeated: float) -> Any:
        """Decodes a value that is a whole message. Raises `Malformed`."""
        plain = _json.decode(message, arrays, max_repeated)
        has_rows = message[-1] <= _SPACE
        if type(plain) is self.ready and not has_rows:
            return plain
        try:
            unset = _unset.find(message, plain) if self.has_models else NOTHING
            if has_rows and message.endswith(_notes.ENDS) and (note := _notes.read(message).get("")):
                value = _arrival.convert(self.converter, plain, unset, note)
            else:
                value = self.converter.convert(plain, unset)
            if self.watches_receiving:
                self.validation.received(plain, value, message)
        except Malformed as error:
            subject = "an item" if self._is_argument else "the result"
            fault = (
                "would not arrive as it is" if isinstance(error, _arrival.Changed) else "does not fit its annotation"
            )
            raise Malformed(f"{subject} {fault}: {error}") from None
        return value

    def encode_item(self, item: Any, packs: bool) -> Encoded:
        if type(item) is self._arrow:
            return b"", _arrow.write(item)
        message, arrays = self.encode(item, packs, True)
        return _native.pack_item(message, arrays) or _json.to_item(message, arrays) if arrays else message

    def decode_item(self, item: _native.Unread, max_repeated: float, check: Callable[[bytes], object] = len) -> Any:
        if not item and item.has_attachment:
            return None if self._arrow is None else _arrow.read(self._arrow, item.take_attachment())
        message, arrays = _json.from_item(item)
        check(message)
        return self.decode(message, arrays, max_repeated)


def _check_for(hint: Any) -> Callable[[Any], bool]:
    """Checks the outermost type and the dtype of an array. Other annotations accept everything."""
    origin = typing.get_origin(hint) or hint
    if origin in (typing.Union, types.UnionType):
        checks = [_check_for(member) for member in typing.get_args(hint)]
        return lambda value: any(fits(value) for fits in checks)
    # Depending on NumPy's version, `NDArray` is an alias with a value.
    if origin is np.ndarray or typing.get_origin(getattr(origin, "__value__", None)) is np.ndarray:
        scalar = scalar_type(hint) or np.generic
        return lambda value: isinstance(value, np.ndarray) and issubclass(value.dtype.type, scalar)
    accepted = _ACCEPTED.get(origin, object) if isinstance(origin, type) else object
    return lambda value: isinstance(value, accepted)
