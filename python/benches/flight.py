"""Compares typed streams of Arrow's batches with pyarrow's Flight: `python flight.py [--tuned] [ROUNDS [CASE...]]`.

It needs a release build. A case is "get" or "put" and a size, such as "get 1 MiB". Flight uses `DoGet` and `DoPut`
over TCP, with its default options. Each receiver adds up the rows of its batches. ucrpc also validates them.

The processes take turns as in `compare.py`, but may use all cores, because both libraries have several threads.
With `--tuned`, malloc keeps freed memory as it does there, which spares Flight many page faults.
"""

import contextlib
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.flight as flight
from turns import Processes, cpu_time, free_address, take_turns

import ucrpc

COLUMNS = 4
# The bytes of a batch, and the batches of a stream.
SIZES = {"1 MiB": (1 << 20, 400), "16 KiB": (16 << 10, 5000)}
CASES = [f"{direction} {size}" for direction in ("get", "put") for size in SIZES]
BATCHES = {
    name: pa.record_batch({f"x{it}": np.arange(size // 8 // COLUMNS, dtype="float64") for it in range(COLUMNS)})
    for name, (size, _) in SIZES.items()
}

# Moves one stream of batches of a size, and returns the rows that have arrived.
Transfer = Callable[[str], int]


def batches(size: str) -> Iterator[pa.RecordBatch]:
    return (BATCHES[size] for _ in range(SIZES[size][1]))


def rows(received: Iterable[pa.RecordBatch]) -> int:
    return sum(it.num_rows for it in received)


class Data:
    def get(self, size: str) -> Iterator[pa.RecordBatch]:
        return batches(size)

    def put(self, received: Iterator[pa.RecordBatch]) -> int:
        return rows(received)


class Flight(flight.FlightServerBase):  # type: ignore[misc]
    def do_get(self, context: Any, ticket: Any) -> Any:
        size = ticket.ticket.decode()
        return flight.GeneratorStream(BATCHES[size].schema, batches(size))

    def do_put(self, context: Any, descriptor: Any, reader: Any, writer: Any) -> None:
        writer.write(pa.py_buffer(str(rows(it.data for it in reader)).encode()))


def serve(library: str, address: str) -> None:
    if library == "ucrpc":
        ucrpc.serve(address, ucrpc.Service.of(Data(), "bench.Data"))
    else:
        Flight(f"grpc+{address}").serve()


def call_ucrpc(address: str) -> dict[str, Transfer]:
    remote = ucrpc.Channel(address, wait_for_ready=True, timeout=60).proxy(Data, "bench.Data")
    return {"get": lambda size: rows(remote.get(size)), "put": lambda size: remote.put(batches(size))}


def call_flight(address: str) -> dict[str, Transfer]:
    client = flight.connect(f"grpc+{address}")
    client.wait_for_available(60)

    def put(size: str) -> int:
        writer, results = client.do_put(flight.FlightDescriptor.for_command(b""), BATCHES[size].schema)
        with contextlib.closing(writer):
            for batch in batches(size):
                writer.write_batch(batch)
            writer.done_writing()
            return int(results.read().to_pybytes())

    return {"get": lambda size: rows(it.data for it in client.do_get(flight.Ticket(size.encode()))), "put": put}


def call(library: str, address: str, server: int) -> None:
    """Prints the seconds and the CPU seconds of a batch for each case that it reads."""
    transfers = (call_ucrpc if library == "ucrpc" else call_flight)(address)
    for case in map(str.strip, sys.stdin):
        direction, size = case.split(maxsplit=1)
        count = SIZES[size][1]
        start, cpu = time.perf_counter(), time.process_time() + cpu_time(server)
        assert transfers[direction](size) == count * BATCHES[size].num_rows
        seconds, cpu = time.perf_counter() - start, time.process_time() + cpu_time(server) - cpu
        print(json.dumps([seconds / count, cpu / count]), flush=True)


def main(rounds: int, cases: list[str], tunes_malloc: bool) -> None:
    with tempfile.TemporaryDirectory() as folder, Processes(__file__, tunes_malloc) as processes:
        addresses = {
            ("Flight", "TCP"): free_address(),
            ("ucrpc", "TCP"): free_address(),
            ("ucrpc", "shared memory"): f"shm://{folder}/ucrpc",
        }
        clients = {}
        for (library, transport), address in addresses.items():
            server = processes.spawn(None, "serve", library, address)
            clients[library, transport] = processes.spawn(None, "call", library, address, str(server.pid))
        results = take_turns(clients, cases, rounds)

    print("| case | library | transport | MB/s | CPU time of a batch, us | rate, Flight = 1 | range of the rounds |")
    print("|---|---|---|--:|--:|--:|--:|")
    for (case, library, transport), found in results.items():
        seconds, cpu = (statistics.median(it) for it in zip(*found, strict=True))
        ratios = [theirs[0] / ours[0] for theirs, ours in zip(results[case, "Flight", "TCP"], found, strict=True)]
        rate = SIZES[case.split(maxsplit=1)[1]][0] / seconds / 1e6
        factors = f"{statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f}"
        print(f"| {case} | {library} | {transport} | {rate:.0f} | {cpu * 1e6:.0f} | {factors} |")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", library, address]:
            serve(library, address)
        case ["call", library, address, server]:
            call(library, address, int(server))
        case given:
            arguments = [it for it in given if it != "--tuned"]
            main(int(arguments[0]) if arguments else 7, arguments[1:] or CASES, "--tuned" in given)
