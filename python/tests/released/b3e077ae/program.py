"""Written against release b3e077ae. Never edit it. With `calls.py`, it uses all that this release has added."""

import contextvars
from concurrent.futures import ThreadPoolExecutor

import calls
import numpy as np
import services

import ucrpc

row = np.zeros(10_000)
relay = ucrpc.Service("depot.Relay", typed=True)


@relay.method
def doubled(x: np.ndarray) -> np.ndarray:
    return x * 2


@relay.method(into=lambda: {"x": row})
def quadruple(x: np.ndarray) -> bool:
    """A handler's own calls share its memory, and so do those of a thread with its context."""
    double = channel.bind(doubled, into={"result": row})
    double(x.copy())
    with ThreadPoolExecutor() as pool:
        pool.submit(contextvars.copy_context().run, double, x.copy()).result()
    return ucrpc.context().has_written


with services.server("auto://127.0.0.1:0") as server:
    assert calls.call(server.address) == "shm"

with ucrpc.Server("tcp://127.0.0.1:0", relay, workers=2) as server, ucrpc.Channel(server.address, timeout=120) as channel:
    assert channel.bind(quadruple)(np.ones(10_000))
    assert (row == 4).all()
