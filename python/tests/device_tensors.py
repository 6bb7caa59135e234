"""torch's tensors on a device. `sh xtask/scripts/python.sh devices` runs these tests with a Python that has torch."""

import asyncio
import contextlib
import dataclasses
import itertools
import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
import pyarrow as pa
import pydantic
import pytest
import test_ownership
import torch
from accelerator import FIRST, IS_CUDA, LAST, another_stream, delay, long_kernel, registered
from support import HERE, PATIENCE, listen_address, run, start_script, until
from test_cancellation import eventually
from test_manual import blocks

import ucrpc
from ucrpc import _native
from ucrpc._arrays import _arrow, _dtypes
from ucrpc._codec import _stream_items
from ucrpc._gpu import _copiers, _pinned
from ucrpc._payload import _chunked

State = dict[str, torch.Tensor]
N = 200_000
NAME = "test.Engine"
# On the simulated card, `auto://` takes only RDMA, whereas `ucx://` would add UCX's shared memory.
UCX = "auto" if "CARD_FABRIC" in os.environ else "ucx"
TRANSPORTS = ["tcp", "shm", UCX]

# No earlier call can have left the next one in a buffer.
fresh = itertools.count(100)


def full(value, on=FIRST):
    tensor = torch.empty(N, device=on).fill_(value)
    torch.accelerator.synchronize(on)
    return tensor


def fill_late(tensor, value):
    delay()
    return tensor.fill_(value)


def holds(tensor, value):
    return bool((torch.as_tensor(tensor).cpu() == value).all())


def same(one, other):
    def raw(tensor):
        return tensor.cpu().clone(memory_format=torch.contiguous_format).reshape(-1).view(torch.uint8)

    return one.keys() == other.keys() and all(torch.equal(raw(one[name]), raw(other[name])) for name in one)


@dataclasses.dataclass
class Sample:
    logits: torch.Tensor


class Batch(pydantic.BaseModel, arbitrary_types_allowed=True):
    rows: list[torch.Tensor]
    step: int | str

    @pydantic.field_validator("rows")
    @classmethod
    def _has_rows(cls, rows):
        assert rows[0].dim() == 1
        return rows


class Engine:
    def __init__(self):
        self.state = {"w": full(5)}
        self.seen = []
        self.failures = []
        self.calls = 0

    def load(self, state: State) -> None:
        assert all(state[name].data_ptr() == it.data_ptr() for name, it in self.state.items() if it.numel())
        assert ucrpc.context().views.keys() == ucrpc.context().arrays.keys()
        self.seen.append({name: it.cpu() for name, it in state.items()})

    def weights(self, value: int | None = None) -> State:
        if value is not None:
            fill_late(self.state["w"], value)
        return self.state

    def echo(self, sample: Sample, batch: Batch) -> Sample:
        assert sample.logits.is_cpu
        return Sample((sample.logits + batch.rows[0]).to(LAST))

    def items(self, first: torch.Tensor) -> Iterator[torch.Tensor]:
        ucrpc.context().send({"before": self.state["w"]})
        return (fill_late(self.state["w"], first[0].item() + it) for it in range(3))

    def ping(self) -> None:
        pass

    @contextlib.contextmanager
    def _watch(self, method, cx):
        self.calls += 1
        try:
            yield
        except BaseException:
            self.failures.append(cx.has_written)
            raise


class AsyncEngine(Engine):
    async def load(self, state: State) -> None:
        super().load(state)

    async def weights(self, value: int | None = None) -> State:
        return super().weights(value)


def connected(address):
    channel = ucrpc.Channel(address, timeout=PATIENCE)
    channel.connect()
    assert not address.startswith(UCX) or channel.transports[-1] == "ucx"
    return channel


@contextlib.contextmanager
def serving(transport, kind, **more):
    engine = AsyncEngine() if kind == "async" else Engine()
    service = ucrpc.Service.of(engine, NAME, into={"load": lambda: {"state": engine.state}}, exact_into=True, **more)
    options = {} if kind == "plain" else {"workers": 3, "interceptors": [engine._watch]}
    with ucrpc.Server(listen_address(transport), service, **options) as server:
        engine.address = server.address
        with connected(server.address) as channel:
            yield engine, channel, channel.proxy(Engine, NAME)


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    """They end in the middle of elements. Every test must give back its pinned memory."""
    monkeypatch.setattr(_chunked, "_BATCH", 131_071)
    yield
    until(lambda: busy_blocks() == 0)


def busy_blocks():
    return sum(it.is_busy() for it in _pinned._pools[-1].blocks)


@pytest.fixture(params=list(itertools.product(TRANSPORTS, ["plain", "workers", "async"])), ids="-".join)
def served(request, size):
    with serving(*request.param) as parts:
        yield parts


def zoo():
    shapes = {"int8": [3], "float64": [], "int64": [0, 4], "bfloat16": [301, 777], "float8_e4m3fn": [7], "bool": [9]}
    shapes |= {"float32": [1, 1, N], "complex64": [5]}
    state = {
        name: (torch.randn(shape) * 50).to(getattr(torch, name)).to(device)
        for (name, shape), device in zip(shapes.items(), itertools.cycle([FIRST, LAST]))
    }
    state |= {"host": torch.randn(299, 199).T, "turned": torch.randn(300, 500).to(FIRST).T}
    state |= {"gaps": torch.randn(N).to(FIRST)[1::3], "one": torch.randn(9).to(FIRST)[::9]}
    state |= {"host16": torch.randn(N).bfloat16(), "host8": torch.randn(30, 7).to(torch.float8_e5m2).T}
    return state | {"tied": state["turned"]}


