"""Chunked transfer: a message with its arrays as a whole stream, so that neither side holds a copy of them.

The manual calls this a call "in pieces", and `docs/internals/wire-format.md` defines the format. `_client/_binding.py`
makes such calls, and `_server/_chunked_calls.py` serves them.

These calls have a method of their own, so a server that does not know them refuses the call before any handler runs.
They change retries and keep the handler's thread, so only typed services and a `max_message` of 2 GiB or more use
them. Their batches stay in that stream, because further calls could reach another server, or be refused by one that
is full or stopping.
"""

from collections.abc import Callable
from typing import Any

from .. import _native
from .._arrays import _cursor, _layout, _ndarrays
from .._arrays._layout import Malformed
from .._core import _errno
from .._core._errors import ResourceExhausted, RpcError, bad_request, bad_response
from .._core._sans_io import Steps
from .._gpu import _staging

# It follows the name of a method.
SUFFIX = ":pieces"

# One operation moves so many bytes. Over UCX, they are one message if the value has at least as many.
_BATCH = _native.BATCH
# A message of up to so many bytes is one piece.
_SINGLE = 256 << 10
# A message may exceed `max_message` by this many bytes, as a frame may, so that arrays of exactly that size fit.
_ALLOWANCE = 64 << 10


def _too_large(text: str) -> RpcError:
    return ResourceExhausted(text, code=_errno.EMSGSIZE)


def _check_size(size: int, limit: int, whose: str, failure: Callable[[str], RpcError]) -> None:
    if size > limit + _ALLOWANCE:
        raise failure(f"a message has {size} bytes with its arrays, and the {whose}'s max_message is {limit}: raise it")


class Writer:
    """Sends a message with its arrays. Making it raises if they exceed the `max_message` of `whose` side."""

    def __init__(self, message: bytes, spans: _native.Spans, limit: int, whose: str):
        self._spans = spans
        self._size = len(message) + spans.size
        # These are the codes of a message that travels whole.
        _check_size(self._size, limit, whose, bad_response if whose == "server" else bad_request)
        self._head = b"%b\n%b\n" % (message, _native.describe(spans.arrays).encode())

    def send(
        self, sender: _native.Sender, batches: _native.Batches | None, replies: _native.Receiver | None = None
    ) -> Steps[bool]:
        """Returns false if the peer has stopped reading, or has already replied. The caller has waited for devices."""
        device = _staging.device_of(self._spans.on_devices)
        if self._size <= _SINGLE and device is None:
            return bool((yield sender.send([self._head, *map(_ndarrays.packed, self._spans.arrays.values())])))

        is_ucx = batches is not None
        if self._size < _BATCH:
            batches = None
        if batches is not None:
            batches.want()
        as_batches = batches is not None
        if not (yield sender.send(self._head)):
            return False

        cursor = _cursor.walk(self._spans, _BATCH)
        if device is not None:
            return (yield from _staging.send(cursor, device, sender, batches, replies))
        for batch in cursor:
            op = sender.send_pieces(batch, as_batches, replies) if is_ucx else sender.lend_pieces(batch, replies)
            if not (yield op):
                return False
        return True


def begin(
    stream: _native.Receiver, batches: _native.Batches | None, limit: int, whose: str
) -> Steps[tuple[bytes, _native.Forms, "Reader"]]:
    """Reads a message up to its arrays, and returns the arguments of `Incoming`. Raises `Malformed`."""
    if batches is not None:
        batches.hold()
    yield stream.ready()
    if (unread := stream.pop()) is None:
        raise Malformed("the stream has no message")

    message = unread.read_message()[:-1]
    forms = _layout.parse(unread.readline().decode(errors="replace"))
    _check_size(len(message) + forms.size, limit, whose, _too_large)
    if forms.size < _BATCH and batches is not None:
        batches.release(False)
        batches = None
    return message, forms, Reader(unread, stream, batches)


class Reader:
    """The bytes of a message's arrays: those in `unread`, and then the `rest` of its stream. Raises `Malformed`.

    With `batches`, the sender waits until the first read has offered them.
    """

    def __init__(self, unread: _native.Unread, rest: _native.Receiver, batches: _native.Batches | None = None):
        self._unread = unread
        self._rest = rest
        self._batches = batches

    def fill(self, spans: _native.Spans, compared: _cursor.Compared, device: Any) -> Steps[None]:
        """Fills the next arrays. `device` is set if any target of the whole message is on one."""
        cursor = _cursor.walk(spans, _BATCH, compared)
        if device is None:
            is_whole = yield from self._fill_host(cursor)
        else:
            is_whole = yield from _staging.receive(cursor, spans.size, device, self._unread, self._rest, self._batches)
        if not is_whole:
            raise Malformed("the stream ends before its arrays")

    def _fill_host(self, cursor: _native.Cursor) -> Steps[bool]:
        if self._batches is not None:
            self._batches.release(True)

        for batch in cursor:
            if not (yield self._rest.fill(self._unread, batch)):
                return False
            batch.written()
        return True

    def discard_unread(self) -> None:
        self._unread.clear()

    def end(self) -> Steps[None]:
        """Waits for the end of the stream, which says whether its sender has succeeded."""
        yield self._rest.ready()
        if self._rest.pop() is not None or len(self._unread) > 0:
            raise Malformed("the stream goes on after its arrays")
