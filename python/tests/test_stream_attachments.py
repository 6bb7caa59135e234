"""Attachments on the messages of streams, and the raw and typed streams that clients send."""

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Iterable, Iterator
from pathlib import Path
from typing import Any

import file_service
import grpc
import numpy as np
import pytest
import servers
from probe_rpc import AsyncProbeClient, Note, ProbeClient
from support import PATIENCE, listen_address, start_server

import ucrpc
from ucrpc import Attached

typed = ucrpc.Service("test.Typed")


@dataclasses.dataclass
class Row:
    name: str
    values: np.ndarray[Any, Any]


@typed.method
def total(weights: np.ndarray[Any, Any], rows: Iterable[Row], tag: bytes = b"") -> dict[str, np.ndarray[Any, Any]]:
    return {tag.decode() + row.name: row.values * weights for row in rows}


@typed.method
async def repeat(words: AsyncIterator[str], times: int) -> AsyncIterator[Attached[str]]:
    async for word in words:
        yield Attached(word, word.encode() * times)


@pytest.fixture(scope="module", params=["plain", "async"])
def address(transport: str, request: pytest.FixtureRequest) -> Iterator[str]:
    probe = file_service.Plain() if request.param == "plain" else file_service.Async()
    with ucrpc.Server(listen_address(transport), probe, file_service.files, typed) as server:
        yield server.address


@pytest.fixture
def client(address: str) -> Iterator[ProbeClient]:
    with ProbeClient(address, timeout=PATIENCE) as it:
        yield it


def test_each_attachment_stays_with_its_message(client: ProbeClient) -> None:
    sent = [np.random.default_rng(it).bytes(it) for it in [0, 1, 0, 0, 3001, 300_001, 0, 3 << 20, 7] * 3]
    items = [Attached(Note(number=at), data) if data else Note(number=at) for at, data in enumerate(sent)]
    received = list(client.double(items).with_attachments())
    assert [(note.number, data.tobytes()) for note, data in received] == [(at, it * 2) for at, it in enumerate(sent)]
    assert all(data.readonly and np.frombuffer(data, np.uint8).ctypes.data % 16 == 0 for _, data in received if data)


def test_a_rust_server_reads_and_writes_attachments(transport: str, tmp_path: Path) -> None:
    content = np.random.default_rng(0).bytes(3 << 20)
    (tmp_path / "source").write_bytes(content)
    with (
        start_server("rust", listen_address(transport)) as server,
        ProbeClient(server.address, timeout=PATIENCE) as rust,
    ):
        stream = rust.double([Attached(Note(number=2), b"abc"), ucrpc.File(tmp_path / "source")])
        note, data = next(stream.with_attachments())
        assert (note.number, data.tobytes(), stream.write_to(ucrpc.File(tmp_path / "copy"))) == (
            4,
            b"abc",
            len(content),
        )
    assert (tmp_path / "copy").read_bytes() == content


def test_a_buffer_is_copied_when_the_stream_takes_it(client: ProbeClient, tmp_path: Path) -> None:
    def items() -> Iterator[Attached[bytes]]:
        buffer = np.zeros(100_000, np.uint8)
        for value in range(20):
            buffer[:] = value
            yield Attached(b"array", buffer)
        yield Attached(b"strided", np.arange(6, dtype=np.uint8)[::2])
        yield Attached(b"file", ucrpc.File(tmp_path / "file", 1))

    (tmp_path / "file").write_bytes(b"abc")
    expected = [(b"array", bytes([it]) * 100_000) for it in range(20)] + [(b"strided", b"\0\2\4"), (b"file", b"bc")]
    received = list(client.channel.open("test.Files/mirror", items()).with_attachments())
    assert [(message, data.tobytes()) for message, data in received] == expected


