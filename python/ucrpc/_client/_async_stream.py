"""The stream of a client on asyncio, and what a cancellation does to it."""

import asyncio
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, Self, TypeAlias, TypeVar

from .. import _native
from .._arrays import _device
from .._codec._stream_items import Decoder, Encoded, with_attachment
from .._core import _sans_io
from .._core._errors import Cancelled, RpcError
from .._core._file import File, for_writing_on_loop
from .._core._reactor import call_on, finish, wait_for
from .._payload._outgoing import item_has_devices, item_to_host
from .._payload._received import Answered, Contents, Route, unpack_response
from ._base_channel import Producer
from ._interceptors import NO_INTERCEPTION

T_co = TypeVar("T_co", covariant=True)
Start: TypeAlias = Callable[[bytes | _native.Receiver], _native.Op]


async def send_all(requests: AsyncIterator[Encoded], producer: Producer) -> None:
    try:
        async for request in requests:
            if _device.in_use and item_has_devices(request):
                request = await _sans_io.run_async(item_to_host(request, is_async=True))
            if (sending := producer.sender.send_at_once(request)) is not None and not await finish(sending):
                return
        producer.sender.finish()
    except Exception as error:
        producer.fail(error)
    except BaseException as error:
        producer.fail(error)
        raise


class _Call:
    """The state of an `AsyncStream`. Tracebacks and callbacks may refer to it without keeping the stream alive."""

    def __init__(self, start: Start, request: bytes | AsyncIterator[Encoded]):
        self.contents: Contents | None = None
        self.route: Route | None = None
        self.interception = NO_INTERCEPTION
        self.stage: Callable[[], Awaitable[None]] | None = None
        """Brings tensors to the host before the start. After a cancellation, the next read repeats it."""
        # In this order: unstarted, opening, and open. Otherwise it has failed or was closed before it was open.
        self._state: Start | _native.Op | _native.Receiver | RpcError | None = start
        # Waits for that operation or receiver, on the loop of the last read.
        self._wait: _native.Wait | None = None
        self._request = request
        self._producer: Producer | None = None
        self._sending: asyncio.Task[None] | None = None
        self._owner: asyncio.Task[Any] | None = None
        self._is_reading = False
        self._is_entered = False

    def _start(self, start: Start) -> _native.Op:
        if isinstance(self._request, bytes):
            return start(self._request)
        self._producer = Producer()
        return start(self._producer.messages)

    async def _open(self) -> None:
        if self.stage is not None:
            try:
                await self.stage()
            except RpcError as error:
                self.fail(error)
            self.stage = None

        if callable(self._state):
            self._state = self._start(self._state)
        if isinstance(self._state, RpcError):
            raise self._state
        if not isinstance(opening := self._state, _native.Op):
            return

        # The operation borrows no arrays, so it survives the cancellation of this task.
        wait = self._wait = wait_for(opening)
        await wait
        self._wait = None
        if self._state is not opening:
            return
        try:
            self._state, parts, self.route = opening.result()
            self.contents = unpack_response(parts, None)
        except RpcError as error:
            self.fail(error)
            raise

        request, self._request = self._request, b""
        if self._producer is not None and not isinstance(request, bytes):
            self._sending = asyncio.create_task(send_all(request, self._producer))

    async def enter(self) -> None:
        self._is_entered = True
        self.end_with(None)
        if self._is_reading:
            return

        self._is_reading = True
        try:
            await self._open()
        except asyncio.CancelledError:
            # Nothing will call `__aexit__`.
            self.fail(Cancelled("the stream was cancelled while it opened"))
            raise
        finally:
            self._is_reading = False

    async def read(self, stream: "AsyncStream[Any]", file: File | None = None) -> Any:
        """Returns the next item of `stream`, or with `file` the number of bytes written there."""
        try:
            if self._is_reading:
                raise RuntimeError("another task is reading this stream")

            self._is_reading = True
            message = target = None
            try:
                if not isinstance(self._state, _native.Receiver):
                    await self._open()
                if file is not None and isinstance(self._state, _native.Receiver):
                    target = await for_writing_on_loop(file)
                # Another task may have closed the stream meanwhile.
                if isinstance(messages := self._state, _native.Receiver):
                    if target is not None:
                        message = await finish(messages.write_to(target))
                    else:
                        if (wait := self._wait) is None or wait.get_loop() is not asyncio.get_running_loop():
                            wait = self._wait = wait_for(messages)
                        await wait
                        message = messages.pop()
                if isinstance(self._state, RpcError):
                    raise self._state
            except RpcError as error:
                self._end(error)
                if self._producer is not None:
                    self._producer.raise_error()
                raise
            finally:
                self._is_reading = False

            if message is None or file is not None:
                self._end(None)
                if file is None:
                    raise StopAsyncIteration
                return message
            value = stream._decode(message)
            if message.has_attachment:
                raise self._refuse_attachment()
            return value
        finally:
            # A traceback keeps this frame, often in a cycle, and must not keep a dropped stream open.
            del stream

    def _refuse_attachment(self) -> RpcError:
        assert isinstance(self._state, _native.Receiver)
        self.fail(error := self._state.refuse_attachment())
        return error

    def end_with(self, task: asyncio.Task[Any] | None) -> None:
        """Names the task whose cancellation cancels the call. `async with` leaves that to the end of its block."""
        owner = None if self._is_entered else task
        if owner is self._owner:
            return

        if self._owner is not None:
            self._owner.remove_done_callback(self._on_owner_done)
        self._owner = owner
        if owner is not None:
            owner.add_done_callback(self._on_owner_done)

    def leave_loop(self) -> None:
        """After a `break`, the task may hand the stream to another one."""
        if self._owner is not None and not self._owner.cancelling():
            self.end_with(None)

    def _on_owner_done(self, task: asyncio.Task[Any]) -> None:
        if task is self._owner and (task.cancelled() or task.cancelling()):
            self.fail(Cancelled("the task that looped over the stream was cancelled: use `async with` to keep it open"))

    def fail(self, error: RpcError) -> None:
        self._release()
        self._state = error
        self._end(error)

    def close(self) -> None:
        self._release()
        self.interception.cancel()

    def _end(self, error: RpcError | None) -> None:
        self._release()
        self.interception.end(error)

    def _release(self) -> None:
        state, wait, self._wait = self._state, self._wait, None
        if isinstance(state, _native.Receiver):
            state.close()
        elif not isinstance(state, RpcError):
            self._state = None
        if isinstance(state, _native.Op):
            state.cancel()
            if wait is not None:
                call_on(wait.get_loop(), wait.cancel)

        self._request = b""
        self.stage = None
        self.end_with(None)
        sending, self._sending = self._sending, None
        if sending is not None:
            call_on(sending.get_loop(), sending.cancel)


