"""What arrives with a message: metadata, and arrays or an attachment."""

from collections.abc import Container
from typing import Any, Generic, TypeAlias, TypeVar

import numpy as np

from .. import _native
from .._arrays import _device, _layout
from .._arrays._dtypes import Array
from .._core import _metadata, _sans_io
from .._core._errors import bad_response
from .._core._file import FILE_KEY
from .._core._sans_io import Steps
from ._incoming import Incoming
from ._options import Prepared
from ._weak_buffer import WeakBufferRef

T_co = TypeVar("T_co", covariant=True)

# Metadata, the attachment, and how many of its bytes are in the caller's arrays or file instead.
Parts: TypeAlias = tuple[_metadata.Entries, _native.Buffer | None, int]
# The transport that has carried a response, the number of attempts, and the server's address.
Route: TypeAlias = tuple[str, int, str | None]
# What the native module gives for a call that gets one message.
Response: TypeAlias = tuple[bytes, Parts | None, Route]

# Arrow's columns need 8 bytes, and its decimals 16.
_ALIGNMENT = 16
_NO_BYTES = np.frombuffer(b"", np.uint8)


class _NoArrays(dict[str, Array]):
    """The arrays of a message without any. On the wire, an empty attachment is the same as none."""

    def __missing__(self, name: str) -> Array:
        if name != _layout.PLAIN:
            raise KeyError(name)
        return np.empty(0, np.uint8)


class Contents:
    """The metadata and the arrays of one message. `sources` are views of the attachment, or `placed` by the caller."""

    __slots__ = ("arrays", "elsewhere", "metadata", "placed", "sources", "upload", "written")

    def __init__(self, metadata: dict[str, Any], sources: dict[str, Array], placed: Container[str] = ()):
        self.metadata = metadata
        self.sources = sources
        self.placed = placed
        self.arrays: dict[str, Array] | None = None
        self.upload: Steps[None] | None = None
        """The steps that fill the targets, if some are on a device."""
        self.elsewhere: dict[str, WeakBufferRef] | None = None
        """Arrays of the caller that must not be kept. `sources` and `arrays` have placeholders for them."""
        self.written = 0
        """The bytes of the attachment that are in the caller's file instead."""

    @classmethod
    def with_targets(cls, metadata: dict[str, Any], others: dict[str, Array], targets: dict[str, Array]) -> "Contents":
        """The contents of a response whose `targets` are the caller's memory, which is the caller's again."""
        contents = cls(metadata, others | targets, frozenset(targets))
        if elsewhere := {name: found for name, it in targets.items() if (found := WeakBufferRef.of(it))}:
            contents.elsewhere = elsewhere
            contents.sources |= dict.fromkeys(elsewhere, _NO_BYTES)
        return contents

    def complete(self, arrays: dict[str, Array]) -> dict[str, Array]:
        """Replaces the placeholders in `sources` or `arrays`, in a copy."""
        if self.elsewhere is None:
            return arrays
        return arrays | {name: it.find() for name, it in self.elsewhere.items()}

    def align(self, name: str) -> None:
        """Copies the source with this name, if there is one and it is not aligned."""
        source = self.sources.get(name)
        if name in self.placed or not isinstance(source, np.ndarray):
            return
        if source.__array_interface__["data"][0] % _ALIGNMENT:
            # The data of `bytes` is aligned, and can be sent on without another copy.
            self.sources = self.sources | {name: type(source)(source.shape, source.dtype, source.tobytes())}

    def __reduce__(self) -> tuple[Any, ...]:
        return (
            Contents,
            (self.metadata, self.complete(self.sources)),
            (None, {"arrays": self.arrays and self.complete(self.arrays), "written": self.written}),
        )


class Received:
    """The properties that replies, streams and contexts have in common."""

    __slots__ = ("_contents",)

    _contents: Contents | None

    def _get(self) -> Contents:
        if self._contents is None:
            self._contents = Contents({}, {})
        return self._contents

    @property
    def metadata(self) -> dict[str, Any]:
        """The metadata that the other side has sent. Values are strings, or `bytes` if the key ends in "-bin"."""
        return self._get().metadata

    @property
    def attachment(self) -> memoryview:
        """The bytes that the other side has sent next to its message. They are read-only, and empty if there are none.

        They are aligned to 16 bytes, which costs a copy if they have not arrived so. After `into`, they are the part of
        that memory which was filled. One named array also counts as an attachment, but several raise `ValueError`.
        """
        contents = self._get()
        if not contents.sources:
            return memoryview(b"")
        if len(contents.sources) > 1:
            raise ValueError(f"the message has {len(contents.sources)} arrays with names: read arrays or views")
        [name] = contents.sources
        contents.align(name)
        array = contents.complete(contents.sources)[name]
        return np.ascontiguousarray(array).reshape(-1).view(np.uint8).data.toreadonly()

    @property
    def arrays(self) -> dict[str, Array]:
        """The arrays that the other side has sent. They are private and writable, which costs a copy at the first use.

        An attachment that describes no arrays is one array of bytes with the name "attachment".
        """
        contents = self._get()
        if contents.arrays is None:
            contents.arrays = _layout.private(contents.sources, contents.placed)
        return contents.complete(contents.arrays) or _NoArrays()

    @property
    def views(self) -> dict[str, Array]:
        """The same arrays without a copy. They are read-only, and may be unaligned, unlike an `attachment`.

        torch ignores that, and writing through it can crash the process or change the peer's memory.
        """
        contents = self._get()
        contents.align(_layout.PLAIN)
        return {name: _read_only(array) for name, array in contents.complete(contents.sources).items()} or _NoArrays()


