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
from .._gpu import _staging
from .._payload._options import check_no_arrays, with_description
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
        "_is_plain",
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
        self.response: tuple[dict[str, str | bytes], dict[str, Array]] | None = None
        self._is_plain = False
        # The read of a `File` that is the attachment, while a handler on a loop has not waited for it.
        self.reading: _native.Op | None = None
        # The arrays of a method's arguments once they are read, and those of its result, which are not copied yet.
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
        if self.response is None:
            self.response = ({}, {})
        if metadata is not None:
            self.response[0].update(metadata)
        if attachment is not None or self._is_plain:
            check_no_arrays(arrays or (self.response[1] and not self._is_plain))
        if isinstance(attachment, File):
            is_on_loop = runs_on_loop()
            self.reading = self.request.read_file(attachment._for_reading(), is_on_loop)
            self.response[1].clear()
            if not is_on_loop:
                self._finish_reading()
        elif attachment is not None:
            self.reading = None
            arrays = {_layout.PLAIN: attachment}
        if arrays is not None:
            for name, array in _ndarrays.to_arrays(arrays).items():
                self.response[1][name] = self._snapshot(array)
        self._is_plain |= attachment is not None

    def _snapshot(self, array: Array) -> Array:
        """A load could write to a region while the response leaves, so a server with loads copies its arrays too."""
        is_copied = self.permit is not None and not _ndarrays.is_immutable(array)
        return _ndarrays.packed_copy(array) if is_copied else _ndarrays.snapshot(array)

    def detach(self, item: Encoded) -> Encoded:
        """Makes a stream's item with an attachment independent of later loads."""
        if self.permit is not None and type(item) is tuple and isinstance(item[1], np.ndarray):
            return item[0], self._snapshot(item[1])
        return item

    def take_block(self, block: Any) -> None:
        """Makes the result of `reading` the attachment."""
        assert self.response is not None
        self.reading = None
        check_no_arrays(self.response[1])
        self.response[1].update(_layout.views(None, block or b""))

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
        metadata, arrays = self.response or ({}, {})
        return Reply(None, Contents(_metadata.decode(_metadata.encode(metadata)), dict(arrays)))

    def parts(self) -> tuple[_metadata.Entries, list[Array | bytes]] | None:
        if self.response is None:
            return None
        self._finish_reading()
        metadata, arrays = self.response
        if self._is_plain and not _ndarrays.total_bytes(arrays) and FILE_KEY.encode() in dict(self.request.metadata):
            metadata = metadata | {FILE_KEY: "empty"}
        return with_description(metadata, arrays, self._is_plain and len(arrays) == 1)

    def copy_result(self) -> None:
        if result := self.result:
            self.result = None
            _ndarrays.check_frame(result, bad_response)
            self.send(result)

    def on_devices(self) -> list[_device.OnDevice]:
        _, sent = self.response or ({}, {})
        return _device.among([*sent.values(), *(self.result or {}).values()])

    def to_host(self, is_async: bool) -> Steps[None]:
        """Like `copy_result`, and leaves no tensor of the response on a device."""
        if is_async:
            # Other tasks run meanwhile, and may change the result.
            self.copy_result()

        result, self.result = _ndarrays.to_arrays(self.result or {}), None
        _ndarrays.check_frame(result, bad_response)
        metadata, arrays = self.response or ({}, {})
        arrays |= {name: it if _device.among([it]) else self._snapshot(it) for name, it in result.items()}

        copies = yield from _staging.to_host(list(arrays.values()), self.check_awaited)
        self.response = metadata, dict(zip(arrays, copies, strict=True))

    def check_awaited(self) -> None:
        check_alive(self.request, "while the call waited for the work on a device")

    def take_arrays(self) -> dict[str, Array]:
        """Removes all arrays from the response."""
        metadata, sent = self.response or ({}, {})
        arrays = sent | (self.result or {})
        self.response = (metadata, {})
        self.result = None
        return arrays

    def reply(self, message: bytes, host: _native.Host | None) -> None:
        """Responds with as few copies as possible. `host` is the dispatcher, if this thread runs it."""
        request = self.request
        if not self.result and self.response is None:
            return request.reply(message, None)

        if (result := self.result) and self.response is None:
            if packed := _native.pack(result):
                self.result = None
                return request.reply_packed(message, packed)

            is_short = _ndarrays.total_bytes(result) <= min(request.max_loan, _native.MAX_FRAME)
            if host is not None and is_short and all(map(_may_lend, result.values())):
                self.result = None
                return host.reply(request, message, *with_description(None, result))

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


def _may_lend(array: Array) -> bool:
    return _ndarrays.is_packed(array) and not _ndarrays.needs_no_snapshot(array)
