"""Moves `count` arrays with `size` bytes in all into arrays that exist already.

The variants are `pull` and `push`, with `mixed` before them if two of five arrays are small, as biases and norms are.
The peers are `pyzmq`, which always pulls, and `local`, which copies each array within its own process.
"""

import functools
import pickle
from collections.abc import Callable

import numpy as np
import zmq
from wide.driver import announce, wait_for_the_end

import ucrpc

from .job import Job, Window, repeat

COLUMNS = 16
MIXED_SHARES = (0.002, 0.002, 1, 1, 3)

State = dict[str, np.ndarray]


def _weights(job: Job) -> State:
    """Makes arrays in which no value occurs twice, so that bytes in a wrong place are noticed."""
    shares = [MIXED_SHARES[it % len(MIXED_SHARES)] if "mixed" in job.variant else 1 for it in range(job.count)]
    rows_of_share, start, state = job.size / sum(shares) / 4 / COLUMNS, 1, {}
    for number, share in enumerate(shares):
        end = start + max(1, int(share * rows_of_share)) * COLUMNS
        state[f"layers.{number}.weight"] = np.arange(start, end, dtype=np.int32).reshape(-1, COLUMNS)
        start = end
    return state


def _clear(state: State) -> None:
    for array in state.values():
        array.fill(0)


def _is_intact(job: Job, state: State) -> bool:
    return all(np.array_equal(state[name], array) for name, array in _weights(job).items())


class Model:
    """The methods of the server, whose arrays are `state`."""

    def __init__(self, job: Job, state: State):
        self.service = service = ucrpc.Service("serving.Weights")

        @service.method
        def pull() -> State:
            return state

        @service.method(into=lambda: {"weights": state})
        def push(weights: State) -> None:
            pass

        @service.method
        def clear() -> None:
            _clear(state)

        @service.method
        def is_intact() -> bool:
            return _is_intact(job, state)

        self.pull, self.push, self.clear, self.is_intact = pull, push, clear, is_intact


def serve(job: Job) -> None:
    state = _weights(job)
    if job.library == "pyzmq":
        socket = zmq.Context().socket(zmq.REP)
        announce(f"127.0.0.1:{socket.bind_to_random_port('tcp://127.0.0.1')}")
        while socket.recv():
            forms = [(name, array.dtype.str, array.shape) for name, array in state.items()]
            socket.send_multipart([pickle.dumps(forms), *state.values()], copy=False)

    with ucrpc.Server(job.address, Model(job, state).service, workers=4) as server:
        announce(server.address)
        wait_for_the_end()


def _copying(job: Job, state: State) -> Callable[[], object]:
    source = _weights(job)

    def copy() -> None:
        for name, array in source.items():
            np.copyto(state[name], array)

    return copy


def _pulling_with_pyzmq(job: Job, state: State) -> Callable[[], object]:
    socket = zmq.Context().socket(zmq.REQ)
    socket.connect(f"tcp://{job.target}")

    def pull() -> None:
        socket.send(b"pull")
        for name, dtype, shape in pickle.loads(socket.recv()):
            array = state[name]
            assert array.shape == shape and array.dtype.str == dtype
            socket.recv_into(array)

    return pull


def call(job: Job) -> None:
    state = _weights(job)
    clear: Callable[[], object] = functools.partial(_clear, state)
    is_intact: Callable[[], bool] = functools.partial(_is_intact, job, state)
    if job.library != "ucrpc":
        step = (_copying if job.library == "local" else _pulling_with_pyzmq)(job, state)
    else:
        channel, model = ucrpc.Channel(job.address, timeout=60), Model(job, {})
        channel.connect()
        step = channel.bind(model.pull, into=state)
        if job.variant.endswith("push"):
            push, clear, is_intact = channel.bind(model.push), channel.bind(model.clear), channel.bind(model.is_intact)
            step = functools.partial(push, state)

    repeat(step, job.seconds / 4)
    clear()
    window = Window(job)
    times = repeat(step, job.seconds)
    window.close()
    assert is_intact(), "the arrays have arrived with wrong values"
    window.report(len(times) * sum(array.nbytes for array in state.values()) / 1e6, times)