class Answered(Received):
    """The properties that replies and streams have in common."""

    __slots__ = ()

    _route: Route | None

    def _get_route(self) -> Route | None:
        return self._route

    @property
    def transport(self) -> str | None:
        """What has carried the response: "shm", "ucx", "tcp", "unix" or "mem". `None` if no server has answered."""
        return None if (route := self._get_route()) is None else route[0]

    @property
    def attempts(self) -> int:
        """How often the request was sent, including retries and hedges. 0 if no server has answered."""
        return 0 if (route := self._get_route()) is None else route[1]

    @property
    def server(self) -> str | None:
        """The address of the server that has answered, such as "auto://10.0.0.7:8000". `None` if none has."""
        return None if (route := self._get_route()) is None else route[2]


def _read_only(array: Array) -> Array:
    if _device.in_use and _device.is_on_device(array):
        return array
    view = array.view()
    view.flags.writeable = False
    return view


class Reply(Answered, Generic[T_co]):
    """The response to a call: its `message`, what has come with that, and its `transport`, `attempts` and `server`.

    Keeping a reply does not keep the `mmap` or `bytearray` of its `into` from being closed or resized.
    """

    __slots__ = ("_route", "message")

    def __init__(self, message: T_co, contents: Contents | None = None, route: Route | None = None):
        self.message = message
        self._contents = contents
        self._route = route

    @property
    def written(self) -> int:
        """How many bytes the call has written to the `File` of its `into`. `attachment` is empty after such a call."""
        return self._get().written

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
    if prepared and prepared.target_file is not None:
        metadata.pop(FILE_KEY, None)
        contents = Contents(metadata, {})
        contents.written = landed
        return contents

    attachment: Any = b"" if buffer is None else buffer
    if prepared and into and prepared.has_buffer:
        filled = _fill(into.arrays[_layout.PLAIN], attachment, landed)
        return Contents.with_targets(metadata, {}, {_layout.PLAIN: filled})
    if into and description is None:
        description = _assume_description(into, landed or len(attachment))
    if prepared and into and landed:
        if prepared.has_landed(description, landed):
            return Contents.with_targets(metadata, {}, into.arrays)
        # The bytes have arrived before their description, and are in the wrong places.
        attachment = np.concatenate([array.reshape(-1).view(np.uint8) for array in prepared.targets])[:landed]
    try:
        forms = _layout.forms_of(description, attachment)
    except _layout.Malformed as error:
        raise bad_response(str(error)) from None
    sources = forms.views(attachment)
    if not into:
        return Contents(metadata, sources)

    response = Incoming(message, forms, sources)
    response.place(into, "response")
    given = {path: _device.unwrap(it) for path, it in into.arrays.items()} if into.on_devices else into.arrays
    contents = Contents.with_targets(metadata, sources, response.placed | given)
    if into.on_devices:
        contents.upload = response.read()
    else:
        _sans_io.run(response.read())
    return contents


def _fill(target: Array, attachment: Any, landed: int) -> Array:
    """Returns the part of `target` with the attachment, which is copied unless `landed` bytes are there already."""
    if landed:
        return target[:landed]
    if len(attachment) > len(target):
        raise ValueError(f"the response's attachment has {len(attachment)} bytes, but into has only {len(target)}")
    filled = target[: len(attachment)]
    np.copyto(filled, np.frombuffer(attachment, np.uint8))
    return filled


def receive_response(response: Response, prepared: Prepared) -> Steps[Reply[bytes]]:
    """Like `unpack_response`, and also fills the targets on a device."""
    message, parts, route = response
    contents = unpack_response(parts, prepared, message)
    if contents is not None and (upload := contents.upload) is not None:
        contents.upload = None
        yield from upload
    return Reply(message, contents, route)


def _assume_description(into: _native.Spans, length: int) -> str | None:
    """Plain bytes fill one array of their length. Several could be in any order, and would be exchanged unnoticed."""
    if (len(into), into.size) != (1, length):
        if length == 0:
            return None
        raise ValueError(
            f"the response has {length} bytes without the metadata {_layout.KEY}, so into must be one array of that "
            f"length, but it has {len(into)} with {into.size} bytes"
        )
    return _layout.describe(into.arrays)[0]
