"""A client and a server whose declarations of a method differ, and a client that leaves its stream."""

import asyncio
import re
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator

import pytest
from support import PATIENCE, until

import ucrpc

service = ucrpc.Service("test.Kinds")
requests_seen: list[bytes] = []


@service.raw
def one(message: bytes, cx: ucrpc.Context) -> bytes:
    requests_seen.append(message)
    return message


@service.raw
def up(messages: Iterator[bytes], cx: ucrpc.Context) -> bytes:
    return one(b"".join(messages), cx)


@service.raw
def down(message: bytes, cx: ucrpc.Context) -> Iterator[bytes]:
    yield one(message, cx)


@service.raw
def both(messages: Iterator[bytes], cx: ucrpc.Context) -> Iterator[bytes]:
    yield up(messages, cx)


@service.raw
async def endless(message: bytes, cx: ucrpc.Context) -> AsyncIterator[bytes]:
    yield message
    await asyncio.Event().wait()


CALLS: dict[str, Callable[[ucrpc.Channel, str], bytes]] = {
    "one": lambda channel, method: channel.call(method, b"hello").message,
    "up": lambda channel, method: channel.upload(method, [b"hello"]).message,
    "down": lambda channel, method: b"".join(channel.open(method, b"hello")),
    "both": lambda channel, method: b"".join(channel.open(method, [b"hello"])),
}


@pytest.fixture(scope="module")
def server() -> Iterator[ucrpc.Server]:
    with ucrpc.Server("auto://127.0.0.1:0", service, http=True) as it:
        yield it


@pytest.mark.parametrize("believed", CALLS)
@pytest.mark.parametrize("method", CALLS)
def test_a_handler_runs_only_for_its_own_kind_of_stream(server: ucrpc.Server, method: str, believed: str) -> None:
    requests_seen.clear()
    with ucrpc.Channel(server.address, timeout=PATIENCE) as channel:
        if method == believed:
            assert CALLS[believed](channel, f"test.Kinds/{method}") == b"hello"
        else:
            with pytest.raises(ucrpc.InvalidArgument, match="stream"):
                CALLS[believed](channel, f"test.Kinds/{method}")
    assert requests_seen == [b"hello"] * (method == believed)


def test_a_reader_that_closes_its_stream_cancels_the_call(server: ucrpc.Server) -> None:
    def codes() -> list[str]:
        with urllib.request.urlopen(f"http://{server.address.partition('//')[2]}/metrics", timeout=PATIENCE) as page:
            return re.findall(r'ucrpc_server_calls_total{.*"endless".*code="(\w+)"} 1', page.read().decode())

    with ucrpc.Channel(server.address, timeout=PATIENCE) as channel:
        stream = channel.open("test.Kinds/endless")
        next(stream)
        stream.close()
        until(lambda: bool(codes()))
    assert codes() == ["ECANCELED"]


def test_the_metrics_time_the_first_message_of_a_stream_that_is_still_open() -> None:
    with (
        ucrpc.Server("auto://127.0.0.1:0", service, http=True) as server,
        ucrpc.Channel(server.address, timeout=PATIENCE) as channel,
    ):
        for method, call in CALLS.items():
            call(channel, f"test.Kinds/{method}")
        stream = channel.open("test.Kinds/endless")
        next(stream)
        with urllib.request.urlopen(f"http://{server.address.partition('//')[2]}/metrics", timeout=PATIENCE) as page:
            counts = re.findall(r'first_message_seconds_count{.*method="(\w+)"} (\d+)', page.read().decode())
        stream.close()
    assert counts == [("both", "1"), ("down", "1"), ("endless", "1")]


def test_a_channel_carries_more_than_a_thousand_streams(server: ucrpc.Server) -> None:
    with ucrpc.Channel(server.address, timeout=PATIENCE) as channel:
        streams = [channel.open("test.Kinds/endless", b"first") for _ in range(1100)]
        assert {next(it) for it in streams} == {b"first"}


@pytest.mark.parametrize(("at_server", "at_client", "side"), [(1, None, "server"), (None, 1, "client")])
def test_each_side_can_limit_its_streams(at_server: int | None, at_client: int | None, side: str) -> None:
    with (
        ucrpc.Server("auto://127.0.0.1:0", service, max_streams=at_server) as server,
        ucrpc.Channel(server.address, timeout=PATIENCE, max_streams=at_client) as channel,
        channel.open("test.Kinds/endless"),
        pytest.raises(ucrpc.ResourceExhausted, match=f"{side}'s max_streams"),
    ):
        channel.open("test.Kinds/endless")
