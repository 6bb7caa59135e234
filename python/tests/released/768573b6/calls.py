"""Written against release 768573b6. Never edit it. `python calls.py ADDRESS...` calls, and prints the transports."""

import asyncio
import sys

import ml_dtypes
import numpy as np
import services
from depot_rpc import AsyncDepotClient, DepotClient, Item, Kind

import ucrpc

CODES = {
    "AlreadyExists": 17,
    "Cancelled": 125,
    "DeadlineExceeded": 1008,
    "Internal": 2001,
    "InvalidArgument": 22,
    "NotFound": 2,
    "PermissionDenied": 1,
    "ResourceExhausted": None,
    "Unauthenticated": 1004,
    "Unavailable": 11,
    "Unimplemented": 1002,
}
DTYPES = [*"?bhilBHILefdFD", ml_dtypes.bfloat16, ml_dtypes.float8_e4m3fn, ml_dtypes.float8_e5m2]


def items(*numbers):
    return [Item(number=number) for number in numbers]


def error_of(function, *args, **kwargs):
    try:
        function(*args, **kwargs)
    except Exception as error:
        return error
    raise AssertionError("the call has succeeded")


def outline(arrays):
    return [(name, array.dtype, array.shape, array.tobytes()) for name, array in arrays.items()]


def call_depot(depot):
    item = Item(number=1, kind=Kind.FRAGILE, labels={"a": Item.Label(text="é")}, stored_at={"seconds": 5})
    sent = {str(dtype): np.arange(6).reshape(2, 3).astype(dtype).T for dtype in DTYPES}
    reply = depot.echo(item, **ucrpc.CallOptions(timeout=60, metadata={"a": "b"}, send=sent, key="k", repeatable=True))
    assert isinstance(reply, ucrpc.Reply) and reply.message == item and reply.metadata["a"] == "b"
    assert outline(reply.arrays) == outline(reply.views) == outline(sent)

    frozen = ucrpc.freeze(arrays={"x": np.arange(300_000.0)})
    page: ucrpc.ArrayLike = ucrpc.Region(size=4 << 20).empty(shape=300_000, dtype="float64")
    assert depot.echo(item, send=frozen, into={"x": page}).arrays["x"] is page and (page == frozen["x"]).all()

    with depot.count(Item(number=3), **ucrpc.StreamOptions(send=sent, metadata={"a": "b"})) as stream:
        assert isinstance(stream, ucrpc.Stream) and stream.metadata == {"a": "b"}
        assert outline(stream.arrays) == outline(stream.views) == outline(sent)
        assert next(stream).number == 0
        stream.close()
        assert list(stream) == []
    assert depot.sum(items(1, 2)).message.number == 3
    assert list(depot.double(items(1, 2))) == items(2, 4)
    assert isinstance(error_of(depot.absent, item), ucrpc.Unimplemented)


def call_functions(channel):
    assert channel.call(method="depot.Functions/reverse", message=b"ab").message == b"ba"
    value = [None, 1 << 70, float("inf"), {"é": b"\0"}]
    assert channel.bind(method=services.identity)(value) == value
    assert channel.bind(services.kinds)((1, 2), {3: 4.0}) == ["list", ["3"]]
    assert channel.bind(services.collected)() == [1] and channel.bind(services.completed)() == 1
    assert [row.tolist() for row in channel.bind(services.rows)(np.eye(2))] == [[1, 0], [0, 1]]

    x = np.ones(2)
    assert channel.bind("depot.Functions/scale", into={"result": x})(x=np.ones(2), by=3) is x and x[0] == 3
    assert channel.bind(services.identity, into={"w": x})({"w": np.ones(2)})["w"] is x
    assert channel.bind(services.identity, into={"$0": x})([np.ones(2)])[0] is x

    assert isinstance(error_of(channel.bind(services.scale), "text"), ucrpc.InvalidArgument)
    for kind, code in CODES.items():
        error = error_of(channel.bind(services.fail), kind)
        assert type(error) is getattr(ucrpc, kind) and code in (None, error.code), (kind, error.code)
        assert (error.message, error.metadata, error.did_not_run) == ("why", {"hint": "later"}, False)


async def resume_after_timeouts(depot):
    queue = asyncio.Queue()

    async def requests():
        while True:
            yield await queue.get()

    stream = depot.double(requests())
    queue.put_nowait(Item(number=1))
    async for _ in stream:
        break
    iterator = aiter(stream)
    try:
        await asyncio.wait_for(anext(iterator), 0.001)
    except TimeoutError:
        pass
    try:
        async with asyncio.timeout(0.001):
            async for _ in stream:
                pass
    except TimeoutError:
        pass
    queue.put_nowait(Item(number=2))
    assert (await anext(iterator)).number == 4
    await iterator.aclose()


async def call_on_loop(address):
    async with ucrpc.AsyncChannel(address, timeout=60) as channel, AsyncDepotClient(channel) as depot:
        await channel.connect()
        assert channel.transports and depot.channel is channel
        assert (await channel.call("depot.Functions/reverse", b"ab")).message == b"ba"
        assert (await channel.bind(services.scale)(np.ones(1)))[0] == 2
        assert [row async for row in channel.bind(services.rows)([1, 2])] == [1, 2]
        assert (await depot.echo(Item(number=1))).message.number == 1
        assert (await depot.sum(items(1, 2))).message.number == 3
        async with depot.count(Item(number=3), send={"x": b"a"}, metadata={"a": "b"}) as stream:
            assert isinstance(stream, ucrpc.AsyncStream) and stream.metadata == {"a": "b"}
            assert stream.arrays["x"][0] == stream.views["x"][0] == ord("a")
            assert (await anext(stream)).number == 0
            await stream.aclose()
            assert [item async for item in stream] == []
        await resume_after_timeouts(depot)
        await depot.close()
        await channel.close()


def call(address):
    asyncio.run(call_on_loop(address))
    with ucrpc.Channel(address, timeout=60) as channel, DepotClient(channel) as depot:
        channel.connect()
        call_depot(depot)
        call_functions(channel)
        return channel.transports[-1]


if __name__ == "__main__":
    print(*map(call, sys.argv[1:]))
