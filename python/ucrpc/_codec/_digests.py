"""Hashes a value whose form in JSON does not show whether it has arrived equal: a set, or the input of a serializer.

The receiver can test guesses against a digest. So none leaves unless the JSON has all that went into it, or the class
itself is meant to make the value: a default that it declares, or a cached property. Other attributes that do not travel
have a word in place of a digest.
"""

import base64
import collections
import contextlib
import enum
import functools
import hashlib
import json
import logging
import re
import threading
import types
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from .._arrays import _device, _ndarrays
from .._arrays._layout import Malformed
from . import _values
from ._members import NATIVE, array_of, attributes_of, fields_of, label_of, sort_of
from ._records import lost_attribute
from ._type_tree import is_model

_LENGTH = 8

_MAY_BE_BLANK = NATIVE | {list, tuple, dict, set, frozenset, collections.deque, collections.OrderedDict}
_LOCKS = (type(threading.Lock()), type(threading.RLock()))


def state_of(value: Any, fields: dict[str, Any] | None = None) -> dict[str, str]:
    """Describes the result of `attributes_of`, and those `fields` of `value` that do not travel.

    Raises `Malformed` unless all are blank. Whatever would let the receiver compare others would give them away.
    """
    state, attributes = {}, attributes_of(value)
    for name, it in (attributes | fields if fields else attributes).items():
        if not (blank := blank_of(type(value), name, it)):
            raise Malformed(lost_attribute(type(value).__name__, name))
        state[name] = blank
    return state


def blank_of(owner: Any, name: str, value: Any) -> str | None:
    """A word for an attribute that says nothing about its instance: it is empty, a lock, or what its class declares.

    Two attributes have the same word only if they are equal, even if the peer's class declares another default.
    """
    kind = type(value)
    if kind in _MAY_BE_BLANK and not value:
        limit = value.maxlen if kind is collections.deque else None
        return kind.__name__ if limit is None else f"deque of {limit}"
    if kind in _LOCKS:
        return "lock"
    if owner is collections.defaultdict:
        return _name_of(value)
    declared = is_model(owner) and (owner.__private_attributes__.get(name) or owner.__pydantic_fields__.get(name))
    if declared and type(declared.default) is kind and _values.are_equal(value, declared.default):
        return (_cached_word if kind in NATIVE else _word_for_default)(value)
    return None


def _word_for_default(default: Any) -> str | None:
    if hasattr(default, "get_secret_value"):
        return None
    try:
        return f"{type(default).__name__} {digest_of(default)}"
    except RecursionError:
        return None


_cached_word = functools.lru_cache(maxsize=1024, typed=True)(_word_for_default)


def _name_of(value: Any) -> str | None:
    """The name of a class or a function, unless several can share it, as lambdas and closures do."""
    is_function = isinstance(value, types.FunctionType) and not (value.__closure__ or value.__name__ == "<lambda>")
    return value.__qualname__ if is_function or isinstance(value, type) else None


def digest_of(value: Any) -> str:
    """Equal values have one digest in every process. Raises `Malformed` for state that cannot be compared."""
    return _Digests(is_strict=False).of(value).hex()


def digest_of_cache(owner: Any, name: str, value: Any) -> str:
    """Raises `Malformed` unless the digest stands for all of the value. The text of a file or a generator does not."""
    try:
        return _Digests(is_strict=True).of(value).hex()
    except (TypeError, ValueError, RecursionError):
        raise Malformed(
            f"the cached property {name!r} of {type(owner).__name__} cannot be compared: send a new instance"
        ) from None


class _Digests:
    """Hashes each part of one value once, however often the value refers to it."""

    def __init__(self, is_strict: bool):
        self.is_strict = is_strict
        # By their ids, which stay theirs while they are kept here.
        self._known: dict[int, tuple[bytes, Any]] = {}

    def of(self, value: Any) -> bytes:
        if type(value) in NATIVE:
            return _hash(value, self.of, self.is_strict)
        if id(value) not in self._known:
            self._known[id(value)] = _hash(value, self.of, self.is_strict), value
        return self._known[id(value)][0]


