"""The description of the arrays in an attachment. `docs/internals/wire-format.md` defines it."""

import functools
import json
import math
from collections.abc import Callable, Container
from typing import Any, NamedTuple

import numpy as np

from .. import _native
from .._core import _metadata
from . import _dlpack, _dtypes
from ._dtypes import Array

KEY = "ucrpc-arrays"
ENCODED_KEY = KEY.encode()

# The name of an attachment that has no description.
PLAIN = "attachment"

# An entry of metadata has at most 32 KiB, with its key. Streams have the same limit, which also bounds the cache.
_MAX_BYTES = (32 << 10) - len(KEY)
# For a description that follows its arrays. It has room for about 100,000 tensors of a model.
_MAX_TRAILER = 8 << 20
# The limit of NumPy 1.
_MAX_DIMENSIONS = 32


class Malformed(ValueError):
    """A peer has sent a description that is wrong."""


class Form(NamedTuple):
    """One array of a description. `layout.rs` reads the fields in this order."""

    kind: type[Array]
    shape: tuple[int, ...]
    dtype: _dtypes.Dtype
    offset: int


def describe(arrays: dict[str, Array]) -> tuple[str, bytes]:
    """The value of the metadata, and what follows the arrays in the attachment.

    A description that is too long for metadata follows the arrays, and the metadata has its length.
    """
    text = _native.describe(arrays)
    if len(text) <= _MAX_BYTES:
        return text, b""
    if len(text) > _MAX_TRAILER:
        raise ValueError(
            f"the names and shapes of these {len(arrays)} arrays take {len(text)} bytes, and one message has room for "
            f"{_MAX_TRAILER}: use several calls, or a typed service"
        )
    return str(len(text)), text.encode()


def find(metadata: _metadata.Entries) -> str | None:
    description = dict(metadata).get(ENCODED_KEY)
    return None if description is None else description.decode("utf-8", "surrogateescape")


def parse(text: str) -> tuple[dict[str, Form], int]:
    """The form for each name, and the length of all arrays. Do not change the result."""
    return _parse(text) if len(text) <= _MAX_BYTES else _parse.__wrapped__(text)


# Programs send the same few shapes again and again, and JSON takes longer than a small call.
@functools.lru_cache(maxsize=64)
def _parse(text: str) -> tuple[dict[str, Form], int]:
    try:
        entries = json.loads(text)
    except (ValueError, RecursionError):
        entries = None
    if not isinstance(entries, list):
        raise Malformed("the description of the arrays is no JSON list")

    forms: dict[str, Form] = {}
    offset = 0
    for entry in entries:
        match entry:
            case [str(name), str(dtype), list(shape)] if name not in forms and _is_shape(shape):
                forms[name] = _form(name, dtype, shape, offset)
                offset += math.prod(shape) * forms[name].dtype.itemsize
            case _:
                raise Malformed(f"entry {len(forms)} of the arrays is not a new name with a dtype and a shape")
    return forms, offset


def _is_shape(shape: list[Any]) -> bool:
    return len(shape) <= _MAX_DIMENSIONS and all(type(size) is int and 0 <= size < 1 << 63 for size in shape)


def _form(name: str, dtype: str, shape: list[int], offset: int) -> Form:
    if dtype not in _dtypes.STANDARD and dtype not in _dtypes.EXTENDED and dtype != _dtypes.ARROW_NAME:
        raise Malformed(f"the array {name!r:.80} has the unknown dtype {dtype!r:.80}")
    # NumPy also refuses an empty array whose other dimensions overflow.
    if math.prod(filter(None, shape)) * _dtypes.by_name(dtype).itemsize >= 1 << 63:
        raise Malformed(f"the array {name!r:.80} has an impossible shape")
    return Form(_dlpack.class_for(dtype), tuple(shape), _dtypes.by_name(dtype), offset)


def forms_in(text: str | None, length: int, tail: Callable[[int], bytes]) -> dict[str, Form]:
    """The arrays of an attachment of `length` bytes. `tail` returns so many of its last bytes."""
    if text is None:
        return {PLAIN: Form(np.ndarray, (length,), np.dtype(np.uint8), 0)} if length else {}
    if len(text) > _MAX_BYTES:
        raise Malformed(f"the description of the arrays is longer than {_MAX_BYTES} bytes")

    if text.isdigit():
        most = min(length, _MAX_TRAILER)
        if not text.isascii() or len(text) > len(str(most)) or not 0 < int(text) <= most:
            raise Malformed(f"the description of the arrays cannot have {text:.20} bytes")
        forms, needed = parse(tail(int(text)).decode(errors="replace"))
        needed += int(text)
    else:
        forms, needed = _parse(text)

    if needed != length:
        raise Malformed(f"the arrays are described as {needed} bytes, and the attachment has {length}")
    return forms


def needs_bytes(text: str) -> bool:
    """Returns false if all arrays of a description are empty."""
    return text.isdigit() or parse(text)[1] > 0


def views(text: str | None, attachment: Any) -> dict[str, Array]:
    """The arrays in a buffer, without copies."""
    forms = forms_in(text, len(attachment), lambda length: bytes(memoryview(attachment)[-length:]))
    return {name: kind(shape, dtype, attachment, offset) for name, (kind, shape, dtype, offset) in forms.items()}


def copies(text: str | None, attachment: _native.Unread) -> dict[str, Array]:
    """The arrays of an attachment, each in memory of its own."""
    return attachment.read_arrays(forms_in(text, len(attachment), attachment.tail))


def unpack(metadata: _metadata.Entries, attachment: _native.Buffer | None) -> dict[str, Array]:
    """The `private` arrays of a request or a response."""
    return _native.unpack(metadata, attachment) or private(views(find(metadata), attachment or b""))


def private(sources: dict[str, Array], placed: Container[str] = ()) -> dict[str, Array]:
    """Copies arrays, except for the `placed` ones and for Arrow's data, which is immutable."""
    return {name: it if name in placed or it.dtype.names else it.copy() for name, it in sources.items()}
