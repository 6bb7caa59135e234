"""The rows of the benchmark."""

import dataclasses
import random
from collections.abc import Iterator

from .job import Job

TRANSPORTS = {"shared memory": "auto", "TCP": "tcp"}


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    """It has the nominal sizes."""
    drawn: str
    unit: str
    ours: dict[str, Job]
    peers: dict[str, Job]

    def without_peers(self) -> "Row":
        """Keeps the sides that use ucrpc, even those that were peers."""
        ours = {name: job for name, job in (self.ours | self.peers).items() if job.library == "ucrpc"}
        return dataclasses.replace(self, ours=ours, peers={})


def _on_both(job: Job) -> dict[str, Job]:
    return {name: dataclasses.replace(job, scheme=scheme) for name, scheme in TRANSPORTS.items()}


def rows(seed: int) -> Iterator[Row]:
    """Draws each size, count and rate between 0.7 and 1.4 times the nominal one."""
    chance = random.Random(seed)

    def draw(nominal: int) -> int:
        return round(nominal * 0.7 * 2 ** chance.random())

    for nominal in 50, 1000:
        streams = draw(nominal)
        ours = {variant: Job("tokens", "ucrpc", variant, streams) for variant in ("typed", "proto")}
        peers = {"grpc.aio": Job("tokens", "grpcio", "proto", streams)}
        peers["the queues alone"] = Job("tokens", "local", "typed", streams)
        yield Row(f"tokens: {nominal} streams", f"{streams} streams", "token", ours, peers)

    for name, shape, nominal, total in ("300 arrays", "mixed", 300, 500 * 10**6), ("5000 arrays", "", 5000, 5000 << 15):
        count = draw(nominal)
        size = count * draw(total // nominal)
        for way in "pull", "push":
            job = Job("weights", "ucrpc", f"{shape} {way}", count, size)
            peers = {"pyzmq": dataclasses.replace(job, library="pyzmq")}
            peers["memcpy"] = dataclasses.replace(job, library="local")
            yield Row(f"weights: {way} {name}", f"{count} arrays, {size // 10**6} MB", "MB", _on_both(job), peers)

    size = draw(200)
    guarded, bare = (Job("calls", "ucrpc", variant, size=size) for variant in ("guarded", "bare"))
    name = "calls: credentials and an interceptor"
    yield Row(name, f"{size} B", "call", {"shared memory": guarded}, {"a bare call": bare})

    for nominal in 1000, 5000:
        job = Job("calls", "ucrpc", "futures", draw(nominal), draw(200))
        peers = {"grpcio": dataclasses.replace(job, library="grpcio")}
        peers["the futures alone"] = dataclasses.replace(job, library="local")
        yield Row(f"futures: {nominal} a second", f"{job.count} a second", "call", {"shared memory": job}, peers)

    for name, nominal, count in ("1 MiB", 1 << 20, 100), ("16 KiB", 16 << 10, 2000):
        size = draw(nominal)
        for way in "get", "put":
            job = Job("batches", "ucrpc", way, count, size)
            peers = {"Flight": dataclasses.replace(job, library="flight")}
            yield Row(f"Arrow: {way} {name}", f"{size} B", "batch", _on_both(job), peers)