def _hash(value: Any, digest: Callable[[Any], bytes], is_strict: bool) -> bytes:
    kind: Any = type(value := _simplest(value))
    sort = sort_of(kind)
    parts: list[Any]
    if kind in NATIVE:
        parts = [ascii(int(value) if kind is float and value.is_integer() else value).encode()]
    elif sort in ("list", "set"):
        parts = [sort.encode(), *(list if sort == "list" else sorted)(map(digest, value))]
    elif sort == "dict":
        arrange = list if is_strict and kind is collections.OrderedDict else sorted
        parts = [b"dict", *arrange(digest(key) + digest(it) for key, it in value.items())]
    elif sort in ("record", "model"):
        parts = [digest(fields_of(value)), digest(attributes_of(value) if is_strict else state_of(value))]
    elif sort == "array":
        array = _on_host(value)
        is_other = is_strict and array.dtype.kind in "OSUTMm"
        content = digest(array.tolist()) if is_other else _ndarrays.packed(array).ravel().view("u1")
        parts = [digest([array.dtype.name, array.shape]), content]
    else:
        parts = [digest([label_of(kind), *_contents(value, is_strict)])]

    whole = hashlib.sha256()
    for part in parts:
        whole.update(part)
    return whole.digest()[:_LENGTH]


def _simplest(value: Any) -> Any:
    if isinstance(value, np.bool_ | np.integer | np.float16 | np.float32 | np.float64 | np.str_):
        return value.item()
    return value.value if isinstance(value, enum.Enum) and isinstance(value, str | int | float) else value


def _on_host(value: Any) -> Any:
    array = array_of(value)
    if isinstance(array, _device.OnDevice):
        raise Malformed("a tensor on a device cannot be compared in a set or behind a serializer: make it a field")
    return array


def _contents(value: Any, is_strict: bool = False) -> tuple[str | None, dict[str, Any]]:
    """The text and the attributes of any other object. It needs no text if it consists of its attributes."""
    if isinstance(value, enum.Enum):
        return value.name, {}
    if name := value.name if isinstance(value, logging.Logger) else _name_of(value):
        return name, {}
    kind: Any = type(value)
    if kind is re.Pattern:
        return f"{value.pattern!r} {value.flags}", {}
    if kind.__new__ is not object.__new__ or not (kind.__dictoffset__ or hasattr(kind, "__slots__")):
        if is_strict:
            # This raises unless the value could travel as a scalar, so that its text is all of it.
            _values.encode(value)
        return str(value), {} if callable(value) else getattr(value, "__dict__", {})
    state: Any = object.__getstate__(value)
    return None, (state[0] or {}) | state[1] if type(state) is tuple else state or {}


def is_shown(value: Any, plain: Any) -> bool:
    """Returns true if each scalar inside `value` can be read in `plain`, which a serializer has made of it."""
    texts = {_text(it) for it in _scalars_in(plain)}
    whole = "\0".join(texts)
    return all(any(it in texts or it in whole for it in _spellings(scalar)) for scalar in _scalars_in(value))


def _scalars_in(value: Any) -> Iterator[Any]:
    kind: Any = type(value := _simplest(value))
    sort = sort_of(kind)
    members: Any = ()
    if kind in NATIVE:
        yield value
    elif sort in ("list", "set", "dict"):
        members = value.items() if sort == "dict" else value
    elif sort in ("record", "model"):
        members = fields_of(value).values()
    elif sort == "array":
        members = _on_host(value).ravel().tolist()
    else:
        text, attributes = _contents(value)
        yield from () if text is None else [value]
        members = attributes.values()
    for member in members:
        yield from _scalars_in(member)


def _text(scalar: Any) -> str:
    return scalar.decode("latin-1") if type(scalar) is bytes else str(scalar)


def _spellings(scalar: Any) -> Iterator[str]:
    yield "" if scalar is None else _text(scalar)
    if type(scalar) in (str, bytes):
        data = scalar if type(scalar) is bytes else scalar.encode(errors="replace")
        yield from (base64.b64encode(data).decode(), base64.urlsafe_b64encode(data).decode(), data.hex())
    if isinstance(scalar, enum.Enum):
        yield scalar.name
    with contextlib.suppress(TypeError, ValueError):
        text = _values.encode(scalar)[0].decode()
        yield from (text.strip('"'), str(json.loads(text)))
