"""Servers that restart or share a port, and channels that follow an elected leader."""

import asyncio
import base64
import concurrent.futures
import http.client
import json
import socket
from typing import Any

import pytest
from support import PATIENCE, until

import ucrpc


def named(name: str) -> ucrpc.Service:
    service = ucrpc.Service("test.Named")

    @service.method
    def who() -> str:
        return name

    return service


def who_at(address: str) -> Any:
    return ucrpc.Channel(address, timeout=PATIENCE).bind("test.Named/who")


@pytest.mark.parametrize("workers", [0, 1])
def test_a_call_between_two_servers_of_one_socket_waits(workers: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        place = f"127.0.0.1:{listener.getsockname()[1]}"
        with ucrpc.Server(listener, named("old"), workers=workers) as server:
            assert server.address == f"auto://{place}"
            assert who_at(server.address)() == "old"

        async def serve(call: concurrent.futures.Future[str]) -> str:
            async with ucrpc.AsyncServer(["tcp://127.0.0.1:0", listener], named("new")):
                return await asyncio.wrap_future(call)

        channel = ucrpc.Channel(f"tcp://{place}", timeout=PATIENCE, attempts=1)
        channel.connect()
        assert asyncio.run(serve(ucrpc.future(channel.bind("test.Named/who")))) == "new"


def test_only_a_listening_socket_is_taken() -> None:
    with socket.socket() as idle, pytest.raises(ValueError, match="not a listening"):
        ucrpc.Server(idle, named("a"))
    with pytest.raises(OSError, match="Bad file descriptor"):
        ucrpc.Server(idle, named("a"))
    with pytest.raises(TypeError, match="addresses and listening sockets"):
        ucrpc.Server(("127.0.0.1", 0), named("a"))  # type: ignore[arg-type]


def test_servers_share_a_port_if_all_of_them_ask() -> None:
    # With the option, the kernel could choose a port that another run of this test has.
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        address = f"tcp://127.0.0.1:{reserved.getsockname()[1]}"

        with ucrpc.Server(address, named("a"), reuse_port=True), ucrpc.Server(address, named("b"), reuse_port=True):
            until(lambda: who_at(address)() == "a")
            until(lambda: who_at(address)() == "b")
            with pytest.raises(OSError, match="in use"):
                ucrpc.Server(address, named("c"))


def change(etcd: str, action: str, **fields: str) -> bool:
    body = json.dumps({name: base64.b64encode(text.encode()).decode() for name, text in fields.items()})
    connection = http.client.HTTPConnection(etcd, timeout=PATIENCE)
    try:
        connection.request("POST", f"/v3/kv/{action}", body)
        with connection.getresponse() as response:
            return response.status == 200
    except ConnectionError:
        return False
    finally:
        connection.close()


def test_channels_follow_the_leader_of_an_election(etcd: str) -> None:
    def enter(key: str, server: ucrpc.Server) -> None:
        until(lambda: change(etcd, "put", key=f"services/meta/{key}", value=server.address.removeprefix("auto://")))

    def resign(key: str) -> None:
        until(lambda: change(etcd, "deleterange", key=f"services/meta/{key}"))

    name = f"etcd://{etcd}/services/meta?leader"
    with ucrpc.Server("auto://127.0.0.1:0", named("a")) as a, ucrpc.Server("auto://127.0.0.1:0", named("b")) as b:
        # The oldest key leads, not the least.
        enter("2", a)
        enter("1", b)
        who = who_at(name)
        who_async = ucrpc.AsyncChannel(name, timeout=PATIENCE).bind("test.Named/who")
        assert {who() for _ in range(20)} | {asyncio.run(who_async()) for _ in range(20)} == {"a"}

        resign("2")
        until(lambda: who() == asyncio.run(who_async()) == "b")

        resign("1")
        b.close()
        waiting = ucrpc.future(who)
        assert not concurrent.futures.wait([waiting], 0.2).done
        enter("3", a)
        assert waiting.result() == "a"