class AsyncStream(Answered, AsyncIterator[T_co]):
    """The messages that a server streams. If the stream breaks off, each further read raises an `RpcError`.

    The call starts with `async with` or the first read. From then on, its properties are those of the
    response that opened the stream. A cancelled read leaves its message in the stream. Closing or dropping the stream
    cancels the call. Outside `async with`, so does cancelling a task that is in an `async for` over it. Further
    reads then raise `Cancelled`. A task that leaves its loop through `asyncio.timeout` can go on reading.
    A message with an attachment fails the stream with `FailedPrecondition`, unless `with_attachments` or `write_to`
    reads it.
    """

    def __init__(self, start: Start, request: bytes | AsyncIterator[Encoded], decode: Decoder[T_co]):
        self._call = _Call(start, request)
        self._decode = decode

    def _get(self) -> Contents:
        if self._call.contents is None:
            self._call.contents = Contents({}, {})
        return self._call.contents

    def _get_route(self) -> Route | None:
        return self._call.route

    def __aiter__(self) -> AsyncIterator[T_co]:
        return _Loop(self)

    def __anext__(self) -> Coroutine[Any, Any, T_co]:
        return self._call.read(self)

    def with_attachments(self) -> "AsyncStream[tuple[T_co, memoryview]]":
        """Returns a view of this stream that gives each message with its attachment, which is like `attachment`."""
        return _View(self, functools.partial(with_attachment, self._decode))

    async def write_to(self, file: File) -> int:
        """Writes the attachments of all remaining messages to `file`, and returns the number of their bytes.

        The messages themselves are dropped, so one with content and no attachment raises `FailedPrecondition`. If this
        raises or is cancelled after it has begun, the call is cancelled, and each further read raises. Closing the
        stream before its end makes this raise `Cancelled`.
        """
        try:
            written: int | None = await self._call.read(self, file)
        except asyncio.CancelledError:
            self._call.fail(Cancelled("the task that wrote the stream to a file was cancelled"))
            raise
        if written is None:
            raise Cancelled("the stream was closed before its end")
        return written

    async def aclose(self) -> None:
        """Cancels the call unless it has ended."""
        self._call.close()

    async def __aenter__(self) -> Self:
        await self._call.enter()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._call.close()

    def __del__(self) -> None:
        self._call.close()


class _View(AsyncStream[T_co]):
    """Reads another stream with its own decoder. That stream stays open if only the view is dropped."""

    def __init__(self, stream: AsyncStream[Any], decode: Decoder[T_co]):
        self._stream = stream
        self._call = stream._call
        self._decode = decode

    def __del__(self) -> None:
        pass


class _Loop(AsyncIterator[T_co]):
    """The iterator of an `async for`. It watches the task, because a cancellation may also hit the loop's body."""

    def __init__(self, stream: AsyncStream[T_co]):
        self._stream = stream

    def __anext__(self) -> Awaitable[T_co]:
        # A coroutine would see another task if the program passed it to `create_task`, or to Python 3.11's `wait_for`.
        try:
            task = asyncio.current_task()
        except RuntimeError:
            task = None
        call = self._stream._call
        if task is not call._owner and not call._is_entered:
            call.end_with(task)
        return call.read(self._stream)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def __del__(self) -> None:
        self._stream._call.leave_loop()
