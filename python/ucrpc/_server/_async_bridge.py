"""Async context managers around plain handlers, and the loop on which they run if the server has none."""

import asyncio
import contextvars
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Generic, TypeVar

from .. import _native
from .._core._errors import Cancelled
from .._core._reactor import call_on
from .._core._threads import new_lock
from ._call import check_alive

T = TypeVar("T")


class AsyncBridge(Generic[T]):
    """An `async with` on a loop, whose body runs on the thread that enters this. Entering and leaving block it.

    One task enters and leaves the manager, as `asyncio.timeout` and the tokens of context variables require.
    """

    def __init__(
        self,
        manager: AbstractAsyncContextManager[T],
        loop: asyncio.AbstractEventLoop,
        request: _native.Request,
        ends_soon: Callable[[_native.Op], bool],
    ):
        self._manager = manager
        self._loop = loop
        self._request = request
        self._ends_soon = ends_soon
        # The ends of these streams are events for which a thread can wait while it runs a dispatcher.
        self._entering, self._entered = _native.pipe()
        self._leaving, self._left = _native.pipe()
        self._body_ended = asyncio.Event()
        self._inside: tuple[T, contextvars.Context] | None = None
        self._error: BaseException | None = None

    async def __aenter__(self) -> T:
        call_on(self._loop, self._start)
        while not self._has_come(self._entered):
            if self._request.is_cancelled:
                call_on(self._loop, self._give_up)
        if self._inside is None:
            check_alive(self._request)
            raise self._error or asyncio.CancelledError()

        value, variables = self._inside
        for variable, content in variables.items():
            variable.set(content)
        return value

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        self._error = error
        call_on(self._loop, self._body_ended.set)
        while not self._has_come(self._left):
            pass

        outcome, self._error = self._error, None
        if outcome is not None and outcome is not error:
            raise outcome
        return outcome is None

    def _has_come(self, event: _native.Receiver) -> bool:
        if self._ends_soon(event.ready()):
            return True
        if self._loop.is_closed():
            raise Cancelled("the server has closed")
        return False

    def _start(self) -> None:
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._on_done)
        self._is_cancelled = False

    def _give_up(self) -> None:
        if self._inside is None and not self._is_cancelled:
            self._is_cancelled = True
            self._task.cancel()

    def _on_done(self, task: object) -> None:
        self._entering.finish()
        self._leaving.finish()

    async def _run(self) -> None:
        try:
            async with self._manager as value:
                self._inside = value, contextvars.copy_context()
                self._entering.finish()
                await self._outlast_body()
        except BaseException as error:
            self._error = error
        else:
            self._error = None

    async def _outlast_body(self) -> None:
        """A thread cannot be interrupted, and the manager may be a lock, so a cancellation waits for the body."""
        cancellation = None
        while not self._body_ended.is_set():
            try:
                await self._body_ended.wait()
            except asyncio.CancelledError as error:
                cancellation = error
        if (failure := cancellation or self._error) is not None:
            raise failure


class SpareLoop:
    """An event loop on a thread of its own, which starts when it is first needed."""

    def __init__(self, start_thread: Callable[[str, Callable[[], None]], object]):
        self._start_thread = start_thread
        self._lock = new_lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._released = asyncio.Event()
        self._is_closed = False

    def get(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._is_closed:
                raise Cancelled("the server has closed")
            if self._loop is None:
                loop = asyncio.new_event_loop()
                self._start_thread("ucrpc-loop", lambda: self._run(loop))
                self._loop = loop
            return self._loop

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(self._released.wait())

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._loop is not None:
                call_on(self._loop, self._released.set)
