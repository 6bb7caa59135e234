"""Memory that a call receives into has one owner, and the manual's engine never reports a mixture of two models."""

import asyncio
import concurrent.futures
import contextlib
import functools
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest
from support import IS_PORTABLE, PATIENCE, listen_address, start_script, until
from test_cancellation import eventually
from test_manual import blocks

import ucrpc
from ucrpc import _native
from ucrpc._arrays._dtypes import Array
from ucrpc._codec import _values
from ucrpc._core._reactor import finish
from ucrpc._payload import _chunked, _ownership

SEEDS = range(30 if os.environ.get("UCRPC_LONG") else 1)
NAME = "test.Engine"

pytestmark = pytest.mark.usefixtures("size")


def definitions_of_the_manual() -> dict[str, Any]:
    [program] = [it for it in blocks("docs/python.md", "python") if "class Engine:" in it and "exact_into" in it]
    names: dict[str, Any] = {}
    exec(program.partition("\nengine = ")[0], names)
    return names


def model(step: int, dtype: str = "int32") -> dict[str, Array]:
    return {f"layers.{n}": np.full(30_000, step, dtype) for n in range(6)}


def placed(state: dict[str, Array]) -> dict[str, Array]:
    """`device_tensors.py` replaces this, and draws a device for each array."""
    return state


def steps_in(state: dict[str, Array]) -> set[int]:
    # The stand-in for CUDA has no kernels for reductions.
    on_host = [it.cpu() if hasattr(it, "cpu") else it for it in state.values()]
    return {int(value) for array in on_host for value in (array.min(), array.max())}


ManualEngine: Any = definitions_of_the_manual()["Engine"]


class Engine(ManualEngine):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__()
        self.state = placed(model(0))
        self.mixtures: list[tuple[int, set[int]]] = []

    def _check(self, step: int) -> None:
        if (found := steps_in(self.state)) != {step}:
            self.mixtures.append((step, found))

    def load(self, step: int, state: dict[str, Array]) -> None:
        time.sleep(step % 3 / 1000)
        self._check(step)
        super().load(step, state)

    def read(self) -> tuple[int, dict[str, Array]]:
        return self.step, super().weights()


class AsyncReader(Engine):
    async def read(self) -> tuple[int, dict[str, Array]]:  # type: ignore[override]
        return super().read()


class AsyncEngine(AsyncReader):
    async def load(self, step: int, state: dict[str, Array]) -> None:  # type: ignore[override]
        await asyncio.sleep(step % 3 / 1000)
        self._check(step)
        ManualEngine.load(self, step, state)


SERVERS = {"plain": (Engine, 0), "workers": (Engine, 4), "mixed": (AsyncReader, 4), "async": (AsyncEngine, 0)}


async def break_off(channel: Any, step: int) -> None:
    """A load that ends in the middle of its arrays, however long it has waited."""
    message, arrays = _values.encode({"step": step, "state": model(step)})
    head = b"%b\n%b\n" % (message, _native.describe(arrays).encode())
    sender, pieces = _native.pipe()
    await finish(sender.send([head, *list(arrays.values())[:3]]))
    sender.finish()

    with pytest.raises(ucrpc.InvalidArgument, match="ends before"):
        replies, *_ = await finish(channel._reopen().open(f"{NAME}/load:pieces", pieces, None, None))
        await finish(replies.ready())
        replies.pop()


async def read(remote: Any) -> None:
    with contextlib.suppress(ucrpc.Unavailable):
        step, state = await remote.read()
        assert steps_in(state) == {step}


