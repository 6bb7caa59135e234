"""What arrives with a message: metadata and arrays."""

from collections.abc import Container
from typing import Any, Generic, TypeAlias, TypeVar

import numpy as np

from . import _device, _layout, _metadata, _native, _staging, _targets
from ._dtypes import Array
from ._errors import bad_response
from ._options import Prepared
from ._steps import Steps

T_co = TypeVar("T_co", covariant=True)

# Metadata, the attachment, and how many of its bytes are in the caller's arrays instead.
Parts: TypeAlias = tuple[_metadata.Entries, _native.Buffer | None, int]


class Contents:
    """The metadata and the arrays of one message. `sources` are views of the attachment, or `placed` by the caller."""

    __slots__ = ("arrays", "metadata", "placed", "sources", "uploads")

    def __init__(self, metadata: dict[str, str], sources: dict[str, Array], placed: Container[str] = ()):
        self.metadata = metadata
        self.sources = sources
        self.placed = placed
        self.arrays: dict[str, Array] | None = None
        self.uploads: tuple[list[Array], list[Array]] | None = None
        """Targets on a device that are not filled yet, and their sources."""


class Received:
    """The properties that replies, streams and contexts have in common."""

    __slots__ = ("_contents",)

    _contents: Contents | None

    def _get(self) -> Contents:
        if self._contents is None:
            self._contents = Contents({}, {})
        return self._contents

    @property
    def metadata(self) -> dict[str, str]:
        """The metadata that the other side has sent."""
        return self._get().metadata

    @property
    def arrays(self) -> dict[str, Array]:
        """The arrays that the other side has sent. They are private and writable, which costs a copy at the first use.

        An attachment that describes no arrays is one array of bytes with the name "attachment".
        """
        contents = self._get()
        if contents.arrays is None:
            placed = contents.placed
            contents.arrays = {name: it if name in placed else it.copy() for name, it in contents.sources.items()}
        return contents.arrays

    @property
    def views(self) -> dict[str, Array]:
        """The same arrays without a copy. They are read-only, and may be unaligned.

        torch ignores that, and writing through it can crash the process or change the peer's memory.
        """
        return {name: _read_only(array) for name, array in self._get().sources.items()}


def _read_only(array: Array) -> Array:
    if _device.in_use and _device.is_on_device(array):
        return array
    view = array.view()
    view.flags.writeable = False
    return view


class Reply(Received, Generic[T_co]):
    """The response to a call: its `message`, and its `metadata`, `arrays` and `views`."""

    __slots__ = ("message",)

    def __init__(self, message: T_co, contents: Contents | None = None):
        self.message = message
        self._contents = contents

    def __repr__(self) -> str:
        return f"Reply({self.message!r}, arrays={list(self._get().sources)}, metadata={self.metadata})"


def unpack_response(parts: Parts | None, prepared: Prepared | None, message: bytes = b"") -> Contents | None:
    """Checks the arrays of a response, and puts those that the caller has named in their places."""
    into = None if prepared is None else prepared.into
    if parts is None and not into:
        return None
    entries, buffer, landed = parts or ([], None, 0)
    metadata = _metadata.decode(entries)
    description = metadata.pop(_layout.KEY, None)
    attachment: Any = b"" if buffer is None else buffer
    if into and description is None and (length := landed or len(attachment)):
        description = _assume_description(into, length)
    if prepared and into and landed:
        if prepared.has_landed(description, landed):
            return Contents(metadata, into, into)
        # The bytes have arrived before their description, and are in the wrong places.
        attachment = np.concatenate([array.reshape(-1).view(np.uint8) for array in prepared.targets])[:landed]
    try:
        sources = _layout.views(description, attachment)
    except _layout.Malformed as error:
        raise bad_response(str(error)) from None
    if not into:
        return Contents(metadata, sources)

    names = _targets.match(into, sources, message, "response")
    on_device = [path for path, it in into.items() if isinstance(it, _device.OnDevice)] if _device.in_use else []
    given = into | {path: _device.unwrap(into[path]) for path in on_device} if on_device else into
    for path, target in into.items():
        if given[path] is target:
            np.copyto(target, sources[names[path]])

    placed = {name: given[path] for path, name in names.items()} | given
    contents = Contents(metadata, sources | placed, placed)
    if on_device:
        contents.uploads = [into[path] for path in on_device], [sources[names[path]] for path in on_device]
    return contents


def receive_response(parts: Parts | None, prepared: Prepared, message: bytes) -> Steps[Reply[bytes]]:
    """Like `unpack_response`, and also fills the targets on a device."""
    contents = unpack_response(parts, prepared, message)
    if contents is not None and contents.uploads is not None:
        yield from _staging.copy(*contents.uploads)
        contents.uploads = None
    return Reply(message, contents)


def _assume_description(into: dict[str, Array], length: int) -> str:
    """Plain bytes fill one array of their length. Several could be in any order, and would be exchanged unnoticed."""
    sizes = [array.nbytes for array in into.values()]
    if sizes != [length]:
        raise ValueError(
            f"the response has {length} bytes without the metadata {_layout.KEY}, so into must be one array of that "
            f"length, but it has {len(sizes)} with {sum(sizes)} bytes"
        )
    return _layout.describe(into)[0]
