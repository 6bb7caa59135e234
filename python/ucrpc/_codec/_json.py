"""Values as JSON, with their arrays beside it. `docs/internals/wire-format.md` defines the format."""

import json
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec
import numpy as np

from .. import _native
from .._arrays import _device, _layout, _ndarrays
from .._arrays._dtypes import Array
from .._arrays._layout import Malformed
from ._stream_items import Encoded

_ARRAY = "$array"
_BYTES = "$bytes"
_DOLLAR = ord("$")
# The first byte of a message with packed values.
_PACKED = b"\xff"
# It may follow the packed values, and is no JSON.
_BINDING = b"!"

READS_PACKED = (_PACKED, b"\r\t")
"""A request begins with one of these if its result may have packed values."""

_decode = msgspec.json.Decoder().decode


def simplifier(kind: type) -> Callable[[Any], Any]:
    """For `_native.encode`."""
    return _simplify


def _simplify(value: Any) -> Any:
    """What the module `json` makes of a value, or else an array."""
    if isinstance(value, np.generic) and value.dtype.kind in "biuf":
        return value.item()
    if isinstance(value, dict):
        return dict(value.items())
    if isinstance(value, list | tuple):
        return list(value)
    if isinstance(value, str | int | float):
        return json.loads(json.dumps(value))
    if isinstance(value, bytes | bytearray):
        return bytes(value)

    try:
        return _ndarrays.to_array(value)
    except TypeError:
        if hasattr(value, "__dlpack__"):
            raise
        raise TypeError(
            f"{type(value).__name__} is neither JSON nor an array, and nothing is pickled: remove typed=False"
        ) from None


def key_text(key: Any) -> str:
    """For `_native.encode`: what the module `json` makes of a key."""
    text: str = next(iter(json.loads(json.dumps({key: None}))))
    return text


def encode(value: Any) -> tuple[bytes, dict[str, Array]]:
    """The JSON of a value of an untyped service, and the arrays that it refers to."""
    return _native.encode(value, simplifier, key_text)[:2]


def mark_binding(message: bytes) -> bytes:
    """Makes a message unreadable for a receiver that would ignore its notes."""
    start = _native.text_start(message)
    return b"".join([message[:start] or _PACKED + bytes(8), _BINDING, message[start:]])


def parse(message: bytes) -> Any:
    """The value, with references in place of its arrays. Raises `Malformed`."""
    return decode(message, None)


def decode(message: bytes, arrays: dict[str, Array] | None, max_repeated: float = math.inf) -> Any:
    """Raises `Malformed` if the peer has made a mistake, or refers again to more than `max_repeated` bytes."""
    is_packed = message[:1] == _PACKED
    text = message[_native.text_start(message) :].removeprefix(_BINDING) if is_packed else message
    try:
        try:
            parsed = _decode(text)
        except msgspec.DecodeError:
            # msgspec is several times faster, but refuses NaN, infinities and lone surrogates.
            parsed = json.loads(text.decode())
        return _native.resolve(parsed, message, arrays, max_repeated) if _DOLLAR in text else parsed
    except (ValueError, RecursionError) as error:
        raise Malformed(f"the message is not valid JSON: {error}") from None


def resolve(parsed: Any, arrays: dict[str, Array], max_repeated: float) -> Any:
    """Does the rest of `decode` for a part of the result of `parse`."""
    try:
        return _native.resolve(parsed, b"", arrays, max_repeated)
    except ValueError as error:
        raise Malformed(f"the message is not valid JSON: {error}") from None


def names_at(message: bytes, paths: Iterable[str], parsed: Any = None) -> dict[str, str]:
    """The names of the arrays at paths such as "layers.0.keys". A path with no array or with several is left out."""
    try:
        return _native.names_at(parsed or parse(message), list(paths))
    except Malformed:
        return {}


def paths_in(message: bytes, max_length: int) -> Iterator[str]:
    """The paths of a message's arrays in their order, each cut to so many characters."""
    try:
        pending = [("", _members(parse(message)))]
    except Malformed:
        return

    while pending:
        prefix, members = pending[-1]
        for key, member in members:
            if key in (_ARRAY, _BYTES) and isinstance(member, str):
                yield prefix[:-1]
            elif isinstance(member, dict | list):
                pending.append((f"{prefix}{key}."[: max_length + 1], _members(member)))
                break
        else:
            pending.pop()


def _members(value: Any) -> Iterator[tuple[Any, Any]]:
    return iter(value.items()) if isinstance(value, dict) else enumerate(value if isinstance(value, list) else ())


def to_item(message: bytes, found: dict[str, Array]) -> Encoded:
    """A message of a stream. Its arrays follow the JSON, unless Arrow's data is among them: then they are attached."""
    if not found:
        return message
    arrays = _ndarrays.to_arrays(found)
    text, trailer = _layout.describe(arrays)
    head, packed = b"%b\n%b\n" % (message, text.encode()), [*map(_ndarrays.packed, arrays.values())]
    if not any(it.dtype.names for it in packed) or _device.among(packed):
        return [head, *packed, trailer]
    return head, packed[0] if len(packed) == 1 and _ndarrays.is_immutable(packed[0]) else _native.copy_of(
        [*packed, trailer]
    )


def from_item(item: _native.Unread) -> tuple[bytes, dict[str, Array]]:
    message = item.read_message()
    if not item:
        return message, {}
    description = item.readline()
    if not description.endswith(b"\n"):
        return message + description, {}

    text = description[:-1].decode(errors="replace")
    if not item and item.has_attachment and _layout.needs_bytes(text):
        return message, _layout.private(_layout.views(text, item.take_attachment()))
    return message, _layout.copies(text, item)
