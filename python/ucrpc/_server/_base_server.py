"""What the blocking server and that for asyncio have in common: settings, routes and threads."""

import asyncio
import contextvars
import dataclasses
import functools
import socket
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from typing import Any, Protocol, TypeAlias, TypedDict, runtime_checkable

from .. import _native
from .._arrays import _device
from .._codec._decorators import is_async
from .._core import _logging
from .._core._errors import ResourceExhausted
from .._core._threads import Thread, new_lock, start_thread
from .._native import Tls
from .._payload._options import MAX_MESSAGE, check_names, check_types
from ._async_bridge import SpareLoop
from ._call import ServerCall
from ._chunked_calls import ChunkedTransfers
from ._context import Context
from ._destination import gate_for
from ._handler import Handler, Interceptor
from ._json_budget import JsonBudget
from ._runners import OnThread
from ._service import Servable

# The default time that running calls get when a server closes, in seconds. Kubernetes ends a container after 30.
GRACE = 20.0
# How long a server that closes waits for handlers after it has cancelled them, in seconds.
LINGER = 2.0
# Each plain handler of a stream takes a thread, and clients choose how many there are.
_MAX_STREAM_THREADS = 256

Endpoints: TypeAlias = str | socket.socket | Sequence[str | socket.socket]


class Upstream(Protocol):
    native: _native.Channel


@runtime_checkable
class Fallback(Protocol):
    """A `Channel` or an `AsyncChannel`."""

    def _ucrpc_upstream(self, has_keys: bool) -> Upstream: ...


_Serve: TypeAlias = Callable[[_native.Request, OnThread], Coroutine[Any, Any, None]]


class ServerOptions(TypedDict, total=False):
    """The keyword arguments of servers.

    `workers`: How many threads run plain handlers at the same time, while others serve the connections. Default: 0. One
      thread then reads the requests and runs their handlers in order, which is quickest for short ones. Beside an event
      loop or a `fallback`, plain handlers always get at least one worker.

    `tls`: Serves over TLS. Clients on this host still move to shared memory.

    `max_message`: Limits a message together with its arrays, in bytes. Default: 1 GiB. Lower it if strangers can call.
      `ChannelOptions` has the errors.

    `max_concurrency`: Limits the calls that run or wait for a worker. Further ones fail with `ResourceExhausted`.
      Default: 131,072.

    `max_streams`: Limits the open streams of each connection. Further ones fail with `ResourceExhausted`. The other
      side has this limit too. Default: 10,000.

    `authenticator`: Gets a client's credentials, and returns its `Context.identity` or raises. It runs where a handler
      would. It runs when a connection begins, and for each call of gRPC. After 10 s without a name, the client is
      refused.

    `reauthenticate`: The seconds after which the authenticator checks each connection again. A refusal stops its new
      calls, and its running ones 20 s later, unless their channel's latest token has the same identity. Default: 60.
      `None` suits tokens that work only once.

    `interceptors`: Each gets the method's name and the context, and returns a context manager that encloses the
      handler. The first is outermost. They may refuse the call or replace its exception, but cannot suppress that. A
      plain one runs on the handler's thread or loop, so it must not block if that is a loop. An async one runs on the
      server's loop, or on one that it starts for that, and the thread of a plain handler waits for it. Before the
      handler, `Context.arrays` is empty in a call that travels in pieces.

    `fallback`: A channel to which the server relays all calls of services that it does not have, without decoding them
      and without the GIL. With async handlers, the loop's thread does that between its tasks. The server keeps the
      channel's connections until it closes. If its `credentials` are a function, the server has connections of its own,
      and calls that function each second on a background thread. Relayed calls pass the `authenticator`, but no Python
      code beyond that, so neither side may have `interceptors`.

    `route_by`: The entry of a relayed call's metadata that becomes its `key`, for a channel with consistent hashing.
      A call without that entry goes to any server.

    `http`: Serves health checks and metrics on the same port, without credentials.

    `pages`: Also serves the status pages, which show the addresses of all clients, to anybody on this host. A proxy on
      this host can make strangers look local.

    `grpc`: Also answers gRPC on the same port. That includes the health checks and metrics of `http`.

    `reuse_port`: Sets `SO_REUSEPORT`, so that several processes listen on one port, and the kernel spreads the
      connections.
    """

    workers: int
    tls: Tls | None
    max_message: int
    max_concurrency: int | None
    max_streams: int | None
    authenticator: Callable[[bytes, Context], str | Awaitable[str]] | None
    reauthenticate: float | None
    interceptors: Sequence[Interceptor]
    fallback: Fallback | None
    route_by: str | None
    http: bool
    pages: bool
    grpc: bool
    reuse_port: bool


