"""Written against release ca6cbf57. Never edit it. `python calls.py ADDRESS...` calls, and prints the transports."""

import asyncio
import datetime
import math
import pickle
import sys
from pathlib import Path

import numpy as np
import services
from services import Engine, Format, Interface, Mode, Prompt, Sampling, Span

import ucrpc

OPTIONS = {"timeout": 120, "credentials": b"token"}


def error_of(function, *args, **kwargs):
    try:
        function(*args, **kwargs)
    except Exception as error:
        return error
    raise AssertionError("it has not raised")


def send_values(channel):
    engine = channel.proxy(Engine, "depot.Engine", timeout=math.inf)
    narrow = pickle.loads(pickle.dumps(channel.proxy(interface=Interface, name="depot.Narrow")))
    sampling = Sampling(Mode.BEAM, {1: -math.inf}, (b"\0",))
    mixed = (sampling, {"spans": [Span(1, None)]}, frozenset([1]), datetime.date(2020, 1, 2), Path("a/b"), "a", 1)
    assert narrow.mixed(mixed) == mixed and type(narrow.mixed(mixed)[-1]) is float
    assert engine.total({"a": range(3)}, np.full(1, 2, "float32")) == 6

    prompt = Prompt(text=" a ", formats=[Format(schema={"type": "x"})], tenant="secret")
    for got in (engine.prompt(prompt), *narrow.prompts(prompt, 2)):
        assert got.model_dump() == prompt.model_dump() and got.tenant == "public"
    assert engine.prompt({"text": " b "}).text == "b"

    plain = {"text": "a", "id": str(prompt.id), "temperature": 1, "formats": [{"layout": {"type": "x"}, "strict": False}]}
    assert engine.anything(prompt) == channel.bind("depot.Engine/prompt")(prompt=prompt) == plain
    assert list(channel.stream("depot.Narrow/prompts")(prompt=prompt, count=1)) == [plain]
    assert engine.anything({1: (2, 3)}) == {"1": [2, 3]}

    assert isinstance(error_of(engine.total, {}, np.ones(1)), ucrpc.InvalidArgument)
    assert isinstance(error_of(engine.anything, object()), TypeError)
    assert isinstance(error_of(channel.bind("depot.Narrow/weights")), ucrpc.Unimplemented)
    refused = error_of(channel.bind(engine.who, metadata={"refuse": ""}))
    assert isinstance(refused, ucrpc.PermissionDenied) and refused.message.endswith("depot.Engine/who")


def send_arrays(channel):
    engine = channel.proxy(Engine, "depot.Engine")
    assert ucrpc.future(engine.load, 7, services.new_state(7)).result()
    own = services.new_state(0)
    assert channel.bind(engine.weights, into=own)()["layers.0"] is own["layers.0"]
    assert all((it == 7).all() for it in own.values())

    put = channel.bind(services.put)
    assert put([3, 1], [np.full(10_000, 3.0), np.ones(10_000)]) == [0, 1, 0, 3]
    assert isinstance(ucrpc.future(put, ids=[0], kv=[np.ones(1)]).exception(), ucrpc.InvalidArgument)

    nested = np.zeros(3)
    channel.bind(engine.anything, into={"layers.0.keys": nested})({"layers": [{"keys": np.ones(3)}]})
    assert nested.all()


async def call_on_loop(address):
    async with ucrpc.AsyncChannel(address, max_message=8 << 30, **OPTIONS) as channel:
        engine = channel.proxy(Engine, "depot.Engine")
        assert (await engine.who())[0] == "ada"
        assert (await engine.anything(np.arange(3))).sum() == 3
        assert [row.tolist() async for row in engine.rows(np.eye(2))] == [[1, 0], [0, 1]]
        async with channel.stream("depot.Engine/rows")(x=np.eye(2)) as rows:
            assert (await anext(rows)).tolist() == [1, 0]


def call(address):
    with ucrpc.Channel(address, **OPTIONS) as channel:
        channel.connect()
        send_values(channel)
        send_arrays(channel)
        asyncio.run(call_on_loop(address))
        return channel.transports[0]


if __name__ == "__main__":
    print(*map(call, sys.argv[1:]))
