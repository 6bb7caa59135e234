"""Whole models: calls in pieces, servers that receive in place, and large items of streams."""

import asyncio
import contextlib
import errno
import mmap
import os
import random
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from typing import Any

import ml_dtypes
import numpy as np
import pytest
from support import HERE, PATIENCE, listen_address, run, start, until
from test_cancellation import at_each_turn, eventually

import ucrpc
from ucrpc import _native
from ucrpc._arrays import _cursor
from ucrpc._arrays._dtypes import Array
from ucrpc._client import _binding
from ucrpc._payload import _chunked
from ucrpc._server import _chunked_calls, _runners

HUGE = 8 << 30
# More than the queue and the window of a stream hold.
STALLING = 12 << 20
KINDS = pytest.mark.parametrize("kind", ["plain", "workers", "async"])


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_binding, "_MAX_WHOLE_BYTES", 100_000)
    monkeypatch.setattr(_chunked_calls, "_MAX_INTERCEPTED_SNAPSHOT", 100_000)
    monkeypatch.setattr(_chunked, "_BATCH", 700_000)


class Store:
    def __init__(self) -> None:
        self.own: dict[str, Array] = {}
        self.loads = 0
        self.running = 0
        self.errors: list[BaseException] = []

    def load(self, state: dict[str, Array], step: int = 0) -> bool:
        self.loads += 1
        return all(state[name] is array for name, array in self.own.items())

    def weights(self) -> dict[str, Array]:
        return self.own

    def echo(self, value: Any) -> Any:
        return value

    @contextlib.contextmanager
    def _watch(self, method: str, cx: ucrpc.Context) -> Iterator[None]:
        self.running += 1
        try:
            yield
        except BaseException as error:
            self.errors.append(error)
            raise
        finally:
            self.running -= 1


class AsyncStore(Store):
    async def load(self, state: dict[str, Array], step: int = 0) -> bool:  # type: ignore[override]
        return super().load(state)

    async def weights(self) -> dict[str, Array]:  # type: ignore[override]
        return self.own

    async def echo(self, value: Any) -> Any:
        return value


@contextlib.contextmanager
def served(kind: str, transport: str = "tcp", **options: Any) -> Iterator[tuple[Store, Any, Any]]:
    """Gives the object, a channel and a proxy."""
    store = AsyncStore() if kind == "async" else Store()
    service = ucrpc.Service.of(store, "test.Store", into={"load": lambda: {"state": store.own}}, partial_into=True)
    options |= {"workers": int(kind == "workers"), "interceptors": [store._watch]}
    with ucrpc.Server(listen_address(transport), service, **options) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE, max_message=HUGE)
        yield store, channel, channel.proxy(Store, "test.Store")


def in_any_layout(chance: random.Random, shape: tuple[int, ...], dtype: Any) -> Array:
    if dtype == "int32" and chance.random() < 0.3:
        return np.zeros(shape, ">i4")
    return chance.choice([np.zeros(shape, dtype), np.zeros(shape, dtype, "F"), np.zeros((*shape, 2), dtype)[..., 0]])


def models(seed: int) -> list[dict[str, Array]]:
    """A model with tied arrays, and two empty ones like it. Each has its own order and layouts."""
    chance = random.Random(seed)
    shapes = [(), (0, 3), (7,), (3, 5), *([(1, 3, 70_001), (301, 401)] if seed % 2 else [])]
    forms = [(f"layers.{n}", it, chance.choice(["int8", "int32", ml_dtypes.bfloat16])) for n, it in enumerate(shapes)]
    made: list[dict[str, Array]] = []
    for _ in range(3):
        chance.shuffle(forms)
        model = {name: in_any_layout(chance, shape, dtype) for name, shape, dtype in forms}
        tied = model[f"layers.{len(shapes) - 1}"]
        made.append(model | {"head": chance.choice([tied, tied.view(), tied.copy() if made else tied])})

    for array in made[0].values():
        array[...] = np.random.default_rng([seed, array.size]).integers(1, 100, array.shape)
    return made


def are_equal(ours: dict[str, Array], theirs: dict[str, Array]) -> bool:
    return ours.keys() == theirs.keys() and all(np.array_equal(ours[name], theirs[name]) for name in ours)


