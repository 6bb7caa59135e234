"""The server for programs without an event loop."""

import asyncio
import atexit
import concurrent.futures
import contextlib
import functools
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Self, Unpack

from .. import _native
from .._core._logging import log
from .._core._reactor import call_on
from .._core._threads import Thread, start_thread, wait_for
from .._payload._current_call import current
from ._async_server import AsyncServer
from ._base_server import GRACE, LINGER, Endpoints, Plan, ServerOptions, check_grace
from ._runners import OnThread
from ._service import Servable

_open_servers: set["Server"] = set()
# What a forked child has inherited. It must not use these servers, and need not close them.
_inherited: list["Server"] = []


class _ServerOnLoop(AsyncServer):
    """Takes the plan that the maker of a `Server` has made, on its own thread and with its own context variables."""

    def __init__(self, plan: Plan):
        self._open(plan)


class Server:
    """Serves on background threads from now on, until it is closed or the program ends.

    `address` may be a listening TCP socket, which stays open and becomes non-blocking, or a list of either kind.
    A socket serves `auto://`. If there are `async def` handlers, the server runs an event loop for them.
    Each call has its own context variables. Under gevent, handlers run on threads of the operating system.
    `ServerOptions` describes the keyword arguments.
    """

    def __init__(self, address: Endpoints, *services: Servable, **options: Unpack[ServerOptions]):
        plan = self._plan = Plan(address, services, options)
        self._closed = threading.Event()
        self._started: concurrent.futures.Future[_native.Server] = concurrent.futures.Future()
        has_started = threading.Event()
        self._started.add_done_callback(lambda _: has_started.set())
        self._inbox = _native.Inbox(False)
        self._on_loop: AsyncServer | None = None
        self._released = asyncio.Event()
        self._thread: Thread | None = None
        if any(handler.is_async for handler in plan.handlers):
            self._spawn(lambda: asyncio.run(self._serve_on_loop(plan)))
        elif plan.settings.workers == 0 and plan.upstream is None:
            self._spawn(lambda: self._serve_in_order(plan))
        else:
            self._started.set_result(plan.start(lambda _: self._inbox, None))
            plan.start_workers(self._inbox, max(plan.settings.workers, 1))
        wait_for(has_started)
        self._native = self._started.result()
        _open_servers.add(self)

    def _spawn(self, run: Callable[[], None]) -> None:
        def report() -> None:
            try:
                run()
            except BaseException as error:
                if not self._started.done():
                    self._started.set_exception(error)
                    return
                log.exception("the server has ended")
                self._release()
                self._mark_closed()

        # It is not among the plan's threads, because a server on its loop waits for those.
        self._thread = self._plan.start_on_device("ucrpc-server", report)

    def _serve_in_order(self, plan: Plan) -> None:
        with contextlib.closing(_native.Host(plan.settings.max_message)) as host:
            self._started.set_result(plan.start(lambda _: self._inbox, host))
            plan.work(functools.partial(host.take, self._inbox), OnThread(plan.loop, host))

    async def _serve_on_loop(self, plan: Plan) -> None:
        self._on_loop = _ServerOnLoop(plan)
        self._started.set_result(self._on_loop._native)
        try:
            await self._released.wait()
        finally:
            await self._on_loop.close(0)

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

    def close(self, grace: float = GRACE) -> None:
        """Takes no new calls, gives the running ones `grace` seconds, and fails the rest.

        In a handler, this returns at once. Ctrl-C ends the grace period. A plain handler cannot be interrupted, so one
        that is still running 2 s later is left behind.
        """
        if self not in _open_servers:
            return
        check_grace(grace)
        shutdown = self._native.shutdown(grace)
        if current.get() is None:
            self._close(shutdown, grace)
        else:
            start_thread("ucrpc-close", lambda: self._close(shutdown, grace))

    def _close(self, shutdown: _native.Op, grace: float) -> None:
        try:
            shutdown.wait(grace + LINGER)
            self._release()

            until = time.monotonic() + LINGER
            while (thread := self._plan.running_thread()) and (left := until - time.monotonic()) > 0:
                thread.join(left)
            if self._thread is not None:
                self._thread.join(max(until - time.monotonic(), 0))
        except TimeoutError:
            # A handler blocks the thread that serves the connections.
            pass
        finally:
            self._release()
            self._mark_closed()

    def _release(self) -> None:
        self._started.result().release()
        self._inbox.close()
        self._plan.spare_loop.close()
        self._plan.release()
        if (on_loop := self._on_loop) is not None:
            call_on(on_loop._loop, self._released.set)

    def _mark_closed(self) -> None:
        _open_servers.discard(self)
        self._closed.set()

    def wait(self) -> None:
        """Blocks until the server is closed."""
        wait_for(self._closed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


@contextlib.contextmanager
def _first_interrupt_deferred() -> Iterator[None]:
    interrupted = False

    def defer(*_: object) -> None:
        nonlocal interrupted
        if interrupted:
            raise KeyboardInterrupt
        interrupted = True

    is_main = threading.current_thread() is threading.main_thread()
    with contextlib.ExitStack() as stack:
        for number in (signal.SIGINT, signal.SIGTERM):
            if is_main and signal.getsignal(number) is signal.default_int_handler:
                stack.callback(signal.signal, number, signal.signal(number, defer))
        yield

    if interrupted:
        raise KeyboardInterrupt


def serve(address: Endpoints, *services: Servable, **options: Unpack[ServerOptions]) -> None:
    """Runs a `Server` until Ctrl-C or SIGTERM, and then closes it gracefully."""
    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, signal.default_int_handler)
            stack.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)

        with contextlib.suppress(KeyboardInterrupt):
            # Calls may run before the constructor returns, and they too get their grace period.
            with _first_interrupt_deferred():
                server = stack.enter_context(Server(address, *services, **options))
            log.info("serving on %s", ", ".join(server.addresses))
            server.wait()


@atexit.register
def _close_all() -> None:
    for server in list(_open_servers):
        server.close(0)


def _after_fork() -> None:
    _inherited.extend(_open_servers)
    _open_servers.clear()


os.register_at_fork(after_in_child=_after_fork)
