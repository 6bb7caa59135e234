"""What programs bring along from grpcio, and the example in `python/examples/beside_grpcio`."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support import HERE, PATIENCE, listen_address, run, run_script, start

import ucrpc

EXAMPLE = HERE.parent / "examples/beside_grpcio"

service = ucrpc.Service("test.Habits", typed=True)


@service.method
def metadata() -> dict[str, str]:
    return ucrpc.context().metadata


@service.method
def count() -> Iterator[int]:
    yield from range(2)


@pytest.fixture(scope="module")
def channel() -> Iterator[ucrpc.Channel]:
    with ucrpc.Server(listen_address("tcp"), service) as server:
        yield ucrpc.Channel(server.address, timeout=PATIENCE)


def test_the_name_of_a_method_may_begin_with_a_slash(channel: ucrpc.Channel) -> None:
    assert channel.call("/test.Habits/metadata", b"{}").message == b"{}"
    assert channel.bind("/test.Habits/metadata")() == {}
    assert list(channel.stream("/test.Habits/count")()) == [0, 1]


@pytest.mark.parametrize("kind", [list, tuple, lambda pairs: grpc.aio.Metadata(*pairs)])
def test_metadata_may_be_pairs(channel: ucrpc.Channel, kind: Any) -> None:
    call = channel.bind(metadata, metadata=kind([("tenant", "ada"), ("trace", "7")]))
    assert call() == call() == {"tenant": "ada", "trace": "7"}


@pytest.mark.parametrize(
    ("given", "error", "text"),
    [
        ([("a", "1"), ("a", "2")], ValueError, "'a' twice"),
        ([("a", b"1")], TypeError, "maps str to str"),
        (("ab", "cd"), TypeError, r'\[\("key", "value"\)\]'),
        (iter([("a", "1")]), TypeError, "not as this list_iterator"),
    ],
)
def test_other_metadata_gets_our_spelling(channel: ucrpc.Channel, given: Any, error: Any, text: str) -> None:
    with pytest.raises(error, match=text):
        channel.bind(metadata, metadata=given)()


def test_minus_one_for_no_limit_gets_our_spelling() -> None:
    address = listen_address("tcp")
    with pytest.raises(ValueError, match="max_message=64 << 30"):
        ucrpc.Channel(address, max_message=-1)
    with pytest.raises(ValueError, match="max_message=64 << 30"):
        ucrpc.Server(address, service, max_message=-1)
    with pytest.raises(ValueError, match="max_concurrency=None"):
        ucrpc.Server(address, service, max_concurrency=-1)
    with pytest.raises(ValueError, match="wait_for_ready=True"):
        ucrpc.Channel(address, attempts=-1)


def test_none_for_no_grace_period_gets_our_spelling() -> None:
    with ucrpc.Server(listen_address("tcp"), service) as server, pytest.raises(TypeError, match=r"close\(0\)"):
        server.close(None)  # type: ignore[arg-type]


def test_a_timeout_names_the_option_of_python() -> None:
    with ucrpc.Server(listen_address("tcp"), service) as server, pytest.raises(ucrpc.DeadlineExceeded) as raised:
        ucrpc.Channel(server.address, timeout=0).bind(metadata)()
    assert "the channel's `timeout`" in raised.value.message


@pytest.fixture
def example(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(EXAMPLE)
    monkeypatch.setenv("no_grpc_proxy", "127.0.0.1")


def test_the_client_of_the_example_runs_with_and_without_ucrpc_in_its_server(example: None, tmp_path: Path) -> None:
    address = f"unix://{tmp_path}/ucrpc"
    for served, library in ([], "grpcio"), ([address], "ucrpc"):
        with start(sys.executable, "server.py", "127.0.0.1:0", *served) as server:
            printed = run(sys.executable, "client.py", server.address.split()[0], address).stdout
        assert printed == f"doubler has answered 64.0 over {library}\n"


FOLLOWS = """
import sys, numpy, pytest, ucrpc
from client import Client
from support import start, until

batch = numpy.arange(6, dtype="float32").reshape(2, 3)

def library():
    client.predictions.clear()
    assert client.predict(batch).tolist() == [4, 10]
    [name] = client.predictions
    return name

with start(sys.executable, "server.py", "127.0.0.1:0") as old:
    with start(sys.executable, "server.py", "127.0.0.1:0", "auto://127.0.0.1:0") as new:
        address = new.address.split()[1]
        client = Client(old.address, address)
        assert library() == "ucrpc"
        assert client.predict(batch.astype("float64")).tolist() == [4, 10] and client.predictions == {"ucrpc": 2}
    until(lambda: not client.channel.transports)
    assert library() == "grpcio"

    with ucrpc.Server(address, ucrpc.Service("demo.Other")):
        until(lambda: library() == "grpcio" and client.channel.transports)
        assert library() == "grpcio"
    until(lambda: not client.channel.transports)

    # This server has ucrpc again, and its method may have run when it fails.
    service = ucrpc.Service("demo.Tensors")

    @service.method
    def predict(batch):
        raise ucrpc.Unavailable("halfway")

    with ucrpc.Server(address, service), pytest.raises(ucrpc.Unavailable, match="halfway"):
        until(lambda: library() != "grpcio")
"""


def test_the_client_of_the_example_falls_back_only_if_the_call_has_not_run(example: None) -> None:
    run_script(FOLLOWS)


@pytest.mark.linux
def test_the_measurement_of_the_example_runs(example: None) -> None:
    rows = run(sys.executable, "measure.py", "--rounds=1", "--seconds=0").stdout.splitlines()
    assert [it.split(" | ")[1] for it in rows if "19 MB" in it] == ["grpcio", "ucrpc over shm", "ucrpc over tcp"]