@KINDS
@pytest.mark.parametrize("transport", ["tcp", "shm", "ucx"])
def test_models_of_any_layout_arrive_in_place_both_ways(kind: str, transport: str) -> None:
    with served(kind, transport) as (store, channel, remote):
        for seed in range(200 if os.environ.get("UCRPC_LONG") else 8):
            sent, store.own, into = models(seed)
            assert remote.load(sent) and are_equal(store.own, sent), seed

            result = channel.bind(remote.weights, into=into)()
            assert are_equal(into, sent) and are_equal(result, sent) and result["layers.2"] is into["layers.2"], seed

            echoed = ucrpc.future(remote.echo, [b"bytes", sent]).result()
            assert echoed[0] == b"bytes" and are_equal(echoed[1], sent), seed


def test_neither_process_holds_a_copy_of_the_model(transport: str) -> None:
    count, mebibytes, growth = ("10000", "5120", "512") if os.environ.get("UCRPC_LONG") else ("500", "192", "96")
    run(sys.executable, HERE / "whole_model.py", listen_address(transport), count, mebibytes, growth)


def test_a_description_in_pieces_has_no_limit_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_binding, "_MAX_WHOLE_ARRAYS", 10)
    monkeypatch.setattr("ucrpc._arrays._layout._MAX_TRAILER", 0)
    sent = [np.array(number) for number in range(3000)]
    with served("plain") as (_, _, remote):
        assert remote.echo(sent) == sent


@pytest.mark.parametrize("length", [4, 100_000])
def test_a_server_chooses_its_arrays_by_other_arguments(length: int) -> None:
    pages = np.zeros((4, length))
    service = ucrpc.Service("test.Cache", typed=True)

    @service.method(into=lambda ids, shift: {"kv": [pages[it + shift] for it in ids], "first": pages[0]})
    def put(first: Array, ids: bytes, kv: list[Array], other: Array, shift: int = 1) -> bool:
        assert ucrpc.context().metadata == {"tenant": "ada"} and ucrpc.context().arrays["other"] is other
        return all(it.base is pages for it in (first, *kv)) and bool((other == 9).all())

    with ucrpc.Server(listen_address("tcp"), service) as server:
        remote = ucrpc.Channel(server.address, timeout=PATIENCE).bind(put, metadata={"tenant": "ada"})
        one = np.ones(length)
        assert remote(one, bytes([2, 0]), [2 * one, 3 * one], 9 * one)
    assert (pages == [[1], [3], [0], [2]]).all()


@pytest.mark.parametrize("length", [4, STALLING])
def test_a_message_that_does_not_fit_writes_nothing(length: int) -> None:
    a = np.ones(length, "int8")
    with served("plain") as (store, channel, remote):
        store.own = {"a": np.zeros_like(a), "b": np.zeros(2)}
        for state, step, text in [
            ({"a": a}, 0, "names the array 'state.b'"),
            ({"a": a, "b": np.ones(3)}, 0, r"request has float64 with shape \(3,\)"),
            ({"a": a, "b": np.ones(2)}, "late", "'step' does not fit"),
        ]:
            with pytest.raises(ucrpc.InvalidArgument, match=text):
                remote.load(state, step)
        assert store.loads == 0 and not store.own["a"].any()

        with pytest.raises(ValueError, match="the response has float64"):
            channel.bind(remote.weights, into={"a": a, "b": np.ones(3)})()
        assert a.all() and remote.echo(1) == 1