async def act(chance: random.Random, channel: Any, step: int) -> None:
    """One drawn call, which may not fit, break off, time out or be cancelled."""
    await asyncio.sleep(chance.random() * 0.02)
    timeout = chance.choice([PATIENCE, PATIENCE, chance.random() * 0.03])
    remote = channel.proxy(Engine, NAME, timeout=timeout)
    calls: list[Callable[[], Any]] = [lambda: remote.load(step, placed(model(step)))] * 4
    calls += [lambda: remote.load(step, model(step, "int64")), lambda: break_off(channel, step)]
    calls.append(lambda: read(remote))
    call = asyncio.ensure_future(chance.choice(calls)())
    if chance.random() < 0.3:
        asyncio.get_running_loop().call_later(chance.random() * 0.03, call.cancel)

    # A busy server refuses a call that has waited for most of its timeout.
    shed = [ucrpc.ResourceExhausted] if timeout < PATIENCE else []
    with contextlib.suppress(asyncio.CancelledError, ucrpc.DeadlineExceeded, ucrpc.InvalidArgument, *shed):
        await call
    await read(channel.proxy(Engine, NAME))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("is_guarded", [False, True], ids=["manual", "with a lock"])
@pytest.mark.parametrize("kind", SERVERS)
def test_an_engine_has_the_tensors_of_the_step_that_it_reports(
    kind: str, is_guarded: bool, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_chunked, "_BATCH", 100_000)
    overlap_loads(kind, is_guarded, seed, "tcp" if IS_PORTABLE else ["tcp", "shm", "ucx"][seed % 3])


def overlap_loads(kind: str, is_guarded: bool, seed: int, transport: str) -> None:
    """`is_guarded` adds an interceptor with a lock, which must not deadlock with the server's own exclusion."""
    make, workers = SERVERS[kind]
    engine = make()
    service = ucrpc.Service.of(engine, NAME, into={"load": lambda: {"state": engine.state}})

    async def main(address: str) -> None:
        channels = [ucrpc.AsyncChannel(address, timeout=PATIENCE) for _ in range(3)]
        await asyncio.gather(*(it.connect() for it in channels))
        remote = channels[0].proxy(AsyncEngine, NAME)
        for first in range(10, 40, 10):
            chances = {step: random.Random(f"{seed} {step}") for step in range(first, first + 8)}
            await asyncio.gather(*(act(it, it.choice(channels), step) for step, it in chances.items()))

            await remote.load(first + 9, placed(model(first + 9)))

    lock = asyncio.Lock()
    interceptors = [lambda method, cx: lock] if is_guarded else []
    address = listen_address(transport)
    with ucrpc.Server(address, service, workers=workers, interceptors=interceptors) as server:
        asyncio.run(main(server.address))
    assert not engine.mixtures
    assert engine.step is None or steps_in(engine.state) == {engine.step}


@pytest.mark.parametrize("kind", SERVERS)
def test_the_manuals_engine_keeps_serving_after_a_load_that_does_not_fit(kind: str) -> None:
    make, workers = SERVERS[kind]
    engine = make()
    service = ucrpc.Service.of(engine, NAME, into={"load": lambda: {"state": engine.state}}, exact_into=True)
    with ucrpc.Server(listen_address("tcp"), service, workers=workers) as server:
        remote = ucrpc.Channel(server.address, timeout=PATIENCE).proxy(Engine, NAME)
        remote.load(1, model(1))
        with pytest.raises(ucrpc.InvalidArgument, match="int64"):
            remote.load(2, model(2, "int64"))
        with pytest.raises(ucrpc.InvalidArgument, match="no place for 1 of the arrays in 'state', such as 'bias'"):
            remote.load(3, model(3) | {"bias": np.ones(1)})
        with pytest.raises(ucrpc.InvalidArgument, match="'state' does not fit its annotation"):
            remote.load(3, model(3) | {"_extra_state": None})  # type: ignore[arg-type]
        step, state = remote.read()
        assert steps_in(state) == {step} == {1}

        asyncio.run(break_off(ucrpc.AsyncChannel(server.address, timeout=PATIENCE), 4))
        with pytest.raises(ucrpc.Unavailable):
            remote.read()


