"""Times the client's predictions with grpcio and with ucrpc, against one server on this host. It needs Linux.

The ways take turns in each round. The table has medians, and the CPU time of both processes for one call.
"""

import argparse
import collections
import contextlib
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
from client import Client
from messages import Batch

# The largest is a batch of 32 images with 3 x 224 x 224 floats.
SHAPES = {"64 B": (1, 16), "1 MB": (1, 250_000), "19 MB": (32, 3 * 224 * 224)}


def cpu_time(server: int) -> float:
    # This is the id that clock_getcpuclockid returns for another process.
    return time.process_time() + time.clock_gettime((~server << 3) | 2)


def measure(predict: Callable[[Batch], Batch], batch: Batch, server: int, seconds: float) -> tuple[float, float]:
    """The seconds and the CPU seconds of one call."""
    if not np.array_equal(predict(batch), batch[:, -1] * 2):
        raise RuntimeError("the prediction is wrong")

    calls, cpu, start = 0, cpu_time(server), time.perf_counter()
    while calls == 0 or time.perf_counter() - start < seconds:
        predict(batch)
        calls += 1
    return (time.perf_counter() - start) / calls, (cpu_time(server) - cpu) / calls


def compare(grpc_address: str, ucrpc_address: str, server: int, rounds: int, seconds: float) -> None:
    clients = [Client(grpc_address, it) for it in (ucrpc_address, ucrpc_address.replace("auto://", "tcp://"))]
    ways = {"grpcio": clients[0].predict_with_grpcio}
    for client in clients:
        client.channel.connect()
        ways[f"ucrpc over {client.channel.transports[0]}"] = client.predict

    print("| request | way | time, ms | CPU time, ms | grpcio's time / this | grpcio's CPU time / this |")
    print("|---|---|--:|--:|--:|--:|")
    for size, shape in SHAPES.items():
        batch = np.random.default_rng(0).random(shape, np.float32)
        results = collections.defaultdict(list)
        for _ in range(rounds):
            for way, predict in ways.items():
                results[way].append(measure(predict, batch, server, seconds))

        medians = {way: [1e3 * statistics.median(it) for it in zip(*results[way], strict=True)] for way in ways}
        their_wall, their_cpu = medians["grpcio"]
        for way, (wall, cpu) in medians.items():
            print(f"| {size} | {way} | {wall:.3g} | {cpu:.3g} | {their_wall / wall:.1f} | {their_cpu / cpu:.1f} |")

    for client in clients:
        client.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.4, help="for each way and size in a round")
    arguments = parser.parse_args()

    command = [sys.executable, str(Path(__file__).with_name("server.py")), "127.0.0.1:0", "auto://127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server, contextlib.ExitStack() as stack:
        stack.callback(server.kill)
        assert server.stdout is not None
        grpc_address, ucrpc_address = server.stdout.readline().split()
        compare(grpc_address, ucrpc_address, server.pid, arguments.rounds, arguments.seconds)


if __name__ == "__main__":
    main()
