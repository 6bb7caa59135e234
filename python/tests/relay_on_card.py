"""Python's relay over RDMA. This needs a card: `cargo xtask card sh xtask/scripts/python.sh relay`."""

import os
import queue
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from support import PATIENCE, Child, start

import ucrpc
from ucrpc._client._binding import Binding

ANYWHERE = "auto://127.0.0.1:0"

# The card counts one packet for each 4 KiB that a send, a read or a write moves.
PACKET = 4096


class Model:
    def negate(self, state: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
        return {name: -array for name, array in state.items()}

    def count(self, to: int) -> Iterator[int]:
        yield from range(to)

    def double(self, numbers: Iterator[int]) -> Iterator[int]:
        for number in numbers:
            yield 2 * number


class Scene:
    def __init__(self, worker: Child, gateway: Child):
        self.worker, self.gateway = worker, gateway
        self.channel = ucrpc.Channel(gateway.address, timeout=PATIENCE)
        self.model = self.channel.proxy(Model, "test.Model")

    def counts(self, name: str) -> np.ndarray:
        """The card's count for the caller, the gateway and the worker."""
        pids = [os.getpid(), self.gateway.process.pid, self.worker.process.pid]
        files = [Path(f"/proc/{pid}/card_counts").read_text().splitlines() for pid in pids]
        return np.array([int(dict(map(str.split, lines))[name]) for lines in files])


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    with start(sys.executable, __file__) as worker, start(sys.executable, __file__, worker.address) as gateway:
        scene = Scene(worker, gateway)
        with scene.channel:
            yield scene


def test_streams_pass_a_relay_over_rdma(scene: Scene) -> None:
    assert list(scene.model.count(5000)) == list(range(5000))

    # Each request waits for the reply before it, so no two messages share a send.
    replies = [0]
    before = scene.counts("rdma_sends")
    requests: queue.SimpleQueue[int | None] = queue.SimpleQueue()
    requests.put(1)
    for reply in scene.model.double(iter(requests.get, None)):
        replies.append(reply)
        requests.put(len(replies) if len(replies) <= 200 else None)
    assert replies == list(range(0, 402, 2))
    assert all(scene.counts("rdma_sends") - before >= [200, 400, 200])


def test_a_model_passes_a_relay_in_pieces_over_rdma(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    random = np.random.default_rng(1)
    state = {f"layers.{n}": random.random((1024, 1024), "float32") for n in range(25)} | {"step": np.arange(3)}
    size = sum(array.nbytes for array in state.values())

    # A call that is sent whole would need this.
    monkeypatch.delattr(Binding, "_prepare")
    before = scene.counts("sent_pkts")
    negated = scene.model.negate(state)
    assert negated.keys() == state.keys()
    for name, array in state.items():
        np.testing.assert_array_equal(negated[name], -array, strict=True)
    # The arrays have crossed both connections in both directions.
    assert sum(scene.counts("sent_pkts") - before) >= 4 * size // PACKET


if __name__ == "__main__":
    if sys.argv[1:]:
        server = ucrpc.Server(ANYWHERE, fallback=ucrpc.Channel(sys.argv[1], timeout=PATIENCE))
    else:
        server = ucrpc.Server(ANYWHERE, ucrpc.Service.of(Model(), "test.Model"))
    with server:
        print(server.address, flush=True)
        sys.stdin.read()