def test_all_forms_travel_both_ways(served):
    engine, channel, remote = served
    with torch.inference_mode():
        engine.state = zoo()
    remote.load(sent := zoo())
    assert same(sent, engine.seen[0])

    own = zoo() | {"tied": torch.empty(500, 300, device=LAST)}
    got = channel.bind(remote.weights, into=own)()
    assert same(own, sent) and got["gaps"] is own["gaps"]

    got = remote.weights()
    assert same(got, sent) and all(it.is_cpu for it in got.values())
    assert holds(remote.echo(Sample(full(3)), Batch(rows=[full(4)], step=1)).logits, 7)


@dataclasses.dataclass
class Scaled:
    values: torch.Tensor
    step: str

    def __post_init__(self):
        if self.step == "in place":
            self.values *= 2
        elif self.step == "anew":
            self.values = self.values * 2


def test_a_tensor_that_a_post_init_changes_arrives_as_it_was_sent():
    service = ucrpc.Service("test.Scales")

    @service.method
    def first(value: Scaled) -> float:
        return value.values[0].item()

    with ucrpc.Server("tcp://127.0.0.1:0", service) as server, ucrpc.Channel(server.address, timeout=60) as channel:
        assert channel.bind(first)(Scaled(full(1), "none")) == 1
        assert channel.bind(first)(Scaled(full(1), "anew")) == 2
        sent = Scaled(full(1), "in place")
        assert channel.bind(first)(sent) == 2 and holds(sent.values, 2)


@pytest.mark.parametrize("cut", [slice(None), slice(5, None)], ids=["same", "part"])
def test_ties_in_into_need_equal_values(served, cut):
    engine, channel, remote = served
    own = full(0)
    engine.state = {"a": own, "b": own[cut]}
    with pytest.raises(ucrpc.InvalidArgument, match="shares memory"):
        remote.load({"a": full(1), "b": full(2)[cut]})
    remote.load({"a": full(3), "b": full(3)[cut]})
    assert holds(own, 3)

    into = {"a": (other := full(0, LAST)), "b": other[cut]}
    channel.bind(remote.weights, into=into)()
    assert holds(other, 3)
    engine.state = {"a": full(1), "b": full(2)[cut]}
    with pytest.raises(ValueError, match="shares memory"):
        channel.bind(remote.weights, into=into)()


def test_a_send_sees_what_its_stream_has_queued(served):
    engine, _, remote = served
    tensor = full(1, LAST)
    with another_stream(LAST):
        remote.load({"w": fill_late(tensor, value := next(fresh))})
    assert holds(engine.seen[0]["w"], value)

    # Only the future keeps this tensor, and another thread sends it.
    with another_stream(FIRST):
        future = ucrpc.future(remote.load, {"w": fill_late(full(1), value := next(fresh))})
        torch.empty(N, device=FIRST).fill_(4)
    future.result()
    assert holds(engine.seen[1]["w"], value)

    assert holds(remote.weights(value := next(fresh))["w"], value)
    stream = remote.items(fill_late(full(1), first := next(fresh)))
    assert holds(stream.arrays["before"], value)
    assert [it.unique().item() - first for it in stream] == [0, 1, 2]


def on_its_way_to_the_host(value, on=FIRST):
    """A pinned tensor that the current stream of the device has yet to fill."""
    with torch.accelerator.device_index(on.index):
        return fill_late(full(1, on), value).to("cpu", non_blocking=True)


@pytest.mark.parametrize("on", [FIRST, LAST], ids=["first", "last"])
def test_a_pinned_argument_leaves_when_it_is_filled(served, on):
    engine, _, remote = served
    with another_stream(on):
        tensor = on_its_way_to_the_host(value := next(fresh), on)
        with torch.accelerator.device_index(FIRST.index):
            remote.load({"w": tensor})
    assert holds(engine.seen[0]["w"], value)

    # The program may write the tensor as soon as it has the future.
    future = ucrpc.future(remote.load, {"w": (tensor := on_its_way_to_the_host(value := next(fresh), on))})
    tensor.fill_(0)
    future.result()
    assert holds(engine.seen[1]["w"], value)


