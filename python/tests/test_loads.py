"""A load runs alone on its server, without a lock of the program's, and waits only for calls that use the model."""

import asyncio
import collections
import contextlib
import itertools
import os
import queue
import sys
import threading
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
import pytest
from support import PATIENCE, listen_address, start, until
from test_damage import damage
from test_ownership import NAME, model, steps_in
from test_production import get

import ucrpc
from ucrpc._arrays._dtypes import Array
from ucrpc._payload import _ownership
from ucrpc._server._destination import Destination

KINDS = pytest.mark.parametrize("kind", ["plain", "async"])


class Engine:
    """Its methods note in `begun` that they run."""

    def __init__(self, state: dict[str, Array]):
        self.state = state
        self.step = 0
        self.begun: list[str] = []
        self.steps: queue.Queue[int] = queue.Queue()
        self.released = threading.Event()
        self.own: Any = None

    def load(self, step: int, state: dict[str, Array]) -> None:
        self.begun.append("load")
        self.step = step
        self.steps.put(step)

    def load_and_read(self, state: dict[str, Array]) -> set[int]:
        return set(self.own.read())

    def load_twice(self, state: dict[str, Array], allows: bool) -> set[int]:
        return Engine.reload(self, allows)

    def load_and_hold(self, state: dict[str, Array]) -> set[int]:
        return self.hold("read") | self.reload(allows=True)

    def load_and_start(self, state: dict[str, Array]) -> set[int]:
        with ucrpc.context().allow_loads():
            self.loading = ucrpc.future(self.own.load_slowly, model(7))
            until(lambda: "load_slowly" in self.begun)
        return steps_in(self.state)

    def load_slowly(self, state: dict[str, Array]) -> None:
        self.begun.append("load_slowly")
        assert self.released.wait(PATIENCE)

    def read(self, mark: str = "read") -> set[int]:
        self.begun.append(mark)
        return steps_in(self.state)

    def hold(self, then: str) -> set[int]:
        self.begun.append("hold")
        assert self.released.wait(PATIENCE)
        return set(self.own.read()) if then == "read" else steps_in(self.state)

    def reload(self, allows: bool) -> set[int]:
        with ucrpc.context().allow_loads() if allows else contextlib.nullcontext():
            self.own.load(7, model(7))
        return steps_in(self.state)

    def start_load(self) -> set[int]:
        before = steps_in(self.state)
        with ucrpc.detached():
            self.loading = ucrpc.future(self.own.load, 7, model(7))
        assert self.released.wait(PATIENCE)
        return before | steps_in(self.state)

    def poll(self, after: int) -> set[int]:
        with ucrpc.context().allow_loads():
            self.begun.append("poll")
            until(lambda: self.step > after)
        return steps_in(self.state)

    def follow(self) -> Iterator[set[int]]:
        while True:
            yield steps_in(self.state)
            with ucrpc.context().allow_loads():
                self.begun.append("follow")
                step = self.steps.get(timeout=PATIENCE)
            if step < 0:
                return

    def straddle(self) -> Iterator[set[int]]:
        first = self._corner(0)
        self.begun.append("straddle")
        assert self.released.wait(PATIENCE)
        yield {first, self._corner(-1)}

    def total(self, prompts: Iterator[int]) -> set[int]:
        steps: set[int] = set()
        with contextlib.suppress(ucrpc.Unavailable):
            for _ in prompts:
                steps |= self.read()
        return steps

    def score(self, prompts: Iterator[int]) -> Iterator[set[int]]:
        for _ in prompts:
            yield steps_in(self.state)

    def tokens(self) -> Iterator[set[int]]:
        while True:
            first = self._corner(0)
            time.sleep(0.02)
            yield {first, self._corner(-1)}

    def _corner(self, end: int) -> int:
        return int(list(self.state.values())[end][end])


