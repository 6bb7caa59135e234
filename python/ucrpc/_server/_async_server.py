"""The server for asyncio. Its connections are served by the loop's own thread.

That saves each call two thread switches. The dispatcher has tasks that are not `Send`, so the server stops if its loop
moves to another thread. A new dispatcher could take over the addresses, but not the open connections, whose calls would
then time out without a reason.
"""

import asyncio
import contextvars
import os
import sys
import time
from typing import Self, Unpack

from .. import _native
from .._core._reactor import finish
from .._payload._current_call import current
from ._base_server import GRACE, LINGER, Endpoints, Plan, ServerOptions, check_grace
from ._runners import OnLoop
from ._service import Servable

# For so many seconds, requests whose handlers never wait are served without a turn of the loop.
_TIME_SLICE = 250e-6

_HAS_MOVED = (
    "the AsyncServer has stopped, because its loop now runs on another thread than the one that created the server: "
    "start the loop's thread first and create the server with asyncio.run_coroutine_threadsafe, or use ucrpc.Server"
)


class AsyncServer:
    """Serves on the running event loop from now on, until it is closed.

    `address` may be a listening TCP socket, which stays open and becomes non-blocking, or a list of either kind.
    Each call of an `async def` handler is a task, which is cancelled when its caller gives up.
    Plain handlers run on threads. `ServerOptions` describes the keyword arguments.

    The loop must stay on this thread. If it runs on another one, the server stops listening, and reports a
    `RuntimeError` to the loop's exception handler. Its open connections then get no answer until the process ends.
    """

    def __init__(self, address: Endpoints, *services: Servable, **options: Unpack[ServerOptions]):
        self._open(Plan(address, services, options))

    def _open(self, plan: Plan) -> None:
        self._plan = plan
        try:
            self._loop = asyncio.get_running_loop()
        except RuntimeError:
            raise RuntimeError("an AsyncServer needs a running event loop: outside one, use Server") from None
        loop = self._loop
        plan.loop = lambda: loop
        self._handlers = plan.handlers
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._runner = OnLoop(self._tasks)
        self._shutdown: _native.Op | None = None
        self._closing: asyncio.Task[None] | None = None
        self._closed = asyncio.Event()
        self._process = os.getpid()
        self._inbox = _native.Inbox(True)
        self._plain_inbox = _native.Inbox(False)
        self._host = _native.Host(plan.settings.max_message)
        try:
            self._native = plan.start(lambda it: self._inbox if it.is_async else self._plain_inbox, self._host)
            self._descriptor = self._host.descriptor()
        except BaseException:
            self._host.close()
            raise
        if not all(handler.is_async for handler in plan.handlers):
            plan.start_workers(self._plain_inbox, max(plan.settings.workers, 1))
        self._has_served = False
        self._has_moved = False
        self._timer: asyncio.Handle | None = None
        # The loop's time at which the timer fires. For a delay below 0.5 ms, uvloop's handle has no `when`.
        self._timer_due = 0.0
        self._soon: asyncio.Handle | None = self._loop.call_soon(self._on_soon)
        self._loop.add_reader(self._descriptor, self._on_readable)

    @property
    def address(self) -> str:
        """The first address, with the port that the system has chosen in place of 0."""
        return self._native.addresses[0]

    @property
    def addresses(self) -> list[str]:
        """All addresses."""
        return self._native.addresses

    def set_ready(self, is_ready: bool = True) -> None:
        """Says to health checks whether clients should use this server. It starts ready, and serves calls either way.

        After a broken load, the server is not ready until another load has succeeded, whatever this says.
        """
        self._native.set_ready(is_ready)

    def _on_readable(self) -> None:
        if self._soon is None:
            self._serve()

    def _on_soon(self) -> None:
        self._soon = None
        self._serve()

    def _on_timer(self) -> None:
        self._timer = None
        self._on_readable()

    def _serve(self) -> None:
        """Runs the dispatcher, and starts handlers."""
        tasks = self._tasks
        until = time.monotonic() + _TIME_SLICE
        while True:
            try:
                # A spin would delay the handlers that wait for the loop.
                requests, cancelled = self._host.turn(self._inbox, self._has_served and not tasks)
            except RuntimeError:
                if self._host.is_on_own_thread:
                    raise
                self._stop_after_move()
                return
            self._has_served = bool(requests)
            for number in cancelled:
                self._cancel(number)
            if not requests:
                break
            running = len(tasks)
            for request in requests:
                self._start(request)
            del requests, request
            if len(tasks) > running or time.monotonic() > until:
                self._soon = self._loop.call_soon(self._on_soon)
                return
        self._sleep(self._host.timeout())

    def _stop_after_move(self) -> None:
        """No other thread may run the dispatcher or drop it, so there is no grace period."""
        self._has_moved = True
        self._begin_closing(0).cancel()
        self._release()
        self._loop.call_exception_handler({"message": "ucrpc cannot serve", "exception": RuntimeError(_HAS_MOVED)})

    def _sleep(self, timeout: float) -> None:
        if timeout == 0:
            self._soon = self._loop.call_soon(self._on_soon)
            return
        due = self._loop.time() + timeout
        if self._timer is None or self._timer_due > due:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(due, self._on_timer)
            self._timer_due = due

    def _start(self, request: _native.Request) -> None:
        handler = self._handlers[request.method].serve(request, self._runner)
        if sys.version_info >= (3, 12):
            task = asyncio.Task(handler, loop=self._loop, eager_start=True)
        else:
            task = self._loop.create_task(handler)
        if not task.done():
            self._tasks[request.id] = task

    def _cancel(self, number: int) -> None:
        if (task := self._tasks.get(number)) is not None:
            task.cancel()
            # A task that has not started will not remove itself.
            task.add_done_callback(lambda _: self._tasks.pop(number, None))

    async def close(self, grace: float = GRACE) -> None:
        """Takes no new calls, gives the running ones `grace` seconds, and cancels the rest.

        In a handler, this returns at once. Cancelling it ends the grace period. A handler that is still running
        2 s after that period is left behind.
        """
        if self._process != os.getpid():
            return
        closing = self._begin_closing(grace)
        if current.get() is not None:
            return

        try:
            await self._closed.wait()
        except asyncio.CancelledError:
            closing.cancel()
            self._release()
            raise

    def _begin_closing(self, grace: float) -> asyncio.Task[None]:
        if self._closing is None:
            check_grace(grace)
            self._shutdown = self._native.shutdown(grace)
            self._closing = self._loop.create_task(self._close(self._shutdown), context=contextvars.Context())
            # A task that is cancelled before its first step runs none of its code.
            self._closing.add_done_callback(self._on_closed)
        return self._closing

    async def _close(self, shutdown: _native.Op) -> None:
        await finish(shutdown)
        self._release()

        # A thread cannot be awaited, and at the program's exit no further one can start to join it.
        until = time.monotonic() + LINGER
        while (self._tasks or self._plan.running_thread()) and time.monotonic() < until:  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    def _on_closed(self, closing: object) -> None:
        self._release()
        self._closed.set()

    def _release(self) -> None:
        shutdown, self._shutdown = self._shutdown, None
        if shutdown is None:
            return

        shutdown.cancel()
        self._loop.remove_reader(self._descriptor)
        os.close(self._descriptor)
        for handle in (self._timer, self._soon):
            if handle is not None:
                handle.cancel()
        self._native.release()
        self._host.close()
        self._plain_inbox.close()
        self._plan.release()
        for number, task in list(self._tasks.items()):
            if not task.cancelling():
                self._cancel(number)

    async def wait(self) -> None:
        """Waits until the server is closed. Raises `RuntimeError` if it has stopped because its loop has moved."""
        await self._closed.wait()
        if self._has_moved:
            raise RuntimeError(_HAS_MOVED)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