def any_view(chance: random.Random, memory: Array) -> Array:
    view = memory.view(chance.choice(["int8", "int16", "int64"]))
    view = view.reshape(chance.choice([(-1,), (4, -1), (6, 2, -1), (3, 4, 2, -1)]))
    for axis, length in enumerate(view.shape):
        first = chance.randrange(length)
        part = slice(first, first + chance.choice([0, *[1, 2, length] * 9]), chance.choice([1, 1, 2, 3]))
        view = view[(slice(None),) * axis + (part,)]
        view = np.flip(view, axis) if chance.random() < 0.2 else view
    return view.T if chance.random() < 0.3 else view


@pytest.mark.parametrize("seed", SEEDS)
def test_a_claim_waits_exactly_for_earlier_ones_with_a_common_byte(seed: int) -> None:
    chance = random.Random(seed)
    memory = np.zeros(24 * 8 * 3, "int8")
    claims: list[tuple[_native.Claim, list[Array]]] = []
    seen = set()
    for _ in range(1000):
        if len(claims) > chance.randrange(8):
            claims.pop(chance.randrange(len(claims)))[0].release()
        views = [any_view(chance, memory) for _ in range(chance.randrange(3))]
        claims.append((_native.Claim(views, None), views))

        for place, (claim, ours) in enumerate(claims):
            must_wait = any(np.shares_memory(a, b) for _, theirs in claims[:place] for a in ours for b in theirs)
            assert claim.is_waiting == must_wait
            seen.add(must_wait)
    for claim, _ in claims:
        claim.release()
    assert seen == {True, False}


class Cache:
    """Its pages are interleaved. `put` holds its pages until the test lets it go, and may fill them from `source`."""

    def __init__(self) -> None:
        self.pages = np.zeros((3, 4, 20_000))
        self.chosen: list[int] = []
        self.entered: list[int] = []
        self.released = threading.Event()
        self.source: Any = None

    def _into(self, page: int) -> dict[str, Array]:
        self.chosen.append(page)
        return {"kv": self.pages[:, page]}

    def put(self, page: int, kv: Array) -> int:
        self.entered.append(page)
        assert self.released.wait(PATIENCE)
        if self.source is not None:
            self.source.bind("test.Source/full", into={"result": kv})(value=kv[0, 0] + 10)
        return int(kv.max())


class AsyncCache(Cache):
    async def _into(self, page: int) -> dict[str, Array]:  # type: ignore[override]
        await asyncio.sleep(0)
        return super()._into(page)

    async def put(self, page: int, kv: Array) -> int:  # type: ignore[override]
        return await asyncio.to_thread(super().put, page, kv)


def page_of(value: float) -> Array:
    return np.full((3, 20_000), float(value))


@pytest.fixture(params=[Cache, AsyncCache])
def cache(request: pytest.FixtureRequest) -> Iterator[tuple[Cache, Any]]:
    cache = request.param()
    service = ucrpc.Service.of(cache, "test.Cache", into={"put": cache._into}, partial_into=True)
    with ucrpc.Server(listen_address("tcp"), service, workers=4) as server:
        yield cache, ucrpc.Channel(server.address, timeout=PATIENCE)
        cache.released.set()


class Source:
    def __init__(self) -> None:
        self.asked: list[float] = []
        self.released = threading.Event()

    def full(self, value: float) -> Array:
        self.asked.append(value)
        assert self.released.wait(PATIENCE)
        return page_of(value)


@pytest.fixture
def source() -> Iterator[tuple[Source, ucrpc.Channel]]:
    source = Source()
    with ucrpc.Server(listen_address("tcp"), ucrpc.Service.of(source, "test.Source"), workers=4) as server:
        yield source, ucrpc.Channel(server.address, timeout=PATIENCE)
        source.released.set()


