"""Written against release d623b8df. Never edit it. `python services.py ADDRESS...` serves, and prints where."""

import sys
from collections.abc import Iterator

import numpy as np

import ucrpc

journal = ucrpc.Service("depot.Journal", typed=True)


@journal.method
def double(number: int) -> int:
    return 2 * number


@journal.method
def pages(count: int) -> Iterator[np.ndarray]:
    return (np.full(1 << 16, number, dtype="int32") for number in range(count))


if __name__ == "__main__":
    with ucrpc.Server(sys.argv[1:], journal, workers=2) as running:
        print(*running.addresses, flush=True)
        sys.stdin.read()
