"""The items of streams on their way to and from the native module: messages, their attachments, and files."""

import dataclasses
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable
from typing import Any, Generic, TypeAlias, TypeVar

from .. import _native
from .._arrays import _ndarrays
from .._arrays._device import OnDevice, Unfilled
from .._arrays._ndarrays import ArrayLike
from .._core._file import File

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_Message: TypeAlias = bytes | _native.Buffer | list[Any]
Encoded: TypeAlias = _Message | tuple[_Message, object] | _native.OpenFile
"""What `Sender.send` takes: a message, the buffers of one, either of these with an attachment, or a file."""

Decoder: TypeAlias = Callable[[_native.Unread], T]


@dataclasses.dataclass(frozen=True, slots=True)
class Attached(Generic[T_co]):
    """An item of a stream: a message with `data` as its attachment. The reader needs `with_attachments` or `write_to`.

    `data` is a buffer on the host or a `File`. A buffer is copied when the stream takes the item, unless it is `bytes`,
    a received attachment, or comes from `freeze` or a `Region`. A region's array may be read until the call has ended.
    A stream to a peer that cannot receive attachments, such as one of gRPC, fails.
    """

    message: T_co
    data: ArrayLike | File


WITH_ATTACHMENTS = (Attached, File)
"""The classes of the items that are more than a message."""


def encode_item(encode: Callable[[Any], Encoded], item: Any) -> Encoded:
    """Encodes any item of a stream. `encode` does that for a message."""
    if not isinstance(item, WITH_ATTACHMENTS):
        return encode(item)
    if isinstance(item, File):
        return item._for_reading()

    message = encode(item.message)
    if not isinstance(message, bytes | _native.Buffer | list):
        raise TypeError("Arrow's data travels as the attachment of its message, which cannot have a second one")
    return message, _to_attachment(item.data)


async def encode_items(
    encode: Callable[[Any], Encoded], items: Iterable[Any] | AsyncIterable[Any]
) -> AsyncIterator[Encoded]:
    async for item in items if isinstance(items, AsyncIterable) else as_async(items):
        yield await item._for_reading_on_loop() if isinstance(item, File) else encode_item(encode, item)


async def as_async(items: Any) -> Any:
    for item in items:
        yield item


def _to_attachment(data: ArrayLike | File) -> object:
    if isinstance(data, File):
        return data._for_reading()
    if type(data) is bytes:
        return data

    [array] = _ndarrays.to_arrays({"data": data}).values()
    if isinstance(array, Unfilled):
        array = array.copy()
    elif isinstance(array, OnDevice):
        raise TypeError("the attachment of a stream's message must be on the host: copy the tensor there")
    return array if _ndarrays.needs_no_snapshot(array) else _native.copy_of([_ndarrays.packed(array)])


def raw_message(message: object) -> bytes:
    """Encodes a message of a raw stream."""
    if type(message) is not bytes:
        raise TypeError(f"the message must be bytes, not {type(message).__name__}")
    return message


def with_attachment(decode: Decoder[T], item: _native.Unread) -> tuple[T, memoryview]:
    """Decodes a message, and takes its attachment."""
    message = decode(item)
    attachment = item.take_attachment()
    return message, memoryview(b"" if attachment is None else attachment.aligned())
