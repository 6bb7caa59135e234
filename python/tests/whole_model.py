"""`python whole_model.py ADDRESS ARRAYS MIB GROWTH` sends a model to a server in another process, and gets it back.

It fails if a byte is wrong, or if the peak memory of either process grows by more than GROWTH MiB.
"""

import subprocess
import sys
import time
from pathlib import Path

import numpy as np

import ucrpc

address = sys.argv[1]
count, mebibytes, growth = map(int, sys.argv[2:5])
ramp = np.arange(-(-(mebibytes << 17) // count))
model = {f"model.layers.{number}.weight": np.full_like(ramp, -1) for number in range(count)}
limit = (mebibytes + 16) << 20
service = ucrpc.Service("test.Model", typed=True)


@service.method(into=lambda: {"state": model})
def load(state: dict[str, np.ndarray]) -> None:
    pass


@service.method
def weights() -> dict[str, np.ndarray]:
    return model


@service.method
def is_right() -> bool:
    return all(np.array_equal(array, ramp + (number << 32)) for number, array in enumerate(model.values()))


@service.method
def memory(row: str) -> int:
    return int(Path("/proc/self/status").read_text().split(f"{row}:")[1].split()[0]) >> 10


def check(channel: ucrpc.Channel) -> None:
    for number, array in enumerate(model.values()):
        np.add(ramp, number << 32, out=array)
    channel.connect()
    sides = [memory, channel.bind(memory)]
    before = [side("VmRSS") for side in sides]

    start = time.monotonic()
    channel.bind(load)(model)
    print(f"sent over {channel.transports[-1]} in {time.monotonic() - start:.2f} s")
    assert channel.bind(is_right)()

    for array in model.values():
        array.fill(-1)
    start = time.monotonic()
    channel.bind(weights, into=model)()
    print(f"received in {time.monotonic() - start:.2f} s")
    assert is_right()

    grown = [side("VmHWM") - first for side, first in zip(sides, before, strict=True)]
    print(f"the client and the server have grown by {grown} MiB")
    assert max(grown) <= growth


if sys.argv[5:] == ["serve"]:
    with ucrpc.Server(address, service, max_message=limit) as server:
        print(server.address, flush=True)
        sys.stdin.read()
else:
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, *sys.argv, "serve"], stdin=pipe, stdout=pipe, text=True) as child:
        check(ucrpc.Channel(child.stdout.readline().strip(), timeout=240, max_message=limit))
