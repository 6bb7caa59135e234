"""`Context`, the public view of the call that a handler serves. `_call.py` has that call's state."""

import contextlib
from collections.abc import Mapping
from typing import Self

from .. import _native
from .._arrays._ndarrays import ArrayLike
from .._core import _metadata
from .._core._file import File
from .._payload._current_call import CurrentCall, current
from .._payload._options import STREAM_OPTIONS, Prepared
from .._payload._received import Contents, Reply
from ._call import ServerCall


class Context(CurrentCall):
    """The call that a handler serves: what the caller has sent with its message, and what to `send` back.

    A test can construct one to call a handler without a server, and read `sent` afterwards. `metadata`, `send`,
    `attachment`, `timeout` and `request_id` are the caller's options, and `identity` is what an authenticator would
    have returned. Inside `with cx:`, it is what `ucrpc.context()` returns.
    """

    __slots__ = ("_call", "_entered")

    def __init__(
        self,
        *,
        metadata: _metadata.Metadata | None = None,
        send: Mapping[str, ArrayLike] | None = None,
        attachment: ArrayLike | File | None = None,
        timeout: float | None = None,
        identity: str | None = None,
        request_id: str | None = None,
    ):
        call = Prepared({"metadata": metadata, "send": send, "attachment": attachment}, STREAM_OPTIONS)
        pieces = call.send if call.source_file is None else [call.source_file.read().wait() or b""]
        self._request = _native.Request(call.metadata, pieces, timeout, identity, request_id)
        self._call = ServerCall()
        self._call.begin(self._request)

    def __enter__(self) -> Self:
        self._entered = current.set(self)
        return self

    def __exit__(self, *exception: object) -> None:
        current.reset(self._entered)

    def _get(self) -> Contents:
        return self._call.contents()

    def send(
        self,
        arrays: Mapping[str, ArrayLike] | None = None,
        *,
        attachment: ArrayLike | File | None = None,
        metadata: Mapping[str, str | bytes] | None = None,
    ) -> None:
        """Adds metadata, and either arrays or an attachment, to the response. Nothing is sent if the handler raises.

        The arrays are copied now, unless they are `bytes`, received views, or come from `freeze` or a `Region`.
        A tensor on a GPU is cloned there, on the current stream. A `File` is read now. A loop waits up to 200 ms
        for its disk, or 3 s for a range with a `length` of a file that was written in the last minute. After that,
        other tasks run, and the call fails with `Aborted` if the file may have been written before the read has ended.
        With `allow_changes`, a loop does not wait, and later writes may be sent.
        An interceptor may also call this after the handler, unless that streams. A result of more than 64 MiB, or one
        from a `Region` in a call in pieces, may have left by then. Only metadata can still follow it.
        """
        self._call.send(arrays, attachment, metadata)

    @property
    def sent(self) -> Reply[None]:
        """The `metadata`, and the `arrays` or the `attachment`, that `send` has added to the response so far."""
        return self._call.sent()

    @property
    def has_written(self) -> bool:
        """True once the call has begun to write to the arrays of the method's `into`.

        If a call fails while this is false, those arrays are as they were. Otherwise the server stops serving, as
        `Service.method` describes.
        """
        return self._call.has_written

    def allow_loads(self) -> contextlib.AbstractContextManager[None]:
        """Lets loads with `into` run while the handler waits inside this block, which must not use their arrays.

        A long poll or a subscription needs that, because a load otherwise waits for it. Async handlers also use a plain
        `with`. The code after the block waits for a running load, and raises `Unavailable` if that has broken off.
        In the handler of a load, it lets in only the loads that this handler calls, which must end inside the block.
        """
        permit = self._call.permit
        return contextlib.nullcontext() if permit is None else permit.allow_loads()

    @property
    def time_left(self) -> float | None:
        """Seconds until the caller's deadline, or `None` without one. Calls that the handler makes inherit it."""
        return self._request.time_left

    @property
    def request_id(self) -> str | None:
        """The id that the caller has chosen, or its header `x-request-id`. Calls that the handler makes inherit it."""
        return self._request.request_id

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


_new = object.__new__


def enter(call: ServerCall) -> Context:
    """Makes the context of a call that a server has received, and makes it the current one."""
    cx = _new(Context)
    cx._call = call
    cx._request = call.request
    current.set(cx)
    return cx


def context() -> Context:
    """The context of the handler that is running. Raises `LookupError` outside a handler."""
    served = current.get()
    if not isinstance(served, Context):
        raise LookupError("no handler is running")
    return served