def test_a_pinned_tensor_is_filled_on_every_way_out(size):
    service = ucrpc.Service("test.Pinned", typed=True)

    @service.method
    def plain(value: int) -> torch.Tensor:
        return on_its_way_to_the_host(value).view(torch.bfloat16).view(-1, 4).T

    @service.method
    async def awaited(value: int) -> torch.Tensor:
        return plain(value)

    @service.method
    def each(value: int) -> Iterator[torch.Tensor]:
        yield plain(value)

    @service.method
    def first(sample: Scaled, batch: Batch) -> tuple[float, float]:
        return sample.values[0].item(), batch.rows[0][0].item()

    @service.raw
    def added(message, cx):
        cx.send({"x": on_its_way_to_the_host(int(message)), "echo": cx.arrays["x"]})
        return b""

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        for call in (channel.bind(plain), channel.bind(awaited), lambda it: next(channel.bind(each)(it))):
            assert holds(call(value := next(fresh)).T.contiguous().view(torch.float32), value)

        one, other = next(fresh), next(fresh)
        sample, batch = Scaled(on_its_way_to_the_host(one), "none"), Batch(rows=[on_its_way_to_the_host(other)], step=1)
        assert channel.bind(first)(sample, batch) == (one, other)

        one, other = next(fresh), next(fresh)
        reply = channel.call("test.Pinned/added", b"%d" % one, send={"x": on_its_way_to_the_host(other)})
        assert holds(reply.arrays["x"], one) and holds(reply.arrays["echo"], other)

    assert holds(torch.tensor(ucrpc.freeze({"x": on_its_way_to_the_host(value := next(fresh))})["x"]), value)
    _, data = _stream_items.encode_item(bytes, ucrpc.Attached(b"", on_its_way_to_the_host(value := next(fresh))))
    assert holds(torch.frombuffer(bytearray(data), dtype=torch.float32), value)


@pytest.mark.parametrize(
    "view", [torch.Tensor.numpy, lambda it: it.numpy().view("u1")[4:].view("f4"), lambda it: memoryview(it.numpy())]
)
def test_any_view_of_pinned_memory_leaves_when_it_is_filled(view, size):
    service = ucrpc.Service("test.Pinned")

    @service.method
    def echo(x, value: int):
        return x, view(on_its_way_to_the_host(value))

    @service.raw
    def added(message, cx):
        cx.send({"x": view(on_its_way_to_the_host(int(message))), "echo": cx.arrays["x"]})
        return b""

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        one, other = next(fresh), next(fresh)
        got = channel.bind(echo)(view(on_its_way_to_the_host(one)), other)
        assert holds(got[0], one) and holds(got[1], other)

        one, other = next(fresh), next(fresh)
        reply = channel.call("test.Pinned/added", b"%d" % one, send={"x": view(on_its_way_to_the_host(other))})
        assert holds(reply.arrays["x"], one) and holds(reply.arrays["echo"], other)


@pytest.mark.parametrize("view", [torch.Tensor.detach, torch.Tensor.numpy])
def test_a_receive_overwrites_no_pinned_memory_that_a_queued_copy_still_reads(view, size):
    service, pinned = ucrpc.Service("test.Pinned"), torch.zeros(N).pin_memory()

    @service.method(into=lambda: {"x": view(pinned)})
    def put(x: torch.Tensor) -> None:
        pass

    @service.method
    def get(value: int) -> torch.Tensor:
        return torch.full([N], float(value))

    @service.raw
    def block(message, cx):
        cx.send(attachment=get(int(message)))
        return b""

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        for receive in (
            lambda it: channel.bind(put)(get(it)),
            channel.bind(get, into={"result": view(pinned)}),
            lambda it: channel.call("test.Pinned/block", b"%d" % it, into=view(pinned)),
        ):
            pinned.fill_(old := next(fresh))
            with another_stream(LAST):
                copy = fill_late(full(1, LAST), 0).copy_(pinned, non_blocking=True)
            receive(new := next(fresh))
            torch.accelerator.synchronize(LAST)
            assert holds(copy, old) and holds(pinned, new)


@pytest.mark.parametrize("owner", ["numpy", "region"])
def test_an_array_that_the_program_has_registered_counts_as_pinned(owner, size):
    array = np.zeros(N, "f4") if owner == "numpy" else ucrpc.Region(8 << 20).empty(N, "f4")
    service = ucrpc.Service("test.Pinned")

    @service.method
    def swap(x, value: int):
        return np.full(N, value if holds(x, value - 1) else 0, "f4")

    @service.raw
    def echo(message, cx):
        cx.send(cx.arrays)
        return b""

    def being_filled(value):
        torch.from_numpy(array).copy_(fill_late(full(1), value), non_blocking=True)
        return array

    with (
        ucrpc.Server(listen_address("tcp"), service) as server,
        connected(server.address) as channel,
        registered(array),
    ):
        assert holds(channel.bind(swap)(being_filled(next(fresh)), value := next(fresh)), value)
        reply = channel.call("test.Pinned/echo", send={"x": being_filled(value := next(fresh))})
        assert holds(reply.arrays["x"], value)

        array.fill(old := next(fresh))
        copy = fill_late(full(1), 0).copy_(torch.from_numpy(array), non_blocking=True)
        channel.bind(swap, into={"result": array})(np.full(1, old, "f4"), new := next(fresh))
        torch.accelerator.synchronize()
        assert holds(copy, old) and holds(array, new)


def test_an_array_counts_as_pinned_if_all_behind_its_header_is_registered(served):
    engine, _, remote = served
    array = np.zeros(N + 2048, "f4")
    engine.state = {"w": torch.zeros(len(array))}
    with registered(payload := array[2048:]):
        torch.from_numpy(payload).copy_(fill_late(full(1), value := next(fresh)), non_blocking=True)
        remote.load({"w": torch.from_numpy(array)})
    assert holds(engine.state["w"][2048:], value)


def test_no_call_overtakes_a_future_that_sends_from_a_device(size):
    service, stored, own = ucrpc.Service("test.Store"), [], torch.zeros(N)

    @service.method(into=lambda: {"x": own})
    def put(x: torch.Tensor) -> None:
        stored.append(x[0].item())

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        first = ucrpc.future(channel.bind(put), fill_late(full(1), 2))
        channel.bind(put)(torch.full([N], 3.0))
        first.result()
    assert stored == [2, 3]