class AsyncEngine(Engine):
    def __init__(self, state: dict[str, Array]):
        super().__init__(state)
        self.changed = asyncio.Event()

    async def load(self, step: int, state: dict[str, Array]) -> None:  # type: ignore[override]
        super().load(step, state)
        self.changed.set()

    async def load_and_read(self, state: dict[str, Array]) -> set[int]:  # type: ignore[override]
        return await asyncio.to_thread(super().load_and_read, state)

    async def load_twice(self, state: dict[str, Array], allows: bool) -> set[int]:  # type: ignore[override]
        return await self.reload(allows)

    async def read(self, mark: str = "read") -> set[int]:  # type: ignore[override]
        return super().read(mark)

    async def hold(self, then: str) -> set[int]:  # type: ignore[override]
        return await asyncio.to_thread(super().hold, then)

    async def reload(self, allows: bool) -> set[int]:  # type: ignore[override]
        with ucrpc.context().allow_loads() if allows else contextlib.nullcontext():
            await asyncio.to_thread(self.own.load, 7, model(7))
        return steps_in(self.state)

    async def start_load(self) -> set[int]:  # type: ignore[override]
        return await asyncio.to_thread(super().start_load)

    async def poll(self, after: int) -> set[int]:  # type: ignore[override]
        with ucrpc.context().allow_loads():
            self.begun.append("poll")
            await self.changed.wait()
        return steps_in(self.state)

    async def _changes(self) -> AsyncIterator[None]:
        while True:
            with ucrpc.context().allow_loads():
                self.begun.append("follow")
                await asyncio.wait_for(self.changed.wait(), PATIENCE)
            self.changed.clear()
            yield

    async def follow(self) -> AsyncIterator[set[int]]:  # type: ignore[override]
        yield steps_in(self.state)
        async for _ in self._changes():
            yield steps_in(self.state)

    async def straddle(self) -> AsyncIterator[set[int]]:  # type: ignore[override]
        first, done = self._corner(0), asyncio.Event()
        self.begun.append("straddle")
        waiting = asyncio.get_running_loop().run_in_executor(None, self.released.wait, PATIENCE)
        waiting.add_done_callback(lambda _: done.set())
        await done.wait()
        yield {first, self._corner(-1)}

    async def total(self, prompts: AsyncIterator[int]) -> set[int]:  # type: ignore[override]
        return {step async for _ in prompts for step in await self.read()}

    async def score(self, prompts: AsyncIterator[int]) -> AsyncIterator[set[int]]:  # type: ignore[override]
        async for _ in prompts:
            yield steps_in(self.state)

    async def tokens(self) -> AsyncIterator[set[int]]:  # type: ignore[override]
        while True:
            first = self._corner(0)
            await asyncio.sleep(0.02)
            yield {first, self._corner(-1)}


@contextlib.contextmanager
def serving(
    kind: str, state: dict[str, Array] | None = None, **options: Any
) -> Iterator[tuple[Engine, Any, ucrpc.Server]]:
    engine = (Engine if kind == "plain" else AsyncEngine)(state or model(0))
    into = dict.fromkeys(
        ["load", "load_and_read", "load_twice", "load_and_hold", "load_and_start", "load_slowly"],
        lambda: {"state": engine.state},
    )
    other = ucrpc.Service("test.Other")

    @other.raw
    def ping(message: bytes, cx: ucrpc.Context) -> bytes:
        return message

    service = ucrpc.Service.of(engine, NAME, into=into)
    with ucrpc.Server(listen_address("tcp"), service, other, workers=4, http=True, **options) as server:
        with ucrpc.Channel(server.address, timeout=PATIENCE) as channel:
            engine.own = channel.proxy(Engine, NAME)
            yield engine, engine.own, server
        engine.released.set()
        engine.steps.put(-1)
        server.close(0)


def until_waiting(server: ucrpc.Server, calls: int) -> None:
    gate: Any = server._plan._gate
    until(lambda: len(gate._queue) == calls)


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """No load lets the calls behind it pass."""
    monkeypatch.setattr(_ownership, "PATIENCE", 2 * PATIENCE)


TRAINER = """
import sys, numpy as np, ucrpc
state = {f"layers.{n}": np.empty(1 << 20, "int32") for n in range(int(sys.argv[2]))}
load = ucrpc.Channel(sys.argv[1], timeout=60, max_message=4 << 30).bind("test.Engine/load")
print("ready", flush=True)
for line in sys.stdin:
    for array in state.values():
        array.fill(int(line))
    load(step=int(line), state=state)
    print("loaded", flush=True)
"""