@pytest.mark.parametrize("length", [4, 100_000])
def test_each_call_sees_the_arrays_of_into_as_they_are_then(length: int) -> None:
    with served("plain") as (store, channel, remote):
        into = {"a": np.zeros(length), "b": np.zeros(2)}
        pull = channel.bind(remote.weights, into=into)
        store.own = {"a": np.ones(length), "b": np.ones(2)}
        pull()
        earlier, into["a"], store.own["a"] = into["a"], np.zeros(length), np.full(length, 2.0)
        pull()
        assert (earlier == 1).all() and (into["a"] == 2).all()

        gone = weakref.ref(earlier)
        del earlier
        assert gone() is None and remote.load(into)
        into["a"].resize((2, length // 2), refcheck=False)
        with pytest.raises(ValueError, match=r"is float64 with shape \(2, "):
            pull()
        store.own["a"].flags.writeable = False
        with pytest.raises(ucrpc.Internal):
            remote.load({"a": np.ones(length), "b": np.ones(2)})
        assert (store.own["a"] == 2).all()


def test_a_future_copies_its_small_arguments_if_its_result_comes_in_pieces() -> None:
    with served("plain") as (_, channel, remote):
        sent, into = np.ones(3), np.zeros(3)
        # The call cannot leave while another owns the memory of its `into`.
        owner = _native.Claim([into], None)
        call = ucrpc.future(channel.bind(remote.echo, into={"result": into}), sent)
        sent[:] = 2
        owner.release()
        assert call.result().tolist() == [1, 1, 1]


def test_mistakes_in_a_servers_into_are_named() -> None:
    cases: Any = [({"lode": dict}, "among the methods"), ({"load": {}}, "function"), ({"load": lambda x: {}}, "'x'")]
    for into, text in cases:
        with pytest.raises(TypeError, match=text):
            ucrpc.Service.of(Store(), "test.Store", into=into)


def test_max_message_limits_both_directions_on_both_sides() -> None:
    limit = 1 << 20
    for whose, of_server, of_channel, for_request, for_response in [
        ("server", limit, 2 * limit, ucrpc.ResourceExhausted, ucrpc.Internal),
        ("channel", 2 * limit, limit, ucrpc.InvalidArgument, ucrpc.ResourceExhausted),
    ]:
        with served("plain", max_message=of_server) as (store, other, _):
            channel = ucrpc.Channel(other._settings.addresses, timeout=PATIENCE, max_message=of_channel)
            remote = channel.proxy(Store, "test.Store")
            store.own = {"a": np.ones(limit, "int8")}
            assert remote.load(channel.bind(remote.weights, into={"a": store.own["a"].copy()})())

            store.own = {"a": np.ones(limit + (64 << 10), "int8")}
            with pytest.raises(for_request, match=f"{whose}'s max_message"):
                remote.load(store.own)
            with pytest.raises(for_response, match=f"{whose}'s max_message"):
                channel.bind(remote.weights, into=store.own)()


def test_arrays_above_a_frame_name_the_remedy() -> None:
    with served("plain", max_message=HUGE) as (store, other, _):
        store.own = {"a": np.broadcast_to(np.int8(1), 1 << 40)}
        channel = ucrpc.Channel(other._settings.addresses, timeout=PATIENCE)
        with pytest.raises(ucrpc.Internal, match="both the channel and the server need a max_message"):
            channel.bind("test.Store/weights")()
        with pytest.raises(ucrpc.InvalidArgument, match="both the channel and the server need a max_message"):
            channel.bind("test.Store/echo")(value=store.own)


def announce(channel: Any, length: int) -> tuple[_native.Sender, Any]:
    """Begins to send an array, as a client of the test's own making."""
    sender, pieces = _native.pipe()
    sender.send(b'{"state":{"a":{"$array":"a"}}}\n[["a","int8",[%d]]]\n' % length).wait()
    return sender, channel._reopen().open("test.Store/load:pieces", pieces, None, None).wait()[0]


def failure(replies: _native.Receiver) -> ucrpc.RpcError:
    replies.ready().wait(PATIENCE)
    with pytest.raises(ucrpc.RpcError) as caught:
        replies.pop()
    return caught.value


@KINDS
def test_a_client_that_lies_or_stalls_fails_only_its_call(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with served(kind) as (store, channel, remote):
        for length, text in [(7, "goes on after"), (9, "ends before"), (1 << 50, "max_message")]:
            sender, replies = announce(channel, length)
            sender.send(bytes(8)).wait()
            sender.finish()
            assert text in failure(replies).message

        store.own = {"a": np.zeros(STALLING, "int8")}
        with monkeypatch.context() as patch:
            patch.setattr(_runners, "_STALL", 0.05)
            sender, replies = announce(channel, STALLING)
            assert "stalled" in failure(replies).message

            patch.setattr(_chunked_calls, "_MAX_SNAPSHOT", 0)
            unread, *_ = channel._reopen().open("test.Store/weights:pieces", b"{}", None, None, in_pieces=True).wait()
            until(lambda: len(store.errors) == 5)
            assert "stalled" in str(store.errors[-1])
            unread.close()
        assert store.loads == 0 and remote.echo(1) == 1


def test_async_handlers_share_a_limit_for_their_requests() -> None:
    with served("async") as (store, channel, _):
        for _ in range(2):
            store.errors.clear()
            calls = [announce(channel, 1000 << 20) for _ in range(3)]
            until(lambda: store.errors)
            for sender, _ in calls:
                sender.fail((errno.ECANCELED, "enough", []))
            until(lambda: len(store.errors) == 3)
            assert sum(isinstance(it, ucrpc.ResourceExhausted) for it in store.errors) == 1


@KINDS
def test_the_next_handler_does_not_change_a_result_that_is_leaving(kind: str) -> None:
    with served(kind) as (store, channel, remote):
        store.own = {"a": np.zeros(STALLING, "int8")}
        replies, *_ = channel._reopen().open("test.Store/weights:pieces", b"{}", None, None, in_pieces=True).wait()
        loading = ucrpc.future(remote.load, {"a": np.ones(STALLING, "int8")})
        with contextlib.suppress(TimeoutError):
            loading.result(0.2)

        pieces = list(ucrpc.Stream(replies, None, _native.Unread.read, None))
        assert b"".join(pieces[1:]).count(0) == STALLING and loading.result()


def test_a_handler_may_reuse_its_result_and_a_generator_its_item(transport: str) -> None:
    service = ucrpc.Service("test.Reuse")
    scratch = np.zeros(3 << 20, "int8")

    @service.method
    def filled(value: int) -> Array:
        scratch[:] = value
        return scratch

    @service.method
    def each() -> Iterator[Array]:
        yield from map(filled, range(8))

    with ucrpc.Server(listen_address(transport), service) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        calls = [ucrpc.future(channel.bind(filled), value) for value in range(16)]
        assert all((call.result() == value).all() for value, call in enumerate(calls))
        assert [(item.min(), item.max()) for item in channel.bind(each)()] == [(it, it) for it in range(8)]


def test_a_paused_reader_holds_few_large_items(transport: str) -> None:
    service = ucrpc.Service("test.Items")
    made: list[None] = []
    ended = threading.Event()

    @service.method
    def items() -> Iterator[Array]:
        try:
            while True:
                made.append(None)
                yield np.zeros(4 << 20, "int8")
        finally:
            ended.set()

    with ucrpc.Server(listen_address(transport), service) as server:
        with ucrpc.Channel(server.address, timeout=PATIENCE).bind(items)():
            until(lambda: len(made) >= 2)
            time.sleep(0.2)
            assert len(made) <= 3
        assert ended.wait(PATIENCE)


def test_a_stream_that_is_cancelled_before_it_opens_ends() -> None:
    service = ucrpc.Service("test.Late", typed=True)
    started = threading.Event()
    ended = threading.Event()

    def endless() -> Iterator[int]:
        try:
            yield from iter(int, 1)
        finally:
            ended.set()

    @service.method
    def late() -> Iterator[int]:
        started.set()
        until(lambda: ucrpc.context().cancelled)
        return endless()

    async def main(address: str) -> None:
        stream = ucrpc.AsyncChannel(address, timeout=None).bind(late)()
        reading = asyncio.ensure_future(anext(stream, None))
        await eventually(started.is_set)
        await stream.aclose()
        await reading

    with ucrpc.Server(listen_address("tcp"), service) as server:
        asyncio.run(main(server.address))
        assert ended.wait(PATIENCE)


@KINDS
def test_a_call_in_pieces_can_be_cancelled_at_each_turn(kind: str) -> None:
    sent = np.arange(100_000)

    async def main(addresses: list[str]) -> None:
        channel = ucrpc.AsyncChannel(addresses, timeout=None)
        await channel.connect()
        remote = channel.proxy(AsyncStore, "test.Store")
        result = await at_each_turn(lambda: remote.echo(sent), lambda: eventually(lambda: store.running == 0))
        assert np.array_equal(result, sent)

    with served(kind) as (store, channel, _):
        asyncio.run(main(channel._settings.addresses))
        assert not any("stalled" in str(error) for error in store.errors)


def test_pieces_that_wait_keep_their_bytes_when_their_transfer_is_interrupted() -> None:
    state = {str(it): np.random.default_rng(it).integers(1, 100, it, "int8") for it in (700_000, 0, 3, 900_000)}
    expected = b"".join(it.tobytes() for it in state.values())
    sender, pieces = _native.pipe()
    lending = sender.lend_pieces(next(_cursor.walk(_native.Spans(state), len(expected))), None)
    with pytest.raises(TimeoutError):
        lending.wait(0.01)
    for array in state.values():
        array.fill(0)

    sender.finish()
    assert b"".join(ucrpc.Stream(pieces, None, _native.Unread.read, None)) == expected


@KINDS
@pytest.mark.parametrize("transport", ["tcp", "shm"])
def test_a_result_keeps_its_bytes_if_it_changes_as_soon_as_its_call_ends(kind: str, transport: str) -> None:
    @contextlib.contextmanager
    def then_clear(method: str, cx: ucrpc.Context) -> Iterator[None]:
        yield
        store.own["a"].fill(0)

    store = AsyncStore() if kind == "async" else Store()
    options: Any = {"workers": int(kind == "workers"), "interceptors": [then_clear]}
    with ucrpc.Server(listen_address(transport), ucrpc.Service.of(store, "test.Store"), **options) as server:
        remote = ucrpc.Channel(server.address, timeout=PATIENCE, max_message=HUGE).proxy(Store, "test.Store")
        # The last batch has one byte, a few pieces, or more than the window of a stream.
        for size in 700_001, 1_300_000, 2_099_999, STALLING:
            store.own = {"a": np.ones(size, "int8")}
            assert remote.weights()["a"].all()


def test_the_channels_timeout_ends_a_transfer_and_frees_its_memory() -> None:
    service = ucrpc.Service("test.Stuck", typed=True)
    released = threading.Event()

    def choose() -> dict[str, Array]:
        released.wait(PATIENCE)
        return {}

    @service.method(into=choose)
    def load(data: Any) -> None:
        pass

    with ucrpc.Server(listen_address("tcp"), service) as server:
        with mmap.mmap(-1, STALLING) as memory, pytest.raises(ucrpc.DeadlineExceeded) as kept:
            ucrpc.Channel(server.address, timeout=0.3).bind(load)(memory)
        released.set()
    assert kept.value.__traceback__


WITHOUT_PIECES = """
import sys, ucrpc
service = ucrpc.Service("test.Store", typed=False)

@service.method
def echo(value):
    return value

with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
    print(server.address, flush=True)
    sys.stdin.read()
"""


def test_a_server_without_pieces_gets_whole_messages() -> None:
    with start(sys.executable, "-c", WITHOUT_PIECES) as child:
        channel = ucrpc.Channel(child.address, timeout=PATIENCE, max_message=HUGE)
        for sent in (np.arange(3), np.arange(100_000)):
            remote = channel.proxy(Store, "test.Store")
            assert np.array_equal(remote.echo(remote.echo(sent)), sent)


ECHOES = """
import sys, numpy, ucrpc._client._binding
ucrpc._client._binding._MAX_WHOLE_BYTES = 0
service = ucrpc.Service("test.Echo", typed=True)

@service.method
def echo(x: numpy.ndarray) -> numpy.ndarray:
    assert ucrpc.context().metadata == {}
    return x

if sys.argv[1:]:
    sent = numpy.arange(4_000_001)
    assert numpy.array_equal(ucrpc.Channel(sys.argv[1], timeout=60).bind(echo)(sent), sent)
else:
    with ucrpc.Server("ucx://127.0.0.1:0", service) as server:
        print(server.address, flush=True)
        sys.stdin.read()
"""


def test_pieces_travel_between_processes_over_ucx() -> None:
    with start(sys.executable, "-c", ECHOES) as child:
        run(sys.executable, "-c", ECHOES, child.address)


def test_a_handler_that_raises_unimplemented_runs_once() -> None:
    service = ucrpc.Service("test.Refusing", typed=True)
    runs: list[None] = []

    @service.method
    def refuse() -> bytes:
        runs.append(None)
        raise ucrpc.Unimplemented("not yet")

    with ucrpc.Server(listen_address("tcp"), service) as server, pytest.raises(ucrpc.Unimplemented, match="not yet"):
        ucrpc.Channel(server.address, timeout=PATIENCE, max_message=HUGE).bind(refuse)()
    assert len(runs) == 1