@pytest.mark.parametrize("make", [lambda: full(1), lambda: torch.ones(N).pin_memory()], ids=["device", "pinned"])
def test_no_call_overtakes_a_future_that_waits_for_its_targets(make, size):
    service, counter = ucrpc.Service("test.Pinned"), itertools.count()

    @service.method
    def count() -> torch.Tensor:
        return torch.full([N], float(next(counter)))

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        target = make()
        fill_late(full(1), 2)
        first = ucrpc.future(channel.bind(count, into={"result": target}))
        assert holds(channel.bind(count)(), 1) and holds(first.result(), 0)


def test_a_future_that_has_waited_for_its_memory_holds_up_no_other(size):
    service, may_answer = ucrpc.Service("test.Store"), threading.Event()

    @service.method
    def get() -> torch.Tensor:
        assert may_answer.wait(PATIENCE)
        return torch.ones(N)

    with ucrpc.Server(listen_address("tcp"), service, workers=2) as server, connected(server.address) as channel:
        fetch = channel.bind(get, into={"result": full(0)})
        first, second = ucrpc.future(fetch), ucrpc.future(fetch)
        with long_kernel():
            may_answer.set()
            first.result()
            until(lambda: _copiers.waiters(FIRST)._for_device._unfinished)
            assert holds(ucrpc.future(channel.bind(get)).result(), 1)
        assert holds(second.result(), 1)


@pytest.mark.parametrize("make", [lambda it: fill_late(full(1), it), on_its_way_to_the_host], ids=["device", "pinned"])
def test_the_items_of_an_upload_follow_the_callers_stream(make):
    service = ucrpc.Service("test.Uploads")

    @service.method
    def values(tensors: Iterator[torch.Tensor]) -> list[float]:
        return [it.unique().item() for it in tensors]

    def devices():
        yield torch.tensor(torch.accelerator.current_device_index())

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        for upload in (
            channel.bind(values),
            lambda it: asyncio.run(ucrpc.AsyncChannel(server.address).bind(values)(it)),
        ):
            with another_stream(FIRST):
                assert upload([make(one := next(fresh)), make(other := next(fresh))]) == [one, other]
            with torch.accelerator.device_index(LAST.index):
                assert upload(devices()) == [LAST.index]


@pytest.mark.parametrize("make", [lambda it: fill_late(full(1), it), on_its_way_to_the_host], ids=["device", "pinned"])
def test_an_item_with_an_attachment_may_have_tensors(make):
    service = ucrpc.Service("test.Attached")

    @service.method
    def echo(items: ucrpc.Requests[torch.Tensor]) -> Iterator[torch.Tensor]:
        for tensor, data in items.with_attachments():
            yield ucrpc.Attached(make(tensor.unique().item() + 0.5), bytes(data))

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        [(tensor, data)] = channel.bind(echo)([ucrpc.Attached(make(value := next(fresh)), b"data")]).with_attachments()
        assert holds(tensor, value + 0.5) and data == b"data"


def test_a_column_of_arrow_in_pinned_memory_leaves_when_it_is_filled():
    stream = _arrow.write(pa.record_batch({"x": on_its_way_to_the_host(value := next(fresh)).numpy()}))
    assert _arrow.read(pa.RecordBatch, stream)["x"].unique().to_pylist() == [value]


def test_only_pinned_memory_on_the_host_waits_for_a_kernel_and_it_stops_no_loop(size):
    pinned, target = torch.ones(N).pin_memory(), torch.zeros(N)

    async def main():
        channel = ucrpc.AsyncChannel(engine.address, timeout=PATIENCE)
        with pytest.raises(ucrpc.DeadlineExceeded, match="on a device"):
            await channel.proxy(Engine, NAME, timeout=0.05).load({"w": pinned})
        with pytest.raises(ucrpc.DeadlineExceeded, match="on a device"):
            await channel.proxy(Engine, NAME, timeout=0.05, into={"w": pinned}).weights()
        await channel.proxy(Engine, NAME).load({"w": torch.full([N], 2.0)})
        await channel.proxy(Engine, NAME, into={"w": target}).weights()

    with serving("tcp", "workers") as (engine, _, _):
        engine.state = {"w": torch.zeros(N)}
        with long_kernel():
            asyncio.run(main())
    assert holds(target, 2)


@pytest.mark.parametrize("on", [LAST, "cpu"], ids=["device", "host"])
def test_tensors_that_require_a_gradient_travel_as_their_values(on, size):
    def parameter(value):
        return torch.nn.Parameter(full(value).to(on))

    service, served = ucrpc.Service("test.Gradients", typed=True), parameter(0)

    @service.method(into=lambda: {"x": served})
    def plain(x: torch.Tensor, beside: Scaled) -> torch.Tensor:
        assert not beside.values.requires_grad
        output = served.clone()
        assert output.grad_fn is not None
        return output

    @service.method
    async def awaited() -> State:
        return {"w": served}

    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        output = channel.bind(plain)(parameter(3), Scaled(parameter(1), "none"))
        assert holds(output, 3) and not output.requires_grad
        channel.bind(awaited, into={"w": (own := parameter(0))})()
    assert holds(own, 3) and all(it.requires_grad and it.is_leaf for it in (own, served))


