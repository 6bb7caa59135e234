"""Written against release b3e077ae. Never edit it. `python calls.py ADDRESS...` calls, and prints the transports."""

import sys

import numpy as np
import services
from services import Dog, Engine, Patch, new_state

import ucrpc


def error_of(function, *args):
    try:
        function(*args)
    except Exception as error:
        return error
    raise AssertionError("it has not raised")


def load_models(channel):
    engine = channel.proxy(Engine, "depot.Engine")
    for load in [ucrpc.future(engine.load, step, new_state(step)) for step in range(4)]:
        load.result()
    engine.load(7, new_state(7))

    # A load that does not fit writes nothing.
    for misfit in ({"extra": np.ones(1)}, {"layers.7": np.ones(1, "float32")}):
        assert isinstance(error_of(engine.load, 8, new_state(8) | misfit), ucrpc.InvalidArgument)
    own = new_state(0)
    channel.bind(engine.weights, into=own)()
    assert all((it == 7).all() for it in own.values())

    assert isinstance(error_of(engine.load, -1, new_state(9)), ucrpc.InvalidArgument)
    assert isinstance(error_of(engine.weights), ucrpc.PermissionDenied)


def take_turns(channel):
    put = channel.bind(services.put)
    puts = [ucrpc.future(put, {"first": np.full(10_000, float(n))}) for n in range(8)]
    assert [it.result() for it in puts] == [(n, n) for n in range(8)]
    assert isinstance(error_of(put, {"first": np.ones(10_000), "second": np.ones(1)}), ucrpc.InvalidArgument)


def send_values(channel):
    engine = channel.proxy(Engine, "depot.Engine")
    sent = Patch(topK=5, pet=Dog(tricks=["sit"]))
    got = engine.patch(sent)
    assert got == sent and got.model_fields_set == {"top_k", "pet"}

    assert list(engine.tokens(300)) == list(range(300))
    assert isinstance(error_of(lambda: list(engine.tokens(0))), ucrpc.InvalidArgument)


def call(address):
    with ucrpc.Channel(address, timeout=120) as channel:
        channel.connect()
        load_models(channel)
        take_turns(channel)
        send_values(channel)
        return channel.transports[0]


if __name__ == "__main__":
    print(*map(call, sys.argv[1:]))
