"""The server's side of calls whose result, and perhaps whose arguments, travel as a chunked transfer.

The transfers keep the thread of a plain handler, so that the next handler on that thread does not run in the middle of
one. They run inside the interceptors, which may hold a lock on the arrays, unless the result has been copied.
"""

import contextlib
import enum
import json
from collections.abc import Iterator

from .. import _native
from .._arrays import _ndarrays
from .._arrays._layout import Malformed
from .._core import _metadata
from .._core._errors import Cancelled, ResourceExhausted, bad_request
from .._core._sans_io import Steps
from .._gpu import _staging
from .._payload import _chunked
from .._payload._incoming import Incoming
from .._payload._outgoing import Outgoing
from ._call import TRAILER_KEY, ServerCall
from ._destination import Destination
from ._runners import Runner

# Other tasks run while the result of an async handler leaves, so one of up to so many bytes is copied first.
_MAX_SNAPSHOT = 256 << 20
# A result that could have travelled whole is copied inside the interceptors, as it would be then.
_MAX_INTERCEPTED_SNAPSHOT = 64 << 20


class Offer(enum.Enum):
    """When a method also answers in pieces. That may skip the result's copy, so a program must have asked for it."""

    NEVER = enum.auto()
    ABOVE_A_FRAME = enum.auto()
    """If the server's `max_message` is more than one frame holds."""
    ALWAYS = enum.auto()


class ChunkedTransfers:
    """Limits the bytes of one message of a server, and those of all requests that its async handlers have."""

    def __init__(self, max_message: int):
        self._max_message = max_message
        self._left = max(2 * max_message, 1 << 30)

    def serves(self, offer: Offer) -> bool:
        return offer is Offer.ALWAYS or (offer is Offer.ABOVE_A_FRAME and self._max_message > _native.MAX_FRAME)

    @contextlib.contextmanager
    def _taking(self, size: int) -> Iterator[None]:
        if size > self._left:
            raise ResourceExhausted("the running requests have twice the server's max_message: raise it, or try later")
        self._left -= size
        try:
            yield
        finally:
            self._left += size

    async def receive(self, destination: Destination | None, call: ServerCall, runner: Runner, is_async: bool) -> bytes:
        """Reads the client's stream, and returns the JSON of the request."""
        stream = call.request.take_messages()
        assert stream is not None
        # Unread batches hold pinned memory, and a traceback may keep this frame.
        call.until_end().callback(stream.close)
        try:
            head = _chunked.begin(stream, call.request.batches(), self._max_message, "server")
            message, forms, reader = await runner.transfer(head)
            call.until_end().callback(reader.discard_unread)
            request = Incoming(message, forms, reader)
            # The number of workers bounds the memory of plain handlers.
            if is_async:
                call.until_end().enter_context(self._taking(request.size))
            if destination is not None:
                await destination.place(request, call, runner, runner.transfer)
            await runner.transfer(request.read())
            await runner.transfer(reader.end())
        except Malformed as error:
            raise bad_request(str(error)) from None

        call.set_arrays(request.arrays)
        if destination is not None:
            destination.begin_handler(call)
        return request.message

    async def copy_or_send(
        self, message: bytes, call: ServerCall, runner: Runner, is_async: bool, is_intercepted: bool
    ) -> None:
        """Ends the use of the handler's arrays. After a copy, interceptors can still add arrays to the response."""
        _, payload = call.outgoing()
        size = _ndarrays.total_bytes(payload.lent)
        if (is_async and size <= _MAX_SNAPSHOT) or (is_intercepted and size <= _MAX_INTERCEPTED_SNAPSHOT):
            call.copy_result()
            if not payload.is_lent:
                # A copy on a device is only queued so far.
                await _wait_for_writers(payload, call, runner)
                return
        await self._send(message, call, runner)

    async def finish(self, message: bytes, call: ServerCall, runner: Runner) -> None:
        """Sends what is left after the interceptors: a result that was copied, and the metadata."""
        if call.claim is not None:
            call.claim.release()
        if call.sender is None:
            await self._send(message, call, runner)

        # The response that opens a stream leaves before the interceptors end, and in an upload even before the handler.
        if call.sender is not None and TRAILER_KEY in _metadata.decode(call.request.metadata):
            metadata, _ = call.outgoing()
            await runner.transfer(_send_trailer(call.sender, metadata))

    async def _send(self, message: bytes, call: ServerCall, runner: Runner) -> None:
        payload = call.take_arrays()
        response = _chunked.Writer(message, payload.spans, self._max_message, "server")
        await _wait_for_writers(payload, call, runner)
        sender = call.open()
        # Interceptors may still call `cx.send`.
        call.is_chunked = True
        if not await runner.transfer(response.send(sender, call.request.batches())):
            raise Cancelled("nobody reads the result any more")


async def _wait_for_writers(payload: Outgoing, call: ServerCall, runner: Runner) -> None:
    if tensors := payload.on_devices:
        await runner.transfer(_staging.wait_for_writers(tensors, call.check_awaited))


def _send_trailer(sender: _native.Sender, metadata: _metadata.Metadata) -> Steps[None]:
    yield sender.send(json.dumps(_metadata.as_text(metadata)).encode())