@pytest.mark.parametrize("workers", [0, 2])
@pytest.mark.parametrize("has_loop", [False, True])
def test_the_threads_of_a_server_begin_with_the_device_of_its_maker(workers, has_loop):
    service, seen = ucrpc.Service("test.Devices", typed=True), []

    def note():
        seen.append(torch.empty(1, device=FIRST.type).device)

    @contextlib.asynccontextmanager
    async def on_a_loop(method, cx):
        note()
        yield

    @service.method
    def plain() -> None:
        note()

    @service.method
    def each() -> Iterator[None]:
        yield note()

    async def awaited() -> None:
        note()

    last = service.method(awaited) if has_loop else plain
    with torch.accelerator.device_index(LAST.index):
        server = ucrpc.Server(listen_address("tcp"), service, workers=workers, interceptors=[on_a_loop])
    with server, connected(server.address) as channel:
        channel.bind(plain)()
        list(channel.bind(each)())
        channel.bind(last)()
    assert seen == [LAST] * 6


def test_tensors_on_the_host_travel_with_a_torch_that_raises_without_an_accelerator(monkeypatch):
    def refuse():
        raise RuntimeError("Cannot access accelerator device when none is available.")

    service = ucrpc.Service("test.Host", typed=True)

    @service.method
    def echo(x: torch.Tensor) -> torch.Tensor:
        return x

    monkeypatch.setattr(torch.accelerator, "current_accelerator", refuse)
    with ucrpc.Server(listen_address("tcp"), service) as server, connected(server.address) as channel:
        assert holds(channel.bind(echo)(torch.ones(4)), 1)


def test_a_send_does_not_wait_for_later_work(size, monkeypatch):
    is_waiting, is_queued = threading.Event(), threading.Event()

    def enter_late(device, enter=_copiers._enter):
        is_waiting.set()
        assert is_queued.wait(PATIENCE)
        enter(device)

    with serving("tcp", "workers") as (engine, _, remote), ThreadPoolExecutor() as pool:
        engine.state = {"w": torch.zeros(N)}
        monkeypatch.setattr(_copiers, "_enter", enter_late)
        call = pool.submit(remote.load, {"w": fill_late(full(1), value := next(fresh))})
        assert is_waiting.wait(PATIENCE)
        with long_kernel():
            is_queued.set()
            call.result()
    assert holds(engine.state["w"], value)


def test_a_receive_waits_for_all_readers_and_is_there_for_all_streams(served):
    engine, channel, remote = served
    own = full(5)
    fetch = channel.bind(remote.weights, into={"w": own})
    for target, call in [(engine.state["w"], lambda: remote.load({"w": torch.full([N], 6.0)})), (own, fetch)]:
        with another_stream(FIRST):
            delay()
            earlier = target.clone()
        call()

        with another_stream(FIRST):
            assert holds(target, 6)
        torch.accelerator.synchronize(FIRST)
        assert holds(earlier, 5)


def test_raw_calls_and_freeze_take_tensors():
    service = ucrpc.Service("test.Raw")

    @service.raw
    def double(message, cx):
        tensor = torch.from_dlpack(2 * cx.arrays["x"]).to(LAST)
        cx.send({"x": tensor})
        tensor.fill_(0)
        return b""

    own = full(0)
    with ucrpc.Server(listen_address("tcp"), service) as server:
        reply = connected(server.address).call("test.Raw/double", send={"x": own.fill_(2)}, into={"x": own})
        assert reply.arrays["x"] is reply.views["x"] is own and holds(own, 4)
        channel = ucrpc.AsyncChannel(server.address, timeout=PATIENCE)
        reply = asyncio.run(channel.call("test.Raw/double", send={"x": own}))
        assert holds(reply.arrays["x"], 8)
    assert (ucrpc.freeze({"x": fill_late(own, 9)})["x"] == 9).all()


def test_other_tasks_may_change_what_was_returned_or_yielded(size):
    service = ucrpc.Service("test.Reuse", typed=True)
    scratch = full(0)

    @service.method
    async def one(value: float) -> torch.Tensor:
        asyncio.get_running_loop().call_soon(lambda: scratch.fill_(-1).cpu())
        return scratch.fill_(value)

    @service.method
    async def each(values: torch.Tensor) -> AsyncIterator[torch.Tensor]:
        yield await one(values[0].item())

    async def main():
        async with ucrpc.AsyncServer(listen_address("tcp"), service) as server:
            channel = ucrpc.AsyncChannel(server.address, timeout=PATIENCE)
            assert holds(await channel.bind(one)(1), 1)
            stream = channel.bind(each)(scratch.fill_(2))
            scratch.fill_(3)
            assert [holds(it, 2) async for it in stream] == [True]

    asyncio.run(main())


def overwriting(tensor):
    @contextlib.contextmanager
    def overwrite(method, cx):
        yield
        with another_stream(FIRST):
            tensor.fill_(-1).cpu()

    return overwrite


def test_a_result_is_read_inside_the_interceptors(size):
    engine = Engine()
    overwrite = overwriting(engine.state["w"])
    with ucrpc.Server(listen_address("tcp"), ucrpc.Service.of(engine, NAME), interceptors=[overwrite]) as server:
        assert holds(ucrpc.Channel(server.address, timeout=PATIENCE).proxy(Engine, NAME).weights()["w"], 5)


