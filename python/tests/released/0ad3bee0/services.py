"""Written against release 0ad3bee0. Never edit it. `python services.py ADDRESS...` serves, and prints where."""

import sys

import numpy as np

import ucrpc

# Together they exceed 64 MiB, so they travel in pieces, and over UCX in batches.
LENGTHS = [0, 1, 1000, 300_001, 17_000_003]


def new_state(first):
    return {f"layers.{n}": np.arange(first, first + length, dtype="int32") for n, length in enumerate(LENGTHS)}


model = new_state(0)
engine = ucrpc.Service("depot.Engine", typed=True)


@engine.method(into=lambda: {"state": model})
def load(state: dict[str, np.ndarray]) -> int:
    return len(state)


@engine.method
def weights() -> dict[str, np.ndarray]:
    return model


if __name__ == "__main__":
    with ucrpc.Server(sys.argv[1:], engine, workers=2) as running:
        print(*running.addresses, flush=True)
        sys.stdin.read()