@dataclasses.dataclass(frozen=True)
class ServerSettings:
    endpoints: list[str | int]
    """Addresses, and descriptors of listening sockets."""
    workers: int = 0
    tls: Tls | None = None
    max_message: int = MAX_MESSAGE
    max_concurrency: int | None = None
    max_streams: int | None = None
    authenticator: object = None
    reauthenticate: float | None = 60.0
    interceptors: object = ()
    fallback: object = None
    route_by: str | None = None
    http: bool = False
    pages: bool = False
    grpc: bool = False
    reuse_port: bool = False


def _endpoints(address: Endpoints) -> list[str | int]:
    given = [address] if isinstance(address, str) or not isinstance(address, Iterable) else list(address)
    # gevent's and gunicorn's sockets are of other classes.
    if not all(isinstance(it, str) or hasattr(it, "fileno") for it in given):
        raise TypeError(f"a server takes addresses and listening sockets, not {address!r}")
    return [it if isinstance(it, str) else it.fileno() for it in given]


def _identity(result: object, _: ServerCall) -> bytes:
    """An authenticator that returns `False`, `None` or an empty name must not admit the client."""
    if not isinstance(result, str) or not result:
        raise TypeError("an authenticator must return the client's name, or raise Unauthenticated")
    return result.encode()


def _upstream(options: ServerOptions) -> Upstream | None:
    if (channel := options.get("fallback")) is None:
        if options.get("route_by") is not None:
            raise ValueError("route_by applies to relayed calls, so it needs fallback=channel")
        return None
    if not isinstance(channel, Fallback):
        raise TypeError(f"fallback must be a channel, not {type(channel).__name__}")
    if options.get("interceptors"):
        raise ValueError(
            "relayed calls would bypass the interceptors: check callers in the authenticator, or on the workers"
        )
    return channel._ucrpc_upstream(options.get("route_by") is not None)


def _with_twins(handlers: list[Handler], chunked: ChunkedTransfers) -> Iterator[Handler]:
    for handler in handlers:
        yield handler
        if chunked.serves(handler.offer):
            yield dataclasses.replace(handler, chunked=chunked)