@KINDS
def test_no_token_of_100_streams_comes_from_two_versions(kind: str) -> None:
    """The model has 200 MiB in the long run. A trainer is killed while its load is being written."""
    layers, trainers = (50, 6) if os.environ.get("UCRPC_LONG") else (18, 2)
    seen: collections.Counter[frozenset[int]] = collections.Counter()
    refusals: list[str] = []
    is_over = threading.Event()

    async def consume(remote: Any) -> None:
        while not is_over.is_set():
            try:
                async with remote.tokens() as tokens:
                    async for token in tokens:
                        seen[frozenset(token)] += 1
                        if is_over.is_set():
                            return
            except ucrpc.Unavailable as error:
                refusals.append(error.message)
                await asyncio.sleep(0.1)

    async def consume_all(address: str) -> None:
        remote = ucrpc.AsyncChannel(address, timeout=PATIENCE).proxy(Engine, NAME)
        await asyncio.gather(*(consume(remote) for _ in range(100)))

    state = {f"layers.{n}": np.zeros(1 << 20, "int32") for n in range(layers)}
    with serving(kind, state) as (engine, _, server), ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        stack.callback(is_over.set)
        consumers = pool.submit(asyncio.run, consume_all(server.address))
        steps = itertools.count(1)
        # A kill can come too late to break its load off.
        for attempt in range(trainers + 10):
            if attempt >= trainers and refusals:
                break
            with start(sys.executable, "-c", TRAINER, server.address, str(layers)) as trainer:
                for step in itertools.islice(steps, 2):
                    print(step, file=trainer.process.stdin, flush=True)
                    trainer.line()
                    until(lambda: seen[frozenset({step})] >= 100 or consumers.done())  # noqa: B023
                print(step := next(steps), file=trainer.process.stdin, flush=True)
                until(lambda: engine._corner(0) == step)  # noqa: B023
            until(lambda: refusals or engine.step == step)  # noqa: B023
        is_over.set()
        consumers.result()
    assert [it for it in seen if len(it) > 1] == []
    assert refusals and all("has failed after it began to write" in it for it in refusals)


@KINDS
@pytest.mark.usefixtures("patient")
def test_a_load_waits_for_running_calls_and_new_ones_follow_it_in_order(kind: str) -> None:
    with serving(kind) as (engine, remote, server):
        calls = [ucrpc.future(remote.hold, "")]
        until(lambda: engine.begun)
        later: list[Any] = [(remote.load, 1, model(1)), (remote.read, "a"), (remote.read, "b")]
        for number, (method, *arguments) in enumerate(later):
            calls.append(ucrpc.future(method, *arguments))
            until_waiting(server, number + 1)
        engine.released.set()
        assert [it.result() for it in calls] == [{0}, None, {1}, {1}]
        assert engine.begun[:2] == ["hold", "load"] and (kind == "plain" or engine.begun[2:] == ["a", "b"])


@KINDS
@pytest.mark.usefixtures("patient")
def test_a_subscription_a_long_poll_and_a_silent_client_delay_no_load(kind: str) -> None:
    prompts: queue.Queue[int | None] = queue.Queue()
    with serving(kind) as (engine, remote, _):
        following = remote.follow()
        scores = remote.score(iter(prompts.get, None))
        prompts.put(0)
        assert next(following) == next(scores) == {0}
        polling = ucrpc.future(remote.poll, 0)
        until(lambda: {"poll", "follow"} <= {*engine.begun})

        for step in (1, 2):
            remote.load(step, model(step))
            prompts.put(0)
            assert next(following) == next(scores) == {step}
            assert polling.result() == {1}
        prompts.put(None)