def test_what_a_handler_adds_is_read_inside_the_interceptors(size):
    service = ucrpc.Service("test.Adding", typed=True)
    tensor = full(5)
    added = torch.zeros(N)

    @service.method
    def add() -> None:
        ucrpc.context().send({"added": tensor})

    with ucrpc.Server(listen_address("tcp"), service, interceptors=[overwriting(tensor)]) as server:
        connected(server.address).bind(add, into={"added": added})()
    assert holds(added, 5)


def test_what_cannot_travel_writes_nothing(size):
    with serving("tcp", "workers") as (engine, channel, remote):
        for wrong, error, text in [
            (full(1)[1:], ucrpc.InvalidArgument, "shape"),
            (full(1).view(torch.complex64).conj(), TypeError, "'state.w'.*resolve_conj"),
            (full(1).view(torch.bits8), TypeError, "as uint8"),
        ]:
            with pytest.raises(error, match=text):
                remote.load({"w": wrong})
        with pytest.raises(ValueError, match="expanded"):
            channel.bind(remote.weights, into={"w": full(0)[:1].expand(N)})()
        assert holds(engine.state["w"], 5)

        engine.state = {"w": full(0).view(torch.uint8)}
        with pytest.raises(ucrpc.InvalidArgument, match="bytes where into has a tensor"):
            remote.load({"w": bytes(4 * N)})
        assert engine.failures == [False, False]


@pytest.mark.parametrize("kind", ["workers", "async"])
def test_a_long_kernel_stops_no_loop_and_outlasts_no_call(kind, size):
    own = full(0)

    async def main():
        channel = ucrpc.AsyncChannel(engine.address, timeout=None)
        remote = channel.proxy(Engine, NAME)
        hurried = channel.proxy(Engine, NAME, timeout=0.05)
        fetch = channel.bind(hurried.weights, into={"w": own})
        for call in (hurried.load({"w": own}), fetch(), anext(hurried.items(own))):
            with pytest.raises(ucrpc.DeadlineExceeded, match="on a device") as caught:
                await call
            assert caught.value.did_not_run

        # These wait on the server.
        calls = [asyncio.ensure_future(it) for it in (remote.load({"w": torch.ones(N)}), remote.weights())]
        await eventually(lambda: engine.calls == 2)
        await remote.ping()
        assert all([it.cancel() for it in calls])
        await eventually(lambda: engine.failures == [False, False])

    # A load that runs alone would hold back the other calls on purpose.
    with serving("tcp", kind, partial_into=True) as (engine, _, _), long_kernel():
        asyncio.run(main())
    assert holds(own, 0) and holds(engine.state["w"], 5)


def test_a_server_without_workers_serves_its_connections_during_a_kernel(size):
    chosen = threading.Event()
    own = full(0)
    service = ucrpc.Service("test.Single", typed=True)

    @service.method(into=lambda: chosen.set() or {"x": own})
    def load(x: torch.Tensor) -> None:
        pass

    with ucrpc.Server(listen_address("shm"), service) as server:
        with long_kernel():
            loading = ucrpc.future(ucrpc.Channel(server.address, timeout=PATIENCE).bind(load), torch.ones(N))
            assert chosen.wait(PATIENCE)
            with pytest.raises(ucrpc.Unimplemented):
                ucrpc.Channel(server.address, timeout=PATIENCE).call("test.Single/absent")
        loading.result()
    assert holds(own, 1)


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_cancelled_call_outlasts_its_copy_while_the_loop_runs(transport, size, monkeypatch):
    own = full(0, LAST)
    has_begun, may_end = threading.Event(), threading.Event()
    write = _copiers.Copier.write

    def slow_write(*arguments):
        has_begun.set()
        may_end.wait(PATIENCE / 2)
        write(*arguments)

    async def main():
        channel = ucrpc.AsyncChannel(engine.address, timeout=PATIENCE)
        await channel.connect()
        remote = channel.proxy(Engine, NAME, into={"w": own})
        call = asyncio.ensure_future(remote.weights())
        await eventually(has_begun.is_set)
        call.cancel()
        has_ended, _ = await asyncio.wait([call], timeout=0.05)
        may_end.set()
        await asyncio.wait([call])
        assert call.cancelled() and not has_ended

    monkeypatch.setattr(_copiers.Copier, "write", slow_write)
    with serving(transport, "workers") as (engine, _, _):
        engine.state = {"w": torch.ones(N)}
        asyncio.run(main())
        assert_nothing_writes(own)


def assert_nothing_writes(tensor):
    assert holds(tensor.fill_(9), 9)
    torch.accelerator.synchronize(tensor.device)
    assert holds(tensor, 9)