def test_a_plain_read_of_an_attachment_fails_the_stream(client: ProbeClient) -> None:
    stream = client.double([Note(number=1), Attached(Note(), b"x"), Note()])
    assert next(stream).number == 1
    for _ in range(2):
        with pytest.raises(ucrpc.FailedPrecondition, match=r"with_attachments\(\) or write_to\(\)"):
            next(stream)


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_a_handler_that_ignores_an_attachment_fails_its_call(kind: str, transport: str) -> None:
    with (
        servers.start(kind, listen_address(transport)) as server,
        ProbeClient(server.address, timeout=PATIENCE) as client,
        pytest.raises(ucrpc.FailedPrecondition, match="with_attachments"),
    ):
        client.sum([Attached(Note(), b"x")])


def test_attachments_on_asyncio(address: str) -> None:
    async def items() -> AsyncIterator[Attached[Note]]:
        for data in (b"", b"a", b"b", b"c"):
            yield Attached(Note(text=data.decode()), data)

    async def main() -> None:
        async with AsyncProbeClient(address, timeout=PATIENCE) as client:
            pairs = [(note.text, bytes(data)) async for note, data in client.double(items()).with_attachments()]
            assert pairs == [("", b""), ("a", b"aa"), ("b", b"bb"), ("c", b"cc")]

            # A view that is dropped leaves its stream open.
            stream = client.double(items())
            assert await anext(stream) == Note()
            assert (await anext(stream.with_attachments()))[1].tobytes() == b"aa"
            for _ in range(2):
                with pytest.raises(ucrpc.FailedPrecondition, match="with_attachments"):
                    await anext(stream)

            channel = client.channel
            assert (await channel.upload("test.Files/lengths", [Attached(b"a", b"xy"), b"b"])).message == b"a:2 b:0"
            assert [it async for it in channel.open("test.Files/mirror", [b"a", b"", b"b"])] == [b"a", b"", b"b"]
            remote: Any = channel.bind(repeat)
            assert [it async for it in remote(["ab"], 2).with_attachments()] == [("ab", b"abab")]

    asyncio.run(main())


def test_a_raw_stream_takes_only_bytes(client: ProbeClient) -> None:
    assert client.channel.upload("test.Files/lengths", [b"a", Attached(b"", b"xyz")]).message == b"a:0 :3"
    with pytest.raises(TypeError, match="must be bytes, not str"):
        client.channel.upload("test.Files/lengths", [Attached("a", b"")])  # type: ignore[arg-type]


def test_a_typed_method_takes_a_stream_beside_other_arguments(client: ProbeClient) -> None:
    remote = client.channel.bind(total)
    result = remote(np.array([1, 2]), [Row("a", np.array([3, 4])), Row("b", np.array([5, 6]))], tag=b"t")
    assert {name: it.tolist() for name, it in result.items()} == {"ta": [3, 8], "tb": [5, 12]}
    assert remote(rows=[], weights=np.ones(1)) == {}

    with pytest.raises(ucrpc.InvalidArgument, match="in the stream 'rows', an item does not fit its annotation"):
        remote(np.ones(1), ["no row"])  # type: ignore[list-item]
    with pytest.raises(TypeError, match="needs the argument 'rows'"):
        remote(np.ones(1))  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="does not stream"):
        ucrpc.future(remote, np.ones(1), [])


def test_a_method_takes_one_stream_and_then_has_no_into() -> None:
    def two(a: Iterator[int], b: Iterator[int]) -> None: ...
    def one(a: Iterator[int]) -> None: ...

    with pytest.raises(TypeError, match="only one stream, but has a and b"):
        ucrpc.Service("test.Two").method(two)
    with pytest.raises(TypeError, match="cannot have into"):
        ucrpc.Service("test.One").method(one, into=dict)


def test_a_client_of_grpc_gets_an_error_in_place_of_an_attachment(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"abc")
    with (
        ucrpc.Server(listen_address("tcp"), file_service.Plain(), grpc=True) as server,
        grpc.insecure_channel(server.address.removeprefix("tcp://"), [("grpc.enable_http_proxy", 0)]) as channel,
        pytest.raises(grpc.RpcError, match=r"(?s)FAILED_PRECONDITION.*attachment"),
    ):
        count = channel.unary_stream("/probe.Probe/Count")
        list(count(Note(text=str(tmp_path / "file")).SerializeToString(), timeout=PATIENCE))
