"""The description of the arrays in an attachment. `docs/wire-format.md` defines it."""

import functools
import json
import math
from collections.abc import Mapping
from typing import Any

from . import _dlpack, _dtypes
from ._dtypes import Array

KEY = "ucrpc-arrays"

# The name of an attachment that has no description.
PLAIN = "attachment"

# An entry of metadata has at most 32 KiB, with its key. Streams have the same limit, which also bounds the cache.
_MAX_BYTES = (32 << 10) - len(KEY)
# For a description that follows its arrays. It has room for about 100,000 tensors of a model.
_MAX_TRAILER = 8 << 20
# The most arrays whose description is kept for the next call.
_MAX_CACHED = 1024
# The limit of NumPy 1.
_MAX_DIMENSIONS = 32

_encode = json.JSONEncoder(separators=(",", ":")).encode


class Malformed(ValueError):
    """A peer has sent a description that is wrong."""


def describe(arrays: Mapping[str, Array]) -> tuple[str, bytes]:
    """The value of the metadata, and what follows the arrays in the attachment.

    A description that is too long for metadata follows the arrays, and the metadata has its length.
    """
    forms = tuple([(name, array.dtype, array.shape) for name, array in arrays.items()])
    text = _describe(forms) if len(forms) <= _MAX_CACHED else _describe.__wrapped__(forms)
    if len(text) <= _MAX_BYTES:
        return text, b""
    if len(text) > _MAX_TRAILER:
        raise ValueError(
            f"the names and shapes of these {len(arrays)} arrays take {len(text)} bytes, and one message has room for "
            f"{_MAX_TRAILER}: use several calls"
        )
    return str(len(text)), text.encode()


# Programs send the same few shapes again and again, and JSON takes longer than a small call.
@functools.lru_cache(maxsize=64)
def _describe(arrays: tuple[tuple[str, _dtypes.Dtype, tuple[int, ...]], ...]) -> str:
    return _encode([(name, _dtypes.name_of(dtype), shape) for name, dtype, shape in arrays])


@functools.lru_cache(maxsize=64)
def _parse(text: str) -> tuple[dict[str, tuple[int, str, tuple[int, ...]]], int]:
    """The offset, dtype and shape for each name, and the length of all arrays."""
    try:
        entries = json.loads(text)
    except (ValueError, RecursionError):
        entries = None
    if not isinstance(entries, list):
        raise Malformed("the description of the arrays is no JSON list")
    places: dict[str, tuple[int, str, tuple[int, ...]]] = {}
    offset = 0
    for entry in entries:
        match entry:
            case [str(name), str(dtype), list(shape)] if name not in places and _is_shape(shape):
                if dtype not in _dtypes.STANDARD and dtype not in _dtypes.EXTENDED:
                    raise Malformed(f"the array {name!r:.80} has the unknown dtype {dtype!r:.80}")
                places[name] = (offset, dtype, tuple(shape))
                offset += math.prod(shape) * _dtypes.by_name(dtype).itemsize
            case _:
                raise Malformed(f"entry {len(places)} of the arrays is not a new name with a dtype and a shape")
    return places, offset


def _is_shape(shape: list[Any]) -> bool:
    return len(shape) <= _MAX_DIMENSIONS and all(type(size) is int and 0 <= size < 1 << 63 for size in shape)


def _trailer(digits: str, attachment: Any) -> memoryview:
    most = min(len(attachment), _MAX_TRAILER)
    if not digits.isascii() or len(digits) > len(str(most)) or not 0 < int(digits) <= most:
        raise Malformed(f"the description of the arrays cannot have {digits:.20} bytes")
    return memoryview(attachment)[-int(digits) :]


def views(text: str | None, attachment: Any) -> dict[str, Array]:
    """The arrays in a buffer, without copies."""
    length = len(attachment)
    if text is None:
        return {PLAIN: _dlpack.over(attachment, 0, "uint8", (length,))} if length else {}
    if len(text) > _MAX_BYTES:
        raise Malformed(f"the description of the arrays is longer than {_MAX_BYTES} bytes")

    if text.isdigit():
        trailer = _trailer(text, attachment)
        places, needed = _parse.__wrapped__(str(trailer, errors="replace"))
        needed += len(trailer)
    else:
        places, needed = _parse(text)

    if needed != length:
        raise Malformed(f"the arrays are described as {needed} bytes, and the attachment has {length}")
    try:
        return {name: _dlpack.over(attachment, *place) for name, place in places.items()}
    except ValueError as error:
        # NumPy refuses an empty array whose other dimensions overflow.
        raise Malformed(f"an array has an impossible shape: {error}") from None