@pytest.mark.parametrize("transport", ["tcp", UCX])
@pytest.mark.parametrize("fault", ["copy", "pin"])
def test_a_fault_of_the_device_fails_one_call(fault, transport, size, monkeypatch):
    copy = torch.Tensor.copy_

    def fail(*arguments, **options):
        if fault == "copy":
            copy(*arguments, **options)
            # Further batches arrive meanwhile, whose slots must come back too.
            time.sleep(0.02)
        raise RuntimeError("a planted fault")

    monkeypatch.setattr(_copiers, "_copying", _copiers._Threads())
    monkeypatch.setattr(_pinned, "_pools", [_pinned._Pool()])
    own = full(1)
    with serving(transport, "workers") as (engine, channel, remote):
        with monkeypatch.context() as patch:
            patch.setattr(*((torch.Tensor, "copy_") if fault == "copy" else (_copiers.Copier, "pin")), fail)
            for call in (remote.weights, lambda: remote.load({"w": torch.ones(N)})):
                with pytest.raises(ucrpc.Internal, match="RuntimeError"):
                    call()
            assert_nothing_writes(engine.state["w"])

            patch.setattr(engine, "state", {"w": torch.ones(N)})
            # After a failed load, the service refuses other calls until one has succeeded.
            remote.load({"w": torch.ones(N)})
            for call in (channel.bind(remote.weights, into={"w": own}), lambda: remote.load({"w": own})):
                with pytest.raises(RuntimeError, match="planted"):
                    call()
            assert_nothing_writes(own)

        remote.load({"w": own.fill_(2)})
        assert holds(remote.weights()["w"], 2)


def test_stalled_clients_hold_few_buffers_and_delay_nobody(monkeypatch):
    monkeypatch.setattr("ucrpc._client._binding._MAX_WHOLE_BYTES", 0)
    monkeypatch.setattr(_pinned, "_MAX_BLOCKS", 3)
    monkeypatch.setattr(_pinned, "_pools", [pool := _pinned._Pool()])
    leases = []
    take = pool.take

    def take_and_note(connection):
        leases.append(block := take(connection))
        return block

    monkeypatch.setattr(pool, "take", take_and_note)
    service = ucrpc.Service("test.Pages", typed=True)

    @service.method(into=lambda: {"x": torch.empty(N, device=FIRST)}, partial_into=True)
    async def echo(x: torch.Tensor) -> torch.Tensor:
        return x

    def stall(channel):
        sender, pieces = _native.pipe()
        sender.send(b'{"x":{"$array":"x"}}\n[["x","float32",[%d]]]\n' % N).wait()
        return sender, channel._reopen().open("test.Pages/echo:pieces", pieces, None, None).wait()[0]

    with ucrpc.Server(listen_address(UCX), service) as server:
        channels = [connected(server.address) for _ in range(2)]
        stalled = []
        for channel, held in zip(channels, [2, 3], strict=True):
            stalled.extend(stall(channel) for _ in range(4))
            until(lambda: len(leases) == len(stalled))
            assert busy_blocks() == held

        calls = [ucrpc.future(channels[0].bind(echo), full(value)) for value in range(20)]
        assert all(holds(call.result(), value) for value, call in enumerate(calls))
        for _, replies in stalled:
            replies.close()


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_model_with_tensors_on_both_sides_is_loaded_and_fetched(transport):
    def new_state(value):
        return {
            "weight": torch.full((300, 700), value, dtype=torch.float32).to(FIRST),
            "bias": torch.full((300,), value, dtype=torch.bfloat16).to(FIRST),
            "step": torch.tensor([value]),
        }

    def has_only(state, value):
        return len(state) == 3 and all((it.cpu() == value).all() for it in state.values())

    served = new_state(0)
    service = ucrpc.Service(NAME, typed=True)

    @service.method(into=lambda: {"state": served})
    def load(state: State) -> bool:
        return state["weight"].data_ptr() == served["weight"].data_ptr()

    @service.method
    async def weights() -> State:
        return served

    @service.method
    def multiples(x: torch.Tensor) -> Iterator[torch.Tensor]:
        assert x.is_cpu
        return ((x * n).to(FIRST) for n in range(3))

    with ucrpc.Server(listen_address(transport), service) as server, connected(server.address) as channel:
        assert channel.bind(load)(new_state(1)) and has_only(served, 1)
        assert ucrpc.future(channel.bind(load), new_state(2)).result()

        own = new_state(0)
        channel.bind(weights, into=own)()
        assert has_only(own, 2)

        # Without `into`, tensors arrive on the host.
        fetched = channel.bind(weights)()
        assert has_only(fetched, 2) and all(it.is_cpu for it in fetched.values())
        items = channel.bind(multiples)(torch.ones(2).to(FIRST))
        assert [it.tolist() for it in items] == [[0, 0], [1, 1], [2, 2]]


PAUSABLE = """
import sys, numpy, ucrpc
service = ucrpc.Service("test.Engine", typed=True)

@service.method
def load(state: dict[str, numpy.ndarray]) -> None:
    print(*numpy.unique(state["w"]))

with ucrpc.Server(sys.argv[1], service) as server:
    print(server.address)
    sys.stdin.read()
"""


def test_a_paused_server_gets_its_own_bytes_after_other_transfers(monkeypatch):
    """All its batches fit into the slots, so their lease ends before they are read."""
    monkeypatch.setattr("ucrpc._client._binding._MAX_WHOLE_BYTES", 0)
    monkeypatch.setattr(_chunked, "_BATCH", N)
    read = _copiers.Copier.read

    def pause_and_read(*arguments):
        monkeypatch.setattr(_copiers.Copier, "read", read)
        child.pause()
        read(*arguments)

    with start_script(PAUSABLE, listen_address(UCX)) as child, serving(UCX, "workers") as (engine, _, remote):
        monkeypatch.setattr(_copiers.Copier, "read", pause_and_read)
        paused = connected(child.address).proxy(Engine, NAME)
        late = ucrpc.future(paused.load, {"w": full(1)})
        until(lambda: _copiers.Copier.read is read and not _pinned._pools[-1].blocks[0].is_leased)

        remote.load({"w": full(2)})
        child.resume()
        late.result()
        assert child.line() == "1.0" and holds(engine.state["w"], 2)


