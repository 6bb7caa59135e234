"""Services without a `.proto` file."""

import asyncio
import json
import pickle
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, assert_type

import numpy as np
import pytest
from numpy.typing import NDArray
from support import PATIENCE

import ucrpc
from ucrpc import _native
from ucrpc._codec import _json
from ucrpc._payload._options import CALL_OPTIONS, Prepared

service = ucrpc.Service("test.Json", typed=False)


@service.method
def identity(value: Any) -> Any:
    return value


@service.method
def tied(x: Any) -> Any:
    return {"wte": x, "lm_head": x}


@service.method
async def scale(x: NDArray[np.float32], by: float = 2, *, label: str | None = None) -> NDArray[np.float32]:
    x *= by
    return x


@service.method
def rows(x: NDArray[Any]) -> Iterator[dict[str, Any]]:
    for number, row in enumerate(x):
        yield {"number": number, "row": row, "text": "a\nb"}


@service.method
async def words(text: str) -> AsyncIterator[str]:
    for word in text.split():
        yield word


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
        yield server.address


@pytest.fixture
def channel(address: str) -> ucrpc.Channel:
    return ucrpc.Channel(address, timeout=PATIENCE)


def test_values_come_back(channel: ucrpc.Channel) -> None:
    remote: Any = channel.bind(identity)
    value: Any
    for value in (None, True, 1 << 70, float("inf"), 'é"$array"', b"\0\xff", b"", [1, {"$": [b"x", b"y"]}], {}):
        assert remote(value) == value
    assert remote((np.float32(1.5), np.int64(2), np.True_)) == [1.5, 2, True]
    x = np.arange(3)
    nested = remote({"$1": x, "deep": [x, x[:1], {"z": np.ones((2, 0))}]})
    assert [it.tolist() for it in (nested["$1"], *nested["deep"][:2])] == [[0, 1, 2], [0, 1, 2], [0]]
    assert nested["deep"][2]["z"].shape == (2, 0)


def test_integers_of_every_length_are_written_as_json_writes_them() -> None:
    edges = [base**power + step for base in (2, 10) for power in range(66) for step in (-1, 0)]
    for number in [*edges, *(-it for it in edges)]:
        value = [[number], [7, number, 8], [number, True, 1], [number, [number], 2.5], []]
        assert _json.encode(value)[0].decode() == json.dumps(value, separators=(",", ":"))


@pytest.mark.parametrize("shape", [2, 4, 1 << 62])
def test_a_description_of_another_length_fails_the_call(channel: ucrpc.Channel, shape: int) -> None:
    prepared = Prepared({"send": {"value": b"abc"}}, CALL_OPTIONS)
    prepared.metadata = [(b"ucrpc-arrays", b'[["value","uint8",[%d]]]' % shape)]
    with pytest.raises(ucrpc.InvalidArgument, match=f"described as {shape} bytes"):
        channel._reopen().call("test.Json/identity", b'{"value":1}', prepared, None).wait()


def test_many_short_bytes_come_back(channel: Any) -> None:
    hashes = [number.to_bytes(32) for number in range(2000)]
    assert channel.bind(identity)(hashes) == hashes


@pytest.mark.parametrize("length", [4, 100_000])
def test_into_names_nested_and_tied_arrays_by_their_paths(channel: Any, length: int) -> None:
    x = np.arange(length)
    into = {name: np.zeros_like(x) for name in ("kv.1.a.b", "kv.0")}
    result = channel.bind(identity, into=into)({"kv": [x, {"a.b": -x}]})
    assert result["kv"][0] is into["kv.0"] and (into["kv.0"] == x).all() and (into["kv.1.a.b"] == -x).all()

    into = {name: np.zeros_like(x) for name in ("wte", "lm_head")}
    channel.bind(tied, into=into)(x)
    assert all((it == x).all() for it in into.values())

    with pytest.raises(ValueError, match=r"into names the array .* several at that path"):
        channel.bind(identity, into={"a.b.c": x})({"a": {"b.c": x + 1}, "a.b": {"c": x + 2}})


@pytest.mark.parametrize(
    ("keys", "example"),
    [
        (["_orig_mod.a.bias", "_orig_mod.b.weight", "_orig_mod.a.weight"], "state._orig_mod.a.weight"),
        (["b.weight", "a.base_layer.bias", "a.base_layer.weight"], "state.a.base_layer.weight"),
        (["b.weight", "c"], "state.c"),
        (["b.weight"], "state.b.weight"),
        (["c" * 100_000], "state." + "c" * 194),
    ],
    ids=["compiled", "lora", "renamed", "absent", "long"],
)
def test_the_error_for_a_missing_path_shows_a_similar_one(keys: list[str], example: str, size: None) -> None:
    own = {"a.weight": np.zeros(2), "b.weight": np.zeros(2)}
    loading = ucrpc.Service("test.Paths", typed=True)

    @loading.method(into=lambda: {"state": own})
    def load(state: dict[str, NDArray[Any]]) -> None:
        pass

    with ucrpc.Server("tcp://127.0.0.1:0", loading) as server, pytest.raises(ucrpc.InvalidArgument) as caught:
        ucrpc.Channel(server.address, timeout=PATIENCE).bind(load)({key: np.ones(2) for key in keys})
    assert f"'state.a.weight', but the request has none at that path: it has, for example, {example!r}" in str(
        caught.value
    )