def test_other_pages_stay_concurrent_and_a_call_that_is_over_never_writes(cache: tuple[Cache, Any]) -> None:
    held, channel = cache
    put = channel.proxy(Cache, "test.Cache").put
    owners = [ucrpc.future(put, page, page_of(page + 1)) for page in range(2)]
    until(lambda: len(held.entered) == 2)

    with pytest.raises(ucrpc.DeadlineExceeded):
        channel.bind(put, timeout=0.1)(0, page_of(7))

    async def give_up() -> None:
        before = len(held.chosen)
        other: Any = ucrpc.AsyncChannel(channel._settings.addresses, timeout=None)
        call = asyncio.ensure_future(other.bind(put)(1, page_of(8)))
        await eventually(lambda: 1 in held.chosen[before:])
        call.cancel()
        await asyncio.wait([call])

    asyncio.run(give_up())
    # These need the other two workers, which the calls that are over must give back.
    owners += [ucrpc.future(put, page, page_of(page + 1)) for page in range(2, 4)]
    until(lambda: len(held.entered) == 4)
    held.released.set()
    assert [it.result() for it in owners] == [1, 2, 3, 4]
    assert put(0, page_of(5)) == 5


def test_a_handlers_calls_share_its_memory_while_others_wait(
    cache: tuple[Cache, Any], source: tuple[Source, Any]
) -> None:
    held, channel = cache
    source[0].released.set()
    held.source = source[1]
    calls = [ucrpc.future(channel.proxy(Cache, "test.Cache").put, 0, page_of(value)) for value in range(3)]
    until(lambda: len(held.chosen) == 3)
    held.released.set()
    assert [it.result() for it in calls] == [10, 11, 12]


def test_the_calls_of_clients_take_turns(source: tuple[Source, ucrpc.Channel]) -> None:
    served, channel = source
    pages = np.zeros((3, 2, 20_000))
    full = channel.proxy(Source, "test.Source", into={"result": pages[:, 0]}).full
    calls = [ucrpc.future(full, value) for value in (1, 2)]
    calls.append(ucrpc.future(channel.bind(full, into={"result": pages[:, 1]}), 3))
    until(lambda: len(served.asked) == 2)

    hurried = ucrpc.AsyncChannel(channel._settings.addresses, timeout=0.05)
    into = {"result": pages[1]}
    late: Any
    for late in (
        lambda: channel.bind(full, timeout=0.05)(4),
        lambda: channel.call("test.Source/full", b"{}", into=into, timeout=0.05),
        lambda: asyncio.run(hurried.call("test.Source/full", b"{}", into=into)),
        lambda: channel._upload("test.Source/full", iter([]), {"into": into, "timeout": 0.05}),
    ):
        with pytest.raises(ucrpc.DeadlineExceeded, match="another call has owned") as caught:
            late()
        assert caught.value.did_not_run
    assert sorted(served.asked) == [1, 3]

    served.released.set()
    for call in calls:
        call.result()
    assert (pages[:, 0] == 2).all() and (pages[:, 1] == 3).all()


@pytest.mark.parametrize("workers", [0, 1])
def test_a_call_that_expires_during_into_writes_nothing(workers: int) -> None:
    own = page_of(0)
    written: list[bool] = []
    service = ucrpc.Service("test.Late", typed=True)

    def choose() -> dict[str, Array]:
        until(lambda: ucrpc.context().cancelled)
        return {"page": own}

    @service.method(into=choose)
    def load(page: Array) -> None:
        pass

    @contextlib.contextmanager
    def watch(method: str, cx: ucrpc.Context) -> Iterator[None]:
        try:
            yield
        finally:
            written.append(cx.has_written)

    with ucrpc.Server(listen_address("tcp"), service, workers=workers, interceptors=[watch]) as server:
        remote = ucrpc.Channel(server.address, timeout=0.1).bind(load)
        # On a busy machine, a call can expire before it reaches the interceptor.
        while not written:
            with pytest.raises(ucrpc.DeadlineExceeded):
                remote(page_of(1))
    assert not any(written) and not own.any()


class Relay:
    """`load` has more to put into its arrays, and gets that in the way that `fetch` takes."""

    def __init__(self) -> None:
        self.own = page_of(0)
        self.fetch: Callable[[], object] = lambda: None

    def load(self, page: Array) -> float:
        with ucrpc.context().allow_loads():
            self.fetch()
        return float(page.max())

    def store(self, page: Array) -> None:
        assert ucrpc.context().metadata == {}

    def full(self) -> Array:
        return page_of(2)

    def forward(self) -> Array:
        with ucrpc.context().allow_loads():
            self.fetch()
        return page_of(3)


