"""Written against release ca6cbf57. Never edit it. With `calls.py`, it uses all that this release has added."""

import contextlib
import http.client
import socket
import threading
from collections.abc import Callable

import calls
import numpy as np
import services

import ucrpc


def serve_on_a_socket():
    async def authenticate(credentials, cx):
        return services.authenticate(credentials, cx)

    options = ucrpc.ServerOptions(authenticator=authenticate, interceptors=[services.guard], http=True, grpc=True)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with ucrpc.Server(listener, *services.all_services(), **options) as server:
            assert calls.call(server.address) == "shm"
            stranger = ucrpc.Channel(server.address, timeout=60).proxy(services.Engine, "depot.Engine")
            assert isinstance(calls.error_of(stranger.who), ucrpc.Unauthenticated)

            with contextlib.closing(http.client.HTTPConnection(*listener.getsockname(), timeout=60)) as pages:
                pages.request("GET", "/health")
                assert pages.getresponse().status == 200
        assert listener.fileno() >= 0


def share_a_port():
    with ucrpc.Server("tcp://127.0.0.1:0", services.cache, reuse_port=True) as first:
        ucrpc.Server(first.address, services.cache, reuse_port=True).close()


def keep_threads_and_order():
    events = []
    own = np.zeros(2)
    service = ucrpc.Service("depot.Order", typed=True)

    def note(event):
        events.append((event, threading.get_ident()))

    def named(name):
        @contextlib.contextmanager
        def interceptor(method, cx):
            note(f"enter {name}")
            yield
            note(f"leave {name}")

        return interceptor

    def choose():
        note("into")
        return {"x": own}

    @service.method(into=choose)
    def plain(x: np.ndarray) -> None:
        note("handler")

    @service.method(into=choose)
    async def awaited(x: np.ndarray) -> None:
        note("handler")

    lock = threading.Lock()
    interceptors = [named("a"), lambda method, cx: lock, named("b")]
    with ucrpc.Server("mem://order", service, workers=2, interceptors=interceptors) as server:
        for method in (plain, awaited):
            events.clear()
            ucrpc.Channel(server.address, timeout=60).bind(method)(np.ones(2))
            assert [event for event, _ in events] == ["enter a", "enter b", "into", "handler", "leave b", "leave a"]
            assert len({thread for _, thread in events}) == 1


def detach():
    service = ucrpc.Service("depot.Relay", typed=True)

    @service.method
    def has_deadline() -> bool:
        return ucrpc.context().time_left is not None

    @service.method
    def relay() -> tuple[bool, bool]:
        remote = ucrpc.Channel("mem://relay", timeout=None).bind(has_deadline)
        with ucrpc.detached():
            without = remote()
        return remote(), without

    with ucrpc.Server("mem://relay", service, workers=2):
        assert ucrpc.Channel("mem://relay", timeout=60).bind(relay)() == (True, False)


def use_values():
    def unfit(callback: Callable[[], int]) -> None: ...

    assert isinstance(calls.error_of(ucrpc.Method, "depot.Unfit/unfit", unfit, typed=True), TypeError)
    assert isinstance(ucrpc.__version__, str)


serve_on_a_socket()
share_a_port()
keep_threads_and_order()
detach()
use_values()
