"""The typed service over pyzmq, with pickle. A stream is a known number of messages without flow control."""

import pickle
from typing import Any

import zmq

from .driver import announce
from .job import Job, Op
from .timing import measure
from .typed_callers import caller
from .typed_service import interface, method_name

# From this length on, pyzmq sends a buffer faster without a copy.
LARGE = 64 << 10


def _send(socket: Any, value: object) -> None:
    """Sends a value with pickle's protocol 5, which leaves large arrays where they are."""
    large: list[pickle.PickleBuffer] = []

    def is_pickled(buffer: pickle.PickleBuffer) -> bool:
        if buffer.raw().nbytes < LARGE:
            return True
        large.append(buffer)
        return False

    data = pickle.dumps(value, 5, buffer_callback=is_pickled)
    if large:
        socket.send_multipart([data, *large], copy=False)
    else:
        socket.send(data, copy=len(data) < LARGE)


def _receive(socket: Any) -> Any:
    data, *large = socket.recv_multipart(copy=False)
    return pickle.loads(data, buffers=large)


def serve(job: Job) -> None:
    socket, functions, streams = zmq.Context().socket(zmq.DEALER), interface(job)(), job.op is Op.DOWN
    socket.sndhwm = 0
    announce(f"127.0.0.1:{socket.bind_to_random_port('tcp://127.0.0.1')}")
    while True:
        name, arguments = _receive(socket)
        result = getattr(functions, name)(*arguments)
        for item in result if streams else [result]:
            _send(socket, item)


def call(job: Job) -> None:
    socket, name, streams = zmq.Context().socket(zmq.DEALER), method_name(job), job.op is Op.DOWN
    socket.connect(f"tcp://{job.targets[0]}")

    def method(*arguments: object) -> Any:
        _send(socket, (name, arguments))
        return (_receive(socket) for _ in range(job.messages)) if streams else _receive(socket)

    measure([caller(job, method)], job.seconds)
