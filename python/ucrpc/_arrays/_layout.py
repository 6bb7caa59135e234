"""The description of the arrays in an attachment. `docs/internals/wire-format.md` defines it."""

import functools
import json
from collections.abc import Callable, Container
from typing import Any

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
# Of the longer descriptions, the last ones of up to this many bytes are cached. That is enough for 15,000 tensors.
_MAX_CACHED = 1 << 20
# For a description that follows its arrays. It has room for about 100,000 tensors of a model.
_MAX_TRAILER = 8 << 20


class Malformed(ValueError):
    """A peer has sent a description that is wrong."""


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


def parse(text: str) -> _native.Forms:
    parser = _parse if len(text) <= _MAX_BYTES else _parse_long if len(text) <= _MAX_CACHED else _parse.__wrapped__
    return parser(text)


# Programs send the same few shapes again and again, and JSON takes longer than a small call.
@functools.lru_cache(maxsize=64)
def _parse(text: str) -> _native.Forms:
    try:
        entries = json.loads(text)
    except (ValueError, RecursionError):
        entries = None
    if not isinstance(entries, list):
        raise Malformed("the description of the arrays is no JSON list")

    try:
        return _native.Forms(entries, _kind_of)
    except ValueError as error:
        raise Malformed(str(error)) from None


# A process mostly loads one model again and again, and perhaps a draft model beside it.
_parse_long = functools.lru_cache(maxsize=2)(_parse.__wrapped__)


def _kind_of(name: str) -> tuple[type[Array], _dtypes.Dtype, int] | None:
    """For `_native.Forms`."""
    try:
        dtype = _dtypes.by_name(name)
    except KeyError:
        return None
    return _dlpack.class_for(name), dtype, dtype.itemsize


@functools.lru_cache(maxsize=64)
def _plain(length: int) -> _native.Forms:
    return _native.Forms([[PLAIN, "uint8", [length]]] if length else [], _kind_of)


def forms_in(text: str | None, length: int, tail: Callable[[int], bytes]) -> _native.Forms:
    """The arrays of an attachment of `length` bytes. `tail(count)` returns its last `count` bytes."""
    if text is None:
        return _plain(length)
    if len(text) > _MAX_BYTES:
        raise Malformed(f"the description of the arrays is longer than {_MAX_BYTES} bytes")

    if text.isdigit():
        most = min(length, _MAX_TRAILER)
        if not text.isascii() or len(text) > len(str(most)) or not 0 < int(text) <= most:
            raise Malformed(f"the description of the arrays cannot have {text:.20} bytes")
        forms = parse(tail(int(text)).decode(errors="replace"))
        needed = forms.size + int(text)
    else:
        forms = _parse(text)
        needed = forms.size

    if needed != length:
        raise Malformed(f"the arrays are described as {needed} bytes, and the attachment has {length}")
    return forms


def needs_bytes(text: str) -> bool:
    """Returns false if all arrays of a description are empty."""
    return text.isdigit() or parse(text).size > 0


def forms_of(text: str | None, attachment: Any) -> _native.Forms:
    """Like `forms_in`, for an attachment in one buffer."""
    return forms_in(text, len(attachment), lambda length: bytes(memoryview(attachment)[-length:]))


def views(text: str | None, attachment: Any) -> dict[str, Array]:
    """The arrays in a buffer, without copies."""
    return forms_of(text, attachment).views(attachment)


def copies(text: str | None, attachment: _native.Unread) -> dict[str, Array]:
    """The arrays of an attachment, each in memory of its own."""
    return attachment.read_arrays(forms_in(text, len(attachment), attachment.tail))


def unpack(metadata: _metadata.Entries, attachment: _native.Buffer | None) -> dict[str, Array]:
    """The `private` arrays of a request or a response."""
    return _native.unpack(metadata, attachment) or private(views(find(metadata), attachment or b""))


def private(sources: dict[str, Array], placed: Container[str] = ()) -> dict[str, Array]:
    """Copies arrays, except for the `placed` ones and for Arrow's data, which is immutable."""
    return {name: it if name in placed or it.dtype.names else it.copy() for name, it in sources.items()}