@contextlib.contextmanager
def relayed(transport: str = "tcp") -> Iterator[tuple[Relay, Any, Any]]:
    relay = Relay()
    into = dict.fromkeys(["load", "store"], lambda: {"page": relay.own})
    with ucrpc.Server(listen_address(transport), ucrpc.Service.of(relay, "test.Relay", into=into), workers=4) as server:
        channel = ucrpc.Channel(server.address.replace("127.0.0.1", "localhost"), timeout=PATIENCE)
        yield relay, channel, channel.proxy(Relay, "test.Relay")


@pytest.mark.parametrize("transport", ["tcp", "shm", "mem"])
def test_a_call_to_the_own_process_shares_the_memory_of_its_caller(transport: str) -> None:
    with relayed(transport) as (relay, channel, remote):
        into = {"result": relay.own}
        for fetch in (functools.partial(remote.store, page_of(2)), channel.bind(remote.full, into=into)):
            relay.fetch = fetch
            assert remote.load(page_of(1)) == 2
            # The client owns the memory here, and the handler between has no `into`.
            assert (channel.bind(remote.forward, into=into)() == 3).all()


def test_a_claim_is_not_named_to_other_processes() -> None:
    source = """
    import sys, ucrpc
    service = ucrpc.Service("test.Other")

    @service.raw
    def keys(message, cx):
        cx.send({"x": bytes(1)})
        return b" ".join(key for key, _ in cx._request.metadata)

    with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
        print(server.address)
        sys.stdin.read()
    """
    with start_script(source) as child, relayed():
        channel = ucrpc.Channel(child.address, timeout=PATIENCE)
        assert channel.call("test.Other/keys", metadata={"a": "b"}, into={"x": bytearray(1)}).message == b"a"


def test_a_handlers_pool_shares_its_memory_after_one_wait(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with relayed() as (relay, channel, remote), concurrent.futures.ThreadPoolExecutor(1) as pool:
        fill = channel.bind(remote.full, into={"result": relay.own})
        relay.fetch = lambda: pool.submit(fill).result(PATIENCE / 4)
        for patience in (0.01, PATIENCE):
            monkeypatch.setattr(_ownership, "PATIENCE", patience)
            assert remote.load(page_of(1)) == 2
    assert sum("running handler of test.Relay/load" in it for it in caplog.messages) == 1


def test_other_calls_wait_for_a_running_handler(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    claims: list[int | None] = []
    released = threading.Event()

    def hold() -> None:
        claims.append(ucrpc.context()._request.claim)
        assert released.wait(PATIENCE)

    with relayed() as (relay, channel, remote), concurrent.futures.ThreadPoolExecutor(1) as pool:
        relay.fetch = hold
        loading = ucrpc.future(remote.load, page_of(1))
        until(lambda: claims)
        fill = channel.bind(remote.full, into={"result": relay.own})

        # No handler has started the main thread, and the claim in this request is of another process.
        monkeypatch.setattr(_ownership, "PATIENCE", 0.01)
        with pytest.raises(ucrpc.DeadlineExceeded, match="another call has owned"):
            channel.bind(fill, timeout=0.1)()
        foreign = channel.bind(remote.store, metadata={"ucrpc-claim": f"{0:016x}.{claims[0]}"})
        calls = [ucrpc.future(foreign, page_of(2))]
        until(lambda: any("test.Relay/store is waiting" in it for it in caplog.messages))

        # This handler returns without the thread's call.
        monkeypatch.setattr(_ownership, "PATIENCE", PATIENCE)
        calls.append(pool.submit(ucrpc.future, fill).result())
        released.set()
        assert loading.result() == 1
        for call in calls:
            call.result()
    assert not any("running handler" in it for it in caplog.messages)
