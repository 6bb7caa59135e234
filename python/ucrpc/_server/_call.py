"""The server's state of one call: what has arrived, what it holds, and the response so far."""

import contextlib
from collections.abc import Mapping
from typing import Any

import numpy as np

from .. import _native
from .._arrays import _device, _layout, _ndarrays
from .._arrays._dtypes import Array
from .._arrays._ndarrays import ArrayLike
from .._codec._stream_items import Encoded
from .._core import _metadata
from .._core._errors import Cancelled, DeadlineExceeded, bad_request, bad_response
from .._core._file import FILE_KEY, File
from .._core._reactor import runs_on_loop
from .._core._sans_io import Steps
from .._payload._options import check_no_arrays
from .._payload._outgoing import Outgoing
from .._payload._received import Contents, Received, Reply
from ._json_budget import JsonBudget
from ._permit import Permit

TRAILER_KEY = "ucrpc-trailer"
# These entries of a request's metadata are not the program's. The second is that of `src/own_calls.rs`, and the
# third counts relays.
_OWN_KEYS = (TRAILER_KEY, "ucrpc-claim", "ucrpc-hops", FILE_KEY)


class ServerCall(Received):
    """Only the package sees this. A handler gets a `Context`, which is a view of it."""

    __slots__ = (
        "_arguments",
        "budget",
        "claim",
        "has_written",
        "held",
        "is_chunked",
        "permit",
        "reading",
        "reads_packed",
        "request",
        "response",
        "result",
        "sender",
        "written",
    )

    budget: JsonBudget | None
    """Set by the handler, and `None` once the request has been counted."""

    def begin(self, request: _native.Request) -> None:
        """Sets all attributes. As `__init__`, this would cost each call several hundred instructions more."""
        self.request = request
        self._contents = None
        self.response: tuple[dict[str, str | bytes], Outgoing] | None = None
        # The read of a `File` that is the attachment, while a handler on a loop has not waited for it.
        self.reading: _native.Op | None = None
        # The arrays of a method's arguments once they are read, and those of its result until `outgoing` takes them.
        self._arguments: dict[str, Array] | None = None
        self.result: dict[str, Array] | None = None
        self.sender: _native.Sender | None = None
        self.is_chunked = False
        self.reads_packed = False
        self.claim: _native.Claim | None = None
        self.permit: Permit | None = None
        self.has_written = False
        self.written: list[Array] | None = None
        self.held: contextlib.ExitStack | None = None

    def until_end(self) -> contextlib.ExitStack:
        """Takes what the call holds until it has been answered."""
        if self.held is None:
            self.held = contextlib.ExitStack()
        return self.held

    def count(self, message: bytes, object_size: int) -> None:
        """Takes the memory for the request's JSON from the server's budget. Raises `ResourceExhausted`."""
        if (budget := self.budget) is not None:
            self.budget = None
            self.until_end().enter_context(budget.taking(message, object_size))

    def contents(self) -> Contents:
        if self._contents is None:
            metadata = _metadata.decode(self.request.metadata)
            for key in _OWN_KEYS:
                metadata.pop(key, None)
            try:
                sources = _layout.views(metadata.pop(_layout.KEY, None), self.request.attachment or b"")
            except _layout.Malformed as error:
                raise bad_request(str(error)) from None
            self._contents = Contents(metadata, sources or self._arguments or {})
            self._contents.arrays = self._arguments
        return self._contents

    _get = contents

    def set_arrays(self, arrays: dict[str, Array]) -> None:
        self._arguments = arrays
        if self._contents is not None:
            self._contents.sources = self._contents.sources or arrays
            self._contents.arrays = arrays

    def read_arrays(self) -> dict[str, Array]:
        """The same as `arrays`, without the work for `views` and `metadata`. Raises `Malformed`."""
        if self._contents is not None:
            return self.arrays

        if self._arguments is None:
            metadata = self.request.metadata
            attachment = self.request.attachment
            if not metadata and attachment is None:
                return {}
            self._arguments = _layout.unpack(metadata, attachment)
        return self._arguments

    def send(
        self,
        arrays: Mapping[str, ArrayLike] | None,
        attachment: ArrayLike | File | None = None,
        metadata: Mapping[str, str | bytes] | None = None,
    ) -> None:
        """Adds to the response, as `Context.send` describes."""
        if self.request.is_answered and not self.is_chunked:
            raise RuntimeError("the response has left: for a stream, call send() and then return an iterator")
        entries, payload = self.outgoing()
        if metadata is not None:
            entries.update(metadata)
        if attachment is not None or payload.is_plain:
            check_no_arrays(arrays or (payload.arrays and not payload.is_plain))
        if isinstance(attachment, File):
            is_on_loop = runs_on_loop()
            self.reading = self.request.read_file(attachment._for_reading(), is_on_loop)
            payload.arrays.clear()
            if not is_on_loop:
                self._finish_reading()
        elif attachment is not None:
            self.reading = None
            arrays = {_layout.PLAIN: attachment}
        if arrays is not None:
            payload.add(arrays)
        payload.is_plain |= attachment is not None

    def outgoing(self) -> tuple[dict[str, str | bytes], Outgoing]:
        """The metadata and the arrays of the response. Those of the result are only lent."""
        if self.response is None:
            # A load could write to a region while the response leaves.
            self.response = {}, Outgoing(None, self.permit is not None)
        if result := self.result:
            self.result = None
            self.response[1].lend(_native.Spans(result))
        return self.response

    def detach(self, item: Encoded) -> Encoded:
        """Makes a stream's item with an attachment independent of later loads."""
        if self.permit is not None and type(item) is tuple and isinstance(item[1], np.ndarray):
            return item[0], _ndarrays.snapshot(item[1], copies_regions=True)
        return item

    def take_block(self, block: Any) -> None:
        """Makes the result of `reading` the attachment."""
        _, payload = self.outgoing()
        self.reading = None
        check_no_arrays(payload.arrays)
        payload.add(_layout.views(None, block or b""))

    def _finish_reading(self) -> None:
        if (reading := self.reading) is None:
            return
        self.reading = None
        try:
            self.take_block(reading.wait(self.request.time_left))
        except TimeoutError:
            raise DeadlineExceeded("the deadline has passed while the file was read") from None

    def sent(self) -> Reply[None]:
        self._finish_reading()
        metadata, payload = self.response or ({}, Outgoing())
        return Reply(None, Contents(_metadata.decode(_metadata.encode(metadata)), payload.arrays.copy()))

    def parts(self) -> tuple[_metadata.Entries, list[Array | bytes]] | None:
        if self.response is None:
            return None
        self._finish_reading()
        metadata, payload = self.response
        is_empty = payload.is_plain and not _ndarrays.total_bytes(payload.arrays)
        if is_empty and FILE_KEY.encode() in dict(self.request.metadata):
            metadata = metadata | {FILE_KEY: "empty"}
        return payload.parts(metadata)

    def copy_result(self, keeps_devices: bool = False) -> None:
        if (self.result or self.response) and (payload := self.outgoing()[1]).lent:
            _ndarrays.check_frame(payload.lent, bad_response)
            check_no_arrays(payload.is_plain)
            payload.detach(keeps_devices)

    def has_devices(self) -> bool:
        return bool(_device.among((self.result or {}).values()) or (self.response and self.response[1].on_devices))

    def to_host(self, is_async: bool) -> Steps[None]:
        """Like `copy_result`, and leaves no tensor of the response on a device."""
        # On a loop, other tasks run meanwhile, and may change the result's tensors.
        self.copy_result(keeps_devices=not is_async)
        yield from self.outgoing()[1].to_host(self.check_awaited)

    def check_awaited(self) -> None:
        check_alive(self.request, "while the call waited for the work on a device")

    def take_arrays(self) -> Outgoing:
        """Removes all arrays from the response."""
        metadata, payload = self.outgoing()
        self.response = metadata, Outgoing(None, self.permit is not None)
        self.response[1].is_plain = payload.is_plain
        return payload

    def reply(self, message: bytes, host: _native.Host | None) -> None:
        """Responds with as few copies as possible. `host` is the dispatcher, if this thread runs it."""
        request = self.request
        if not self.result and self.response is None:
            return request.reply(message, None)

        if (result := self.result) and self.response is None:
            if packed := _native.pack(result):
                self.result = None
                return request.reply_packed(message, packed)

            _, payload = self.outgoing()
            if host is not None and payload.prefers_loan(min(request.max_loan, _native.MAX_FRAME)):
                self.response = None
                return host.reply(request, message, *payload.parts(None))

        self.copy_result()
        request.reply(message, self.parts())

    def open(self) -> _native.Sender:
        """Responds with a stream."""
        sender, messages = _native.pipe()
        self.request.open(messages, self.parts())
        self.sender = sender
        return sender


def check_alive(request: _native.Request, when: str = "before the handler could run") -> None:
    if not request.is_cancelled:
        return
    if request.time_left == 0:
        raise DeadlineExceeded(f"the deadline has passed {when}")
    raise Cancelled(f"the caller has given up {when}")
