"""The same calls over every address: from both Python clients and from Rust, to each Python server and to Rust."""

import asyncio
import errno
import pickle
from collections.abc import AsyncIterator, Iterator

import numpy as np
import pytest
import servers
from google.protobuf.wrappers_pb2 import UInt32Value
from probe_rpc import AsyncProbeClient, Note, ProbeClient
from support import IS_PORTABLE, PATIENCE, listen_address, run, rust_program, start, start_server

import ucrpc

TRANSPORTS = ["tcp", "unix", "shm", "auto", "ucx", "mem"]
PYTHON_SERVERS = ["plain", "workers", "async"]


@pytest.fixture(
    scope="module",
    params=[(way, kind) for way in TRANSPORTS for kind in [*PYTHON_SERVERS, "rust"] if (way, kind) != ("mem", "rust")],
    ids="-".join,
)
def address(request: pytest.FixtureRequest) -> Iterator[str]:
    transport, kind = request.param
    with (servers.start if transport == "mem" else start_server)(kind, listen_address(transport)) as server:
        yield server.address


def expected_transport(address: str) -> str:
    return address.partition(":")[0].replace("auto", "tcp" if IS_PORTABLE else "shm")


def notes(*numbers: int) -> list[Note]:
    return [Note(number=number) for number in numbers]


def test_each_kind_of_error_arrives_with_its_detail(address: str) -> None:
    with ProbeClient(address, timeout=PATIENCE) as client:
        for number, kind in enumerate(servers.ERRORS, 1):
            with pytest.raises(kind, match=r"^why$") as failed:
                client.fail(Note(text="why", number=-number))
            error = pickle.loads(pickle.dumps(failed.value))
            assert type(error) is kind
            assert (error.detail(UInt32Value), error.detail(Note)) == (UInt32Value(value=number), None)


def test_a_blocking_client(address: str) -> None:
    with ProbeClient(address, timeout=PATIENCE) as client:
        client.channel.connect()
        assert client.channel.transports[-1] == expected_transport(address)
        reply = client.echo(Note(text="héllo"), metadata={"trace": "t"})
        assert (reply.message.text, reply.metadata, reply.arrays) == ("héllo", {"trace": "t"}, {})
        assert 50_000 < client.time_left(Note(), timeout=100).message.number <= 100_000
        with pytest.raises(ucrpc.NotFound, match=r"^gone$") as failed:
            client.fail(Note(text="gone", number=errno.ENOENT))
        assert (failed.value.metadata, failed.value.did_not_run) == ({"hint": "try later"}, False)
        with pytest.raises(ucrpc.Unimplemented):
            client.absent(Note())


def test_arrays_of_all_sizes(address: str) -> None:
    random = np.random.default_rng(1)
    with ProbeClient(address, timeout=PATIENCE) as client:
        client.channel.connect()
        for length in (1, 3000, 70_000, 3_000_001):
            sent = {"a": random.integers(0, 256, length, np.uint8), "b": random.random((length // 16, 2))}
            into = {name: np.empty_like(array) for name, array in sent.items()}
            for received in (client.echo(Note(), send=sent).arrays, client.echo(Note(), send=sent, into=into).arrays):
                assert list(received) == ["a", "b"]
                assert all(np.array_equal(received[name], sent[name]) for name in sent)
            assert received["b"] is into["b"]


def test_blocking_streams(address: str) -> None:
    with ProbeClient(address, timeout=PATIENCE) as client:
        assert list(client.count(Note(number=300))) == notes(*range(300))
        broken = client.count(Note(text="end", number=2))
        assert [next(broken), next(broken)] == notes(0, 1)
        for _ in range(2):
            with pytest.raises(ucrpc.NotFound, match="end"):
                next(broken)
        assert client.sum(notes(1, 2, 3)).message.number == 6
        assert client.sum([]).message.number == 0
        assert list(client.double(notes(1, 2, 3))) == notes(2, 4, 6)


def test_a_client_for_asyncio(address: str) -> None:
    async def produce() -> AsyncIterator[Note]:
        for note in notes(1, 2, 3):
            await asyncio.sleep(0)
            yield note

    async def main() -> None:
        async with AsyncProbeClient(address, timeout=PATIENCE) as client:
            await client.channel.connect()
            replies = await asyncio.gather(*map(client.echo, notes(*range(200))))
            assert [reply.message for reply in replies] == notes(*range(200))
            sent = np.arange(500_000)
            target = np.zeros_like(sent)
            await client.echo(Note(), send={"x": sent}, into={"x": target})
            assert np.array_equal(target, sent)
            with pytest.raises(ucrpc.PermissionDenied):
                await client.fail(Note(number=errno.EPERM))
            assert [note async for note in client.count(Note(number=300))] == notes(*range(300))
            with pytest.raises(ucrpc.NotFound):
                _ = [note async for note in client.count(Note(text="end", number=2))]
            assert (await client.sum(produce())).message.number == 6
            assert [note async for note in client.double(produce())] == notes(2, 4, 6)
            assert [note async for note in client.double(notes(5))] == notes(10)

    asyncio.run(main())


@pytest.mark.parametrize("kind", PYTHON_SERVERS)
@pytest.mark.parametrize("transport", [way for way in TRANSPORTS if way != "mem"])
def test_a_rust_client(transport: str, kind: str) -> None:
    with servers.start(kind, listen_address(transport)) as server:
        assert run(rust_program("peer"), "call", server.address).stdout.replace(
            "shared memory", "shm"
        ).strip() == expected_transport(server.address)


def test_the_rust_example_reads_arrays() -> None:
    with start(rust_program("arrays"), "auto://127.0.0.1:0") as example, ucrpc.Channel(example.address) as channel:
        sent: dict[str, ucrpc.ArrayLike] = {
            "a": np.arange(6, dtype=">f4").reshape(2, 3).T,
            "b": np.ones((0, 4), "float32"),
            "c": np.float32(2.5),
        }
        sums = channel.call("example.Arrays/Sum", send=sent, timeout=PATIENCE).arrays
        assert {name: array.item() for name, array in sums.items()} == {"a": 15, "b": 0, "c": 2.5}
        with pytest.raises(ucrpc.InvalidArgument, match="send float32"):
            channel.call("example.Arrays/Sum", send={"a": np.arange(3)}, timeout=PATIENCE)
