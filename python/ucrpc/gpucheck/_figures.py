"""The measurements. Each job gives pairs of a column's name and a median time in seconds."""

import functools
import statistics
import time
from collections.abc import Callable, Iterator

import torch

from .._server._blocking_server import Server
from .._server._service import Service
from . import _loads, _ways
from ._jobs import Failed, Job, Setup

Figures = Iterator[tuple[str, float]]

_MIN_ROUNDS = 3
_MIN_SECONDS = 0.5


def _median(work: Callable[[], object], setup: Setup) -> float:
    """The first round does not count, because it allocates buffers and loads kernels."""
    work()
    times: list[float] = []
    end = time.perf_counter() + (0 if setup.is_quick else _MIN_SECONDS)
    while (start := time.perf_counter()) < end or len(times) < (1 if setup.is_quick else _MIN_ROUNDS):
        work()
        times.append(time.perf_counter() - start)
    return statistics.median(times)


def _send(kind: type[_ways.Way], setup: Setup) -> Figures:
    """A figure counts only if a further round with new values leaves every byte right."""
    way = kind(setup)
    way.open(is_sender=True)
    for load, state in way.states.items():
        _loads.fill(state, 0)
        seconds = _median(functools.partial(way.send, load), setup)

        _loads.fill(state, seed := 1)
        way.send(load)
        setup.pipe.send((load, seed))
        if not setup.pipe.recv():
            raise Failed(f"the load {load!r} has arrived with other bytes")
        yield load, seconds


def _receive(kind: type[_ways.Way], setup: Setup) -> None:
    """Follows the sender's orders: to receive a load, or to compare it with the values of a seed."""
    way = kind(setup)
    way.open(is_sender=False)
    while True:
        load, seed = setup.pipe.recv()
        if seed is None:
            way.receive(load)
        setup.pipe.send(seed is None or _loads.holds(way.states[load], seed))


def _copy(to_host: bool, from_host: bool, setup: Setup) -> Figures:
    """The limit of the hardware: one copy of one tensor with the bytes of a load. Memory on the host is pinned."""
    sizes = {load: _loads.size_of(it) for load, it in _loads.shapes(setup.is_quick).items()}
    target, source = (
        torch.empty(max(sizes.values()), dtype=torch.uint8, device="cpu" if it else setup.device, pin_memory=it)
        for it in (to_host, from_host)
    )

    def copy(to: torch.Tensor, of: torch.Tensor) -> None:
        to.copy_(of, non_blocking=True)
        torch.accelerator.synchronize()

    for load, size in sizes.items():
        yield load, _median(functools.partial(copy, target[:size], source[:size]), setup)


def _small_result(setup: Setup) -> Figures:
    service, result = Service("gpucheck.Small"), torch.ones(768).to(setup.device)

    @service.method
    def on_device() -> torch.Tensor:
        return result.clone()

    @service.method
    def by_hand() -> torch.Tensor:
        return result.clone().cpu()

    with Server("auto://127.0.0.1:0", service) as server, _loads.connect(server.address) as channel:
        yield "on the GPU", _median(channel.bind(on_device), setup)
        yield "after .cpu()", _median(channel.bind(by_hand), setup)


ROWS = {
    name: Job(functools.partial(_send, kind), functools.partial(_receive, kind))
    for name, kind in (_ways.OURS | _ways.PEERS).items()
} | {
    "copy-on-gpu": Job(functools.partial(_copy, False, False)),
    "copy-to-host": Job(functools.partial(_copy, True, False)),
    "copy-from-host": Job(functools.partial(_copy, False, True)),
}
"""The rows of the table, whose columns are the loads."""

SMALL_RESULT = Job(_small_result)