@KINDS
@pytest.mark.usefixtures("patient")
def test_a_subscription_that_wakes_during_a_load_waits_for_it(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    begin_handler = Destination.begin_handler

    def wake_first(destination: Destination, call: Any) -> None:
        engine.state["layers.0"].fill(-1)
        engine.steps.put(0)
        until(lambda: kind == "async" or call.permit._gate._queue)
        engine.state["layers.0"].fill(1)
        begin_handler(destination, call)

    monkeypatch.setattr(Destination, "begin_handler", wake_first)
    with serving(kind) as (engine, remote, _):
        following = remote.follow()
        next(following)
        until(lambda: "follow" in engine.begun)
        remote.load(1, model(1))
        assert next(following) == {1}


@KINDS
def test_a_load_waits_for_a_stream_that_waits_in_the_middle_of_an_item(
    kind: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(_ownership, "PATIENCE", 0.3)
    with serving(kind) as (engine, remote, _):
        tokens = remote.straddle()
        until(lambda: engine.begun)
        loading = ucrpc.future(remote.load, 1, model(1))
        until(lambda: loading.done() or any("Engine/straddle" in it and "allow_loads" in it for it in caplog.messages))
        engine.released.set()
        assert (next(tokens), loading.result()) == ({0}, None)


@KINDS
@pytest.mark.usefixtures("patient")
def test_a_load_between_the_requests_for_one_answer_fails_that_call(kind: str) -> None:
    prompts: queue.Queue[int | None] = queue.Queue()
    with serving(kind) as (engine, remote, _), ThreadPoolExecutor(1) as pool:
        assert remote.total([0, 0]) == {0}
        total = pool.submit(remote.total, iter(prompts.get, None))
        prompts.put(0)
        until(lambda: len(engine.begun) == 3)
        remote.load(1, model(1))
        prompts.put(0)
        prompts.put(None)
        with pytest.raises(ucrpc.Unavailable, match=r"in the middle of the requests.*allow_loads"):
            total.result()


@KINDS
@pytest.mark.usefixtures("patient")
def test_an_interceptor_sees_the_version_of_its_handler(kind: str) -> None:
    seen: list[tuple[int, int]] = []

    @contextlib.contextmanager
    def note(method: str, cx: ucrpc.Context) -> Iterator[None]:
        before = engine.step
        yield
        if method.endswith("read"):
            seen.append((before, engine.step))

    with serving(kind, interceptors=[note]) as (engine, remote, server):
        calls = [ucrpc.future(remote.hold, "")]
        until(lambda: engine.begun)
        later: list[Any] = [(remote.load, 1, model(1)), (remote.read,)]
        for waiting, call in enumerate(later, 1):
            calls.append(ucrpc.future(*call))
            until_waiting(server, waiting)
        engine.released.set()
        assert [it.result() for it in calls] == [{0}, None, {1}] and seen == [(1, 1)]


@KINDS
def test_a_lock_in_an_interceptor_cannot_hold_up_a_load(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_ownership, "PATIENCE", 0.01)
    lock, is_locked, is_contended = asyncio.Lock(), asyncio.Event(), asyncio.Event()

    @contextlib.asynccontextmanager
    async def locking(method: str, cx: ucrpc.Context) -> AsyncIterator[None]:
        if "read" in method:
            is_contended.set()
        async with lock:
            is_locked.set()
            await is_contended.wait()
            yield

    with serving(kind, interceptors=[locking]) as (_, remote, _):
        loading = ucrpc.future(remote.load, 1, model(1))
        until(is_locked.is_set)
        assert (remote.read(), loading.result()) == ({1}, None)


def test_no_response_of_a_server_with_loads_refers_to_a_region() -> None:
    weights = ucrpc.Region(2 << 20).empty(1 << 20, "uint8")
    weights.fill(0)
    service = ucrpc.Service("test.Weights")

    @service.method(into=lambda: {"new": weights})
    def load(new: Array) -> None: ...

    @contextlib.contextmanager
    def overwrite(method: str, cx: ucrpc.Context) -> Iterator[None]:
        """Does what a load would do while the response is on its way."""
        weights.fill(0)
        yield
        weights.fill(1)

    @service.method
    def whole() -> Array:
        return weights

    @service.method
    def items() -> Iterator[Any]:
        for _ in range(30):
            weights.fill(0)
            yield ucrpc.Attached(None, weights)
            weights.fill(1)
            time.sleep(0.001)

    with ucrpc.Server(listen_address("tcp"), service, interceptors=[overwrite]) as server:
        channel: Any = ucrpc.Channel(server.address, timeout=PATIENCE)
        assert not channel.bind(whole)().any()
        assert not any(np.asarray(data).any() for _, data in channel.bind(items)().with_attachments())


@KINDS
@pytest.mark.usefixtures("patient")
def test_a_handler_may_call_its_own_server(kind: str) -> None:
    with serving(kind) as (engine, remote, server):
        holding = ucrpc.future(remote.hold, "read")
        until(lambda: engine.begun)
        loading = ucrpc.future(remote.load, 1, model(1))
        until_waiting(server, 1)
        engine.released.set()
        assert (holding.result(), loading.result()) == ({0}, None)

        assert remote.load_and_read(model(2)) == {2}
        assert remote.reload(allows=True) == {7}


@KINDS
@pytest.mark.usefixtures("patient")
def test_a_load_waits_for_the_handler_that_has_started_it(kind: str) -> None:
    with serving(kind) as (engine, remote, server):
        starting = ucrpc.future(remote.start_load)
        gate: Any = server._plan._gate
        until(lambda: gate._nested or gate._queue or engine.step)
        engine.released.set()
        assert (starting.result(), engine.loading.result(), remote.read()) == ({0}, None, {7})


@KINDS
def test_a_load_fails_if_its_own_handler_keeps_it_out(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_ownership, "PATIENCE", 0.01)
    with serving(kind) as (_, remote, _):
        with pytest.raises(ucrpc.FailedPrecondition, match=r"Engine/reload.*allow_loads"):
            remote.reload(allows=False)
        assert remote.read() == {0}


@KINDS
def test_the_handler_of_a_load_must_allow_its_own_loads_too(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(kind) as (engine, remote, _):
        assert remote.load_twice(model(1), allows=True) == {7}
        monkeypatch.setattr(_ownership, "PATIENCE", 0.01)
        with pytest.raises(ucrpc.FailedPrecondition, match=r"Engine/load_twice.*allow_loads"):
            remote.load_twice(model(2), allows=False)
        assert steps_in(engine.state) == {2}


def test_the_own_calls_of_a_load_run_while_all_workers_wait_for_it() -> None:
    with serving("plain") as (engine, remote, server):
        loading = ucrpc.future(remote.load_and_hold, model(1))
        until(lambda: engine.begun)
        reading = [ucrpc.future(remote.read) for _ in range(10)]
        until_waiting(server, 3)
        engine.released.set()
        assert (loading.result(), [it.result() for it in reading]) == ({1, 7}, [{7}] * 10)


def test_an_own_call_that_outlives_its_load_holds_up_no_waiting_call() -> None:
    service, own, proceeds, ends = ucrpc.Service("test.Own"), np.zeros(1), threading.Event(), threading.Event()
    begun, started = threading.Event(), []

    @service.method
    def read() -> float:
        return float(own[0])

    @service.method
    def upload() -> bool:
        begun.set()
        return ends.wait(PATIENCE)

    @service.method(into=lambda: {"page": own})
    def load(page: Array) -> None:
        assert proceeds.wait(PATIENCE)
        started.append(ucrpc.future(channel.bind(upload)))
        assert begun.wait(PATIENCE)

    with ucrpc.Server(listen_address("tcp"), service, workers=2) as server:
        channel = ucrpc.Channel(server.address, timeout=2 * PATIENCE)
        loading = ucrpc.future(channel.bind(load), np.ones(1))
        until(own.any)
        reading = ucrpc.future(channel.bind(read))
        until_waiting(server, 1)
        proceeds.set()
        assert (loading.result(), reading.result()) == (None, 1)
        ends.set()
        assert started[0].result()


def test_the_handler_of_a_load_does_not_go_on_while_its_own_load_runs() -> None:
    with serving("plain") as (_, remote, _), pytest.raises(ucrpc.Unavailable, match="wait for that call inside"):
        remote.load_and_start(model(1))


@KINDS
def test_calls_pass_a_load_that_waits_for_long(
    kind: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(_ownership, "PATIENCE", 0.01)
    with serving(kind) as (engine, remote, _):
        holding = ucrpc.future(remote.hold, "")
        until(lambda: engine.begun)
        loading = ucrpc.future(remote.load, 1, model(1))
        until(lambda: any("load is waiting for a call of test.Engine/hold" in it for it in caplog.messages))
        assert remote.read() == {0}
        engine.released.set()
        assert (holding.result(), loading.result()) == ({0}, None)


@KINDS
@pytest.mark.usefixtures("patient")
def test_a_load_that_gives_up_frees_the_calls_behind_it(kind: str) -> None:
    with serving(kind) as (engine, remote, server):
        holding = ucrpc.future(remote.hold, "")
        until(lambda: engine.begun)
        with pytest.raises(ucrpc.DeadlineExceeded):
            ucrpc.Channel(server.address, timeout=0.2).proxy(Engine, NAME).load(1, model(1))
        assert remote.read() == {0}
        engine.released.set()
        holding.result()


@KINDS
def test_a_broken_load_stops_all_services_and_the_health_check(kind: str) -> None:
    with serving(kind) as (_, remote, server), ucrpc.Channel(server.address, timeout=PATIENCE) as channel:
        damage(server.address)
        with pytest.raises(ucrpc.Unavailable, match="Engine/load has failed"):
            channel.call("test.Other/ping")
        assert get(server, "/readyz")[0] == 503

        remote.load(1, model(1))
        assert channel.call("test.Other/ping", b"a").message == b"a"
        assert get(server, "/readyz")[0] == 200


def test_servers_with_the_same_service_share_its_state() -> None:
    engine = Engine(model(0))
    service = ucrpc.Service.of(engine, NAME, into={"load": lambda: {"state": engine.state}})
    with ucrpc.Server(listen_address("tcp"), service) as first, ucrpc.Server(listen_address("tcp"), service) as second:
        damage(first.address)
        with pytest.raises(ucrpc.Unavailable, match="Engine/load has failed"):
            ucrpc.Channel(second.address, timeout=PATIENCE).proxy(Engine, NAME).read()
