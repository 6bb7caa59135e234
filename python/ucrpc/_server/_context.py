"""The call that a handler serves."""

import contextlib
import contextvars
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Self

from .. import _native
from .._arrays import _device, _layout, _ndarrays
from .._arrays._dtypes import Array
from .._arrays._ndarrays import ArrayLike
from .._core import _metadata
from .._core._errors import Cancelled, DeadlineExceeded, bad_request, bad_response
from .._core._file import File
from .._core._sans_io import Steps
from .._gpu import _staging
from .._payload._options import STREAM_OPTIONS, Prepared, check_no_arrays, with_description
from .._payload._received import Contents, Received, Reply

TRAILER_KEY = "ucrpc-trailer"
# These entries of a request's metadata are not the program's. The second is that of `src/own_calls.rs`.
_OWN_KEYS = (TRAILER_KEY, "ucrpc-claim")


class Context(Received):
    """The call that a handler serves: what the caller has sent with its message, and what to `send` back.

    A test can construct one to call a handler without a server, and read `sent` afterwards. `metadata`, `send`,
    `attachment` and `timeout` are the caller's options, and `identity` is what an authenticator would have returned.
    Inside `with cx:`, it is what `ucrpc.context()` returns.
    """

    __slots__ = (
        "_arguments",
        "_claim",
        "_entered",
        "_file",
        "_has_written",
        "_held",
        "_is_chunked",
        "_is_plain",
        "_reads_packed",
        "_request",
        "_response",
        "_result",
        "_sender",
        "_written",
    )

    def __init__(
        self,
        *,
        metadata: _metadata.Metadata | None = None,
        send: Mapping[str, ArrayLike] | None = None,
        attachment: ArrayLike | File | None = None,
        timeout: float | None = None,
        identity: str | None = None,
    ):
        call = Prepared({"metadata": metadata, "send": send, "attachment": attachment}, STREAM_OPTIONS)
        pieces = call.send if call.source_file is None else [_read(call.source_file)]
        self._begin(_native.Request(call.metadata, pieces, timeout, identity))

    def __enter__(self) -> Self:
        self._entered = current.set(self)
        return self

    def __exit__(self, *exception: object) -> None:
        current.reset(self._entered)

    def _begin(self, request: _native.Request) -> None:
        self._request = request
        self._contents = None
        self._response: tuple[dict[str, str | bytes], dict[str, Array]] | None = None
        self._is_plain = False
        self._file: _native.OpenFile | None = None
        # The arrays of a method's arguments once they are read, and those of its result, which are not copied yet.
        self._arguments: dict[str, Array] | None = None
        self._result: dict[str, Array] | None = None
        self._sender: _native.Sender | None = None
        self._is_chunked = False
        self._reads_packed = False
        self._claim: _native.Claim | None = None
        self._has_written = False
        self._written: list[Array] | None = None
        self._held: contextlib.ExitStack | None = None

    def _until_end(self) -> contextlib.ExitStack:
        """Takes what the call holds until it has been answered."""
        if self._held is None:
            self._held = contextlib.ExitStack()
        return self._held

    def _get(self) -> Contents:
        if self._contents is None:
            metadata = _metadata.decode(self._request.metadata)
            for key in _OWN_KEYS:
                metadata.pop(key, None)
            try:
                sources = _layout.views(metadata.pop(_layout.KEY, None), self._request.attachment or b"")
            except _layout.Malformed as error:
                raise bad_request(str(error)) from None
            self._contents = Contents(metadata, sources or self._arguments or {})
            self._contents.arrays = self._arguments
        return self._contents

    def _set_arrays(self, arrays: dict[str, Array]) -> None:
        self._arguments = arrays
        if self._contents is not None:
            self._contents.sources = self._contents.sources or arrays
            self._contents.arrays = arrays

    def _read_arrays(self) -> dict[str, Array]:
        """The same as `arrays`, without the work for `views` and `metadata`. Raises `Malformed`."""
        if self._contents is not None:
            return self.arrays

        if self._arguments is None:
            metadata = self._request.metadata
            attachment = self._request.attachment
            if not metadata and attachment is None:
                return {}
            self._arguments = _layout.unpack(metadata, attachment)
        return self._arguments

    def send(
        self,
        arrays: Mapping[str, ArrayLike] | None = None,
        *,
        attachment: ArrayLike | File | None = None,
        metadata: Mapping[str, str | bytes] | None = None,
    ) -> None:
        """Adds metadata, and either arrays or an attachment, to the response. Nothing is sent if the handler raises.

        The arrays are copied now, unless they are `bytes`, received views, or come from `freeze` or a `Region`.
        A tensor on a GPU is cloned there, on the current stream. A `File` is opened now, and read after the handler.
        An interceptor may also call this after the handler, unless that streams. A result of more than 64 MiB, or one
        from a `Region` in a call in pieces, may have left by then. Only metadata can still follow it.
        """
        if self._request.is_answered and not self._is_chunked:
            raise RuntimeError("the response has left: for a stream, call send() and then return an iterator")
        if self._response is None:
            self._response = ({}, {})
        if metadata is not None:
            self._response[0].update(metadata)
        if attachment is not None or self._is_plain:
            check_no_arrays(arrays or (self._response[1] and not self._is_plain))
        if isinstance(attachment, File):
            self._file = attachment._for_reading()
            self._response[1].clear()
        elif attachment is not None:
            self._file = None
            arrays = {_layout.PLAIN: attachment}
        if arrays is not None:
            for name, array in _ndarrays.to_arrays(arrays).items():
                self._response[1][name] = _ndarrays.snapshot(array)
        self._is_plain |= attachment is not None

    @property
    def sent(self) -> Reply[None]:
        """The `metadata`, and the `arrays` or the `attachment`, that `send` has added to the response so far."""
        metadata, arrays = self._response or ({}, {})
        if self._file is not None:
            arrays = _layout.views(None, _read(self._file))
        return Reply(None, Contents(_metadata.decode(_metadata.encode(metadata)), dict(arrays)))

    def _parts(self) -> tuple[_metadata.Entries, list[Array | bytes], _native.OpenFile | None] | None:
        if self._response is None:
            return None
        if self._file is not None:
            check_no_arrays(self._response[1])
        return *with_description(*self._response, self._is_plain and len(self._response[1]) == 1), self._file

    def _copy_result(self) -> None:
        if result := self._result:
            self._result = None
            _ndarrays.check_frame(result, bad_response)
            self.send(result)

    def _on_devices(self) -> list[_device.OnDevice]:
        _, sent = self._response or ({}, {})
        return _device.among([*sent.values(), *(self._result or {}).values()])

    def _to_host(self, is_async: bool) -> Steps[None]:
        """Like `_copy_result`, and leaves no tensor of the response on a device."""
        if is_async:
            # Other tasks run meanwhile, and may change the result.
            self._copy_result()

        result, self._result = _ndarrays.to_arrays(self._result or {}), None
        _ndarrays.check_frame(result, bad_response)
        metadata, arrays = self._response or ({}, {})
        arrays |= {name: it if _device.among([it]) else _ndarrays.snapshot(it) for name, it in result.items()}

        copies = yield from _staging.to_host(list(arrays.values()), self._check_awaited)
        self._response = metadata, dict(zip(arrays, copies, strict=True))

    def _check_awaited(self) -> None:
        check_alive(self._request, "while the call waited for the work on a device")

    def _take_arrays(self) -> dict[str, Array]:
        """Removes all arrays from the response."""
        metadata, sent = self._response or ({}, {})
        arrays = sent | (self._result or {})
        self._response = (metadata, {})
        self._result = None
        return arrays

    def _reply(self, message: bytes, host: _native.Host | None) -> None:
        """Responds with as few copies as possible. `host` is the dispatcher, if this thread runs it."""
        request = self._request
        if not self._result and self._response is None:
            return request.reply(message, None)

        if (result := self._result) and self._response is None:
            if packed := _native.pack(result):
                self._result = None
                return request.reply_packed(message, packed)

            is_short = _ndarrays.total_bytes(result) <= min(request.max_loan, _native.MAX_FRAME)
            if host is not None and is_short and all(map(_may_lend, result.values())):
                self._result = None
                return host.reply(request, message, *with_description(None, result))

        self._copy_result()
        request.reply(message, self._parts())

    def _open(self) -> _native.Sender:
        """Responds with a stream."""
        sender, messages = _native.pipe()
        self._request.open(messages, self._parts())
        self._sender = sender
        return sender

    @property
    def has_written(self) -> bool:
        """True once the call has begun to write to the arrays of the method's `into`.

        If a call fails while this is false, those arrays are as they were. Otherwise the service stops serving, as
        `Service.method` describes.
        """
        return self._has_written

    @property
    def time_left(self) -> float | None:
        """Seconds until the caller's deadline, or `None` without one. Calls that the handler makes inherit it."""
        return self._request.time_left

    @property
    def cancelled(self) -> bool:
        """True if nobody waits for the response any more. An `async def` handler also gets a `CancelledError`.

        A plain handler of a server without workers sees only its deadline here.
        """
        return self._request.is_cancelled

    @property
    def stopping(self) -> bool:
        """True once the server has begun to close. A stream that would go on for ever should end then."""
        return self._request.is_stopping

    @property
    def peer_address(self) -> str | None:
        """The caller's IP address and port. `None` over shared memory and Unix sockets."""
        return self._request.peer_address

    @property
    def peer_name(self) -> str | None:
        """The SPIFFE id or else the first DNS name in the caller's verified certificate. `None` without one."""
        return self._request.peer_name

    @property
    def identity(self) -> str | None:
        """What the server's authenticator has returned for the caller. `None` without an authenticator."""
        return self._request.identity


class ServedContext(Context):
    """The context of a request that a server has received."""

    __slots__ = ()

    if TYPE_CHECKING:

        def __init__(self, request: _native.Request): ...

    else:
        # A constructor that calls this method would cost each request another frame.
        __init__ = Context._begin


def check_alive(request: _native.Request, when: str = "before the handler could run") -> None:
    if not request.is_cancelled:
        return
    if request.time_left == 0:
        raise DeadlineExceeded(f"the deadline has passed {when}")
    raise Cancelled(f"the caller has given up {when}")


def _read(file: _native.OpenFile) -> Any:
    """Blocks until the range has been read. Only tests of handlers need that."""
    return file.read().wait() or b""


def _may_lend(array: Array) -> bool:
    return _ndarrays.is_packed(array) and not _ndarrays.needs_no_snapshot(array)


current: contextvars.ContextVar[Context | None] = contextvars.ContextVar("ucrpc.context", default=None)

# A child that a handler forks does not serve its call.
os.register_at_fork(after_in_child=lambda: current.set(None))


def context() -> Context:
    """The context of the handler that is running. Raises `LookupError` outside a handler."""
    served = current.get()
    if served is None:
        raise LookupError("no handler is running")
    return served
