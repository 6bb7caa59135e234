"""Typed streams of `count` of Arrow's batches, each with `size` bytes in four columns of `float64`.

The variants are `get` and `put`. The peer is `flight`, with `DoGet` and `DoPut` and its default options. A receiver
adds up the rows of all batches, and compares the last one in full.
"""

import contextlib
import functools
import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.flight as flight
from wide.driver import announce, wait_for_the_end

import ucrpc

from .job import Job, measure

COLUMNS = 4
SERVICE = "serving.Batches"


class Data:
    def __init__(self, job: Job):
        values = np.arange(job.size // 8 // COLUMNS * COLUMNS, dtype=np.float64)
        self._batch = pa.record_batch({f"x{at}": it for at, it in enumerate(values.reshape(COLUMNS, -1))})
        self._count = job.count

    def get(self) -> Iterator[pa.RecordBatch]:
        return itertools.repeat(self._batch, self._count)

    def put(self, batches: Iterator[pa.RecordBatch]) -> bool:
        """Returns true if these are the batches of `get`."""
        rows = 0
        for batch in batches:
            rows += batch.num_rows
        return bool(rows == self._count * self._batch.num_rows and batch.equals(self._batch))


def _unwrapped(chunks: Iterable[Any]) -> Iterator[pa.RecordBatch]:
    return (chunk.data for chunk in chunks)


class Flight(flight.FlightServerBase):  # type: ignore[misc]
    def __init__(self, job: Job):
        super().__init__(f"grpc+tcp://{job.target}")
        self._data = Data(job)

    def do_get(self, context: Any, ticket: Any) -> Any:
        return flight.GeneratorStream(next(self._data.get()).schema, self._data.get())

    def do_put(self, context: Any, descriptor: Any, reader: Any, writer: Any) -> None:
        writer.write(pa.py_buffer(bytes([self._data.put(_unwrapped(reader))])))


def serve(job: Job) -> None:
    if job.library == "flight":
        peer = Flight(job)
        announce(f"127.0.0.1:{peer.port}")
        peer.serve()

    with ucrpc.Server(job.address, ucrpc.Service.of(Data(job), SERVICE)) as server:
        announce(server.address)
        wait_for_the_end()


def _put_with_flight(client: Any, data: Data) -> bool:
    writer, results = client.do_put(flight.FlightDescriptor.for_command(b""), next(data.get()).schema)
    with contextlib.closing(writer):
        for batch in data.get():
            writer.write_batch(batch)
        writer.done_writing()
        return bool(results.read()[0])


def _transfers(job: Job) -> dict[str, Callable[[], bool]]:
    """Each function moves one stream, and returns true if that has arrived intact."""
    data = Data(job)
    if job.library == "flight":
        client = flight.connect(f"grpc+tcp://{job.target}")
        return {
            "get": lambda: data.put(_unwrapped(client.do_get(flight.Ticket(b"")))),
            "put": functools.partial(_put_with_flight, client, data),
        }

    channel = ucrpc.Channel(job.address, timeout=60)
    channel.connect()
    remote = channel.proxy(Data, SERVICE)
    return {"get": lambda: data.put(remote.get()), "put": lambda: remote.put(data.get())}


def call(job: Job) -> None:
    transfer = _transfers(job)[job.variant]

    def step() -> None:
        assert transfer(), "a stream has the wrong batches"

    window, times = measure(job, step)
    window.report(len(times) * job.count, times)