@pytest.mark.parametrize("seed", test_ownership.SEEDS)
@pytest.mark.parametrize("is_guarded", [True, False], ids=["manual", "unguarded"])
@pytest.mark.parametrize("kind", test_ownership.SERVERS)
def test_overlapping_loads_with_drawn_devices(kind, is_guarded, seed, size, monkeypatch):
    chance = random.Random(f"{seed} {kind} {is_guarded}")

    def placed(state):
        return {name: torch.from_numpy(it).to(chance.choice([FIRST, LAST, "cpu"])) for name, it in state.items()}

    monkeypatch.setattr(test_ownership, "placed", placed)
    for engine in (test_ownership.Engine, test_ownership.AsyncEngine):
        monkeypatch.setitem(engine.load.__annotations__, "state", dict[str, Any])
    test_ownership.overlap_loads(kind, is_guarded, seed, chance.choice(TRANSPORTS))


def test_claims_know_the_bytes_of_tensors():
    pages = full(0).view(-1, 4)
    claims = [
        _native.Claim([ucrpc._arrays._ndarrays.to_array(it)], None) for it in (pages[:, 0], pages[:, 1], pages[7])
    ]
    assert [it.is_waiting for it in claims] == [False, False, True]


def test_a_model_takes_little_host_memory_and_over_rdma_no_copy():
    run(sys.executable, HERE / "device_model.py", listen_address(UCX), "8")


@pytest.mark.parametrize("way", ["waits", "copies", "endless"])
def test_a_program_ends_while_its_calls_are_inside_torch(way):
    service = ucrpc.Service("test.Echo")

    @service.method
    def echo(x):
        return x

    with ucrpc.Server(listen_address("tcp"), service) as server:
        done = run(sys.executable, HERE / "device_exit.py", way, server.address)
    assert done.stdout.split() == ["sent", "ended"] and "Traceback" not in done.stderr
    assert way != "endless" or "the exit waits up to" in done.stderr


@pytest.mark.parametrize("name", [it for it in _dtypes.EXTENDED if hasattr(torch, it)])
def test_small_floats_travel_from_and_to_the_host(name):
    service = ucrpc.Service("test.Small", typed=True)

    @service.method
    def each(batch: Batch, scalar: torch.Tensor) -> Iterator[torch.Tensor]:
        yield from [*batch.rows, scalar]

    whole = torch.rand(12).to(getattr(torch, name))
    sent = [whole, whole[1::3], whole[:0], whole.to(FIRST), whole.pin_memory(), whole[5]]
    with ucrpc.Server(listen_address("tcp"), service) as server:
        got = list(connected(server.address).bind(each)(Batch(rows=sent[:-1], step=1), sent[-1]))
    assert same(dict(enumerate(sent)), dict(enumerate(got))) and {it.dtype for it in got} == {whole.dtype}
    assert ucrpc.freeze({"x": whole.requires_grad_()})["x"].tobytes() == bytes(sent[0].view(torch.uint8).numpy())


def test_the_program_of_the_manual_runs():
    [program] = blocks("docs/gpu.md", "python,gpu")
    exec(program.replace('"cuda"', f'"{FIRST}"'), {})


def report(*names, fault=""):
    """The exit code of `python -m ucrpc.gpucheck`, and the rest of each line by its first word."""
    command = [sys.executable, HERE / "device_report.py", "--quick", *names]
    done = subprocess.run(command, env=os.environ | {"PLANTED_FAULT": fault}, stdout=subprocess.PIPE, text=True)
    print(done.stdout)
    return done.returncode, {words[0]: words[1:] for line in done.stdout.splitlines() if (words := line.split())}


def test_the_command_for_real_gpus_passes_and_measures():
    checks = ["forms", "late-kernels", "pinned", "gradients", "paused-peer", "killed-receiver", "killed-sender"]
    checks += ["long-kernel", "capture", "gpu-memory"] if IS_CUDA else []
    checks += ["second-gpu"] if IS_CUDA and LAST != FIRST else []
    rows = ["ucrpc", "ucrpc-tcp", "copy-to-host"]
    code, lines = report(*checks, *rows, "huge", "small-result")

    assert code == 0 and {name: lines[name][0] for name in checks} == dict.fromkeys(checks, "ok:")
    assert lines["huge"][:2] == ["NOT", "RUN:"] and lines["small-result"].count("µs") == 2
    assert all(len(lines[name]) == 3 and float(lines[name][0].replace(",", "")) > 0 for name in rows)


@pytest.mark.parametrize(
    ("fault", "names"),
    [("wait_for_writers", ["late-kernels", "pinned"]), ("wait_for_readers", ["late-kernels"]), ("copy", ["ucrpc"])],
)
def test_the_command_for_real_gpus_finds_a_planted_fault(fault, names):
    code, lines = report(*names, fault=fault)
    assert code == 1 and all("FAILED:" in lines[name] for name in names)