def test_the_error_for_a_missing_name_picks_a_similar_one_of_many(channel: Any) -> None:
    state = {f"layer.{it}.weight": np.ones(2) for it in range(300)}
    with pytest.raises(ValueError, match=r"for example, 'layer\.299\.weight'"):
        channel.bind(identity, into={"layer.299.wieght": np.zeros(2)})(state)


def test_bound_functions_have_the_types_of_their_originals(channel: ucrpc.Channel, address: str) -> None:
    x = np.ones(3, np.float32)
    assert assert_type(channel.bind(scale)(x, by=3), NDArray[np.float32]).tolist() == [3, 3, 3]
    assert channel.bind("test.Json/scale")(x=x, label=None).tolist() == [2, 2, 2]
    assert channel.bind(scale, into={"result": x})(x) is x and x[0] == 2
    assert list(assert_type(channel.bind(words)("a b"), ucrpc.Stream[str])) == ["a", "b"]
    remote_rows: Any = channel.bind(rows)
    assert [item["row"].tolist() for item in remote_rows(np.eye(2))] == [[1, 0], [0, 1]]
    assert next(rows(np.eye(1)))["number"] == 0

    async def main() -> None:
        channel = ucrpc.AsyncChannel(address, timeout=PATIENCE)
        assert assert_type(await channel.bind(scale)(x), NDArray[np.float32])[0] == 4
        assert [assert_type(word, str) async for word in channel.bind(words)("a b")] == ["a", "b"]

    asyncio.run(main())


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({}, "'x' is missing"),
        ({"x": np.ones(1, "f4"), "y": 1}, "no parameter 'y'"),
        ({"x": [1.0]}, "'x' must be .*, not list"),
        ({"x": np.ones(1)}, "not an array of float64"),
        ({"x": np.ones(1, "f4"), "by": "2"}, "'by' must be float, not str"),
        ({"x": np.ones(1, "f4"), "label": 2}, "'label' must be"),
    ],
)
def test_arguments_that_do_not_fit_fail_the_call(channel: ucrpc.Channel, arguments: Any, text: str) -> None:
    with pytest.raises(ucrpc.InvalidArgument, match=text):
        channel.bind(scale)(**arguments)


def test_mistakes_of_the_caller_are_named(channel: ucrpc.Channel) -> None:
    remote: Any = channel.bind(identity)
    with pytest.raises(TypeError, match="set is neither JSON nor an array"):
        remote({1})
    with pytest.raises(ValueError, match="reserved"):
        remote({"$array": "x"})
    with pytest.raises(TypeError, match="positional"):
        remote(1, 2)
    with pytest.raises(TypeError, match="both"):
        remote(1, value=2)


def test_small_arrays_that_cannot_be_packed_take_the_general_path(channel: Any) -> None:
    remote = channel.bind(identity)
    for array in (np.arange(6)[::2], np.arange(6).reshape(2, 3).T, np.arange(3, dtype=">i4")):
        assert remote(array).tolist() == array.tolist()
    for dtype in ("O", "U1", "M8[s]"):
        with pytest.raises(TypeError, match="array 'value': arrays of dtype"):
            remote(np.zeros(2, dtype))


@pytest.mark.parametrize("error", [KeyboardInterrupt, MemoryError])
@pytest.mark.parametrize("attribute", ["dtype", "shape"])
def test_packing_hides_no_other_exception(attribute: str, error: type[BaseException]) -> None:
    def fail(self: object) -> None:
        raise error

    failing = type("Failing", (np.ndarray,), {attribute: property(fail)})
    with pytest.raises(error):
        _native.pack({"x": failing(3)})


def test_malformed_messages_fail_one_call_and_nothing_is_unpickled(channel: ucrpc.Channel, tmp_path: Path) -> None:
    class Trap:
        def __reduce__(self) -> Any:
            return Path.touch, (tmp_path / "unpickled",)

    wrong = [b"", b"[]", b"\xff", b"[" * 200_000, b'{"value":{"$array":"x"}}', b'{"value":{"$bytes":[]}}']
    for message in (*wrong, pickle.dumps(Trap())):
        with pytest.raises(ucrpc.InvalidArgument):
            channel.call("test.Json/identity", message)
    assert not list(tmp_path.iterdir())
    assert channel.call("test.Json/identity", b'{"value": [1]}').message == b"[1]"
    sources = [path.read_text() for path in Path(ucrpc.__file__).parent.rglob("*.py")]
    assert not any("import pickle" in source or "np.load" in source for source in sources)