class Plan:
    """The settings and handlers of a server, and the threads that run the plain ones."""

    def __init__(self, address: Endpoints, services: Sequence[Servable], options: ServerOptions):
        check_names(options, ServerOptions.__optional_keys__)
        self.settings = ServerSettings(_endpoints(address), **options)
        check_types(self.settings, options)
        if self.settings.workers < 0:
            raise ValueError(f"a server cannot have {self.settings.workers} workers")
        self.upstream = _upstream(options)
        if not services and self.upstream is None:
            raise TypeError("a server needs a service, or a fallback")
        for service in services:
            if not isinstance(service, Servable):
                raise TypeError(f"{service!r} is neither a Service nor an instance of a generated base class")

        interceptors = tuple(options.get("interceptors", ()))
        authenticator = options.get("authenticator")
        if not all(map(callable, interceptors)) or not (authenticator is None or callable(authenticator)):
            raise TypeError("interceptors and authenticators must be functions")

        chunked = ChunkedTransfers(self.settings.max_message)
        declared = [service._ucrpc_service() for service in services]
        self._services = [(name, list(_with_twins(handlers, chunked))) for name, handlers in declared]
        methods = [handler for _, handlers in self._services for handler in handlers]
        self._gate = gate_for(it.destination for it in methods)
        shared: Any = {
            "interceptors": interceptors,
            "gate": self._gate,
            "budget": JsonBudget(self.settings.max_message),
        }
        self.handlers = [dataclasses.replace(it, **shared) for it in methods]
        if authenticator is not None:
            self.handlers.append(Handler("authentication", authenticator, is_async(authenticator), encode=_identity))

        self._stream_threads = threading.BoundedSemaphore(_MAX_STREAM_THREADS)
        self._spawning = new_lock()
        self._threads: list[Thread] = []
        self._plain: list[_Serve] = [
            functools.partial(self._start_thread, it) if it.has_stream else it.serve for it in self.handlers
        ]
        self._device_index = _device.current_index()
        self.spare_loop = SpareLoop(self.start_on_device)
        self.loop: Callable[[], asyncio.AbstractEventLoop] = self.spare_loop.get
        """Gives the loop for the async interceptors and `into` of plain handlers."""

    def start(self, inbox_of: Callable[[Handler], _native.Inbox], host: _native.Host | None) -> _native.Server:
        _logging.forward()
        numbers = iter(range(len(self.handlers)))

        def declare(it: Handler) -> tuple[str, int, bool, bool, _native.Inbox, Sequence[object]]:
            name, client_streaming, server_streaming = it.declaration()
            return name, next(numbers), client_streaming, server_streaming, inbox_of(it), it.request_types

        declared = [(name, [declare(handler) for handler in handlers]) for name, handlers in self._services]
        authenticator = None if self.settings.authenticator is None else (next(numbers), inbox_of(self.handlers[-1]))
        fallback = None if self.upstream is None else self.upstream.native
        try:
            self._native = _native.Server(self.settings, declared, authenticator, fallback, host)
        except BaseException:
            self.release()
            raise
        if self._gate is not None:
            self._gate.servers.add(self)
            self.set_ready(not self._gate.poisoned)
        return self._native

    def set_ready(self, is_ready: bool) -> None:
        self._native.set_poisoned(not is_ready)

    def release(self) -> None:
        """Lets go of what only a running server needs."""
        self.upstream = None

    def work(self, take: Callable[[], _native.Request | None], runner: OnThread) -> None:
        """Runs plain handlers on this thread until their inbox is closed."""
        plain = self._plain
        while (request := take()) is not None:
            # With this runner, the first step of the coroutine is the whole call.
            # A context variable that a handler sets ends with its call.
            contextvars.copy_context().run(next, plain[request.method](request, runner).__await__(), None)
            # Its attachment may hold a buffer of the client, which must not wait for the next call.
            del request

    def start_workers(self, inbox: _native.Inbox, count: int) -> None:
        spares = threading.BoundedSemaphore(count)

        def start_own_calls() -> None:
            """All workers may be waiting for a load whose handler waits for a call of its own.

            That call gets a new thread, because it must neither see a waiting handler's thread state nor hold it up.
            """
            while self._gate is not None and (load := self._gate.running_load()) and spares.acquire(blocking=False):
                if (request := inbox.take_caused_by(load)) is None:
                    return spares.release()
                if not self._serve_apart("ucrpc-handler", self._plain[request.method], request, runner, spares):
                    _refuse(request, "the system gives no thread for a load's own call: make its handler async")

        runner = OnThread(self.loop, None, start_own_calls)
        for _ in range(count):
            self.spawn("ucrpc-handler", lambda: self.work(inbox.take, runner))

    def spawn(self, name: str, run: Callable[[], None]) -> None:
        """Starts a thread that the server waits for when it closes."""
        with self._spawning:
            self._threads = [it for it in self._threads if it.is_alive()]
            self._threads.append(self.start_on_device(name, run))

    def start_on_device(self, name: str, run: Callable[[], None]) -> Thread:
        """Starts a thread with torch's current device of the thread that has made the server."""

        def begin() -> None:
            try:
                _device.inherit(self._device_index)
            except RuntimeError:
                # The handlers will meet the same fault. Without this thread, their callers would get no answer.
                _logging.log.exception("a thread of the server cannot use device %d", self._device_index)
            run()

        return start_thread(name, begin)

    def running_thread(self) -> Thread | None:
        with self._spawning:
            return next((it for it in self._threads if it.is_alive()), None)

    async def _start_thread(self, handler: Handler, request: _native.Request, _: OnThread) -> None:
        limit = self._stream_threads
        has_room = limit.acquire(blocking=False)
        if not (has_room and self._serve_apart("ucrpc-stream", handler.serve, request, OnThread(self.loop), limit)):
            _refuse(request, "the server has no thread for another stream: use an async handler, or watch cx.cancelled")

    def _serve_apart(
        self, name: str, serve: _Serve, request: _native.Request, runner: OnThread, limit: threading.Semaphore
    ) -> bool:
        """Runs a call on a new thread, and then releases `limit`. Returns false if the system gives no thread."""

        def run() -> None:
            try:
                next(serve(request, runner).__await__(), None)
            finally:
                limit.release()

        try:
            self.spawn(name, run)
        except RuntimeError:
            limit.release()
            return False
        return True


def _refuse(request: _native.Request, reason: str) -> None:
    error = ResourceExhausted(reason)
    request.fail((error.code, error.message, []))


def check_grace(grace: float | None) -> None:
    """Refuses the `None` with which grpcio's servers stop at once."""
    if grace is None:
        raise TypeError("the grace period is a number of seconds: write close(0) to stop at once")
