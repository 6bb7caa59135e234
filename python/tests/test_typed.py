"""Typed services: a remote call gets and returns what the local one does."""

import collections
import contextlib
import dataclasses
import datetime
import enum
import itertools
import json
import os
import uuid
from collections.abc import AsyncIterable, Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict

import ml_dtypes
import numpy as np
import pydantic
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from hypothesis.extra.numpy import array_shapes, arrays
from numpy.typing import NDArray
from support import PATIENCE

import ucrpc

SEEDED = settings(
    max_examples=300 if os.environ.get("UCRPC_LONG") else 15,
    derandomize=True,
    database=None,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)


class Mode(enum.StrEnum):
    GREEDY = "greedy"
    BEAM = "beam"


class Level(enum.Enum):
    LOW = 1
    HIGH = 2


class Span(NamedTuple):
    start: int
    end: int | None


class Usage(TypedDict):
    spans: list[Span]


@dataclasses.dataclass(frozen=True)
class Sampling:
    mode: Mode
    bias: dict[int, float]
    stop: tuple[bytes, ...]


@dataclasses.dataclass
class Tree:
    weights: NDArray[np.float32] | None
    children: list["Tree"]


class Prompt(pydantic.BaseModel, strict=True):
    text: str = pydantic.Field(alias="Text")
    at: tuple[int, Level]
    sampling: Sampling | None


WEIGHTS = arrays(np.float32, array_shapes(min_dims=0, min_side=0))
HINTS: list[Any] = [
    int | float | str | bool | None,
    dict[Level, frozenset[Mode]],
    dict[int, tuple[int, Literal["a", "b"]]],
    Usage,
    list[Sampling | None],
    Prompt,
]
CASES: list[tuple[Any, st.SearchStrategy[Any]]] = [
    *((hint, st.from_type(hint)) for hint in HINTS),
    (tuple[uuid.UUID, datetime.datetime], st.tuples(st.uuids(), st.datetimes().map(lambda it: it.replace(fold=0)))),
    (Tree, st.builds(Tree, WEIGHTS, st.lists(st.builds(Tree, st.none() | WEIGHTS, st.just([])), max_size=3))),
    (tuple[Path, np.float32], st.tuples(st.just(Path("a/b")), st.floats(width=32).map(np.float32))),
]

service = ucrpc.Service("test.Typed", typed=True)


def outline(value: Any) -> str:
    """Equal only for values of equal types, and also for NaN."""
    if isinstance(value, np.ndarray):
        return repr((value.dtype, value.shape, value.tobytes()))
    if isinstance(value, frozenset):
        return f"frozenset{sorted(map(outline, value))}"
    if isinstance(value, Tree):
        return f"Tree{outline(vars(value))}"
    if isinstance(value, dict | list | tuple):
        members = value.items() if isinstance(value, dict) else value
        return f"{type(value).__name__}({', '.join(map(outline, members))})"
    return value.isoformat() if isinstance(value, datetime.datetime) else repr(value)


def add_methods(target: ucrpc.Service, number: int, hint: Any) -> list[Any]:
    def echo(value: hint) -> tuple[str, hint]:
        return outline(value), value

    def repeat(**values: hint) -> Iterator[tuple[str, hint]]:
        yield echo(values["value"])

    echo.__name__ += str(number)
    repeat.__name__ += str(number)
    return [target.method(echo), target.method(repeat)]


METHODS = [add_methods(service, number, hint) for number, (hint, _) in enumerate(CASES)]


@service.method
def total(batch: Mapping[str, Sequence[float]]) -> float:
    return sum(map(sum, batch.values()))


@service.method
def lie(tree: Tree) -> int:
    return "text"  # type: ignore[return-value]


@service.method
def count(first: bytes, copies: list[bytearray]) -> int:
    return len(copies)


@pytest.fixture(scope="module")
def channel() -> Iterator[Any]:
    with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
        yield ucrpc.Channel(server.address, timeout=PATIENCE)


@pytest.mark.parametrize("number", range(len(CASES)))
@SEEDED
@given(data=st.data())
def test_a_remote_call_equals_the_local_one(channel: Any, number: int, data: st.DataObject) -> None:
    echo, repeat = METHODS[number]
    value = data.draw(CASES[number][1])
    assert outline(channel.bind(echo)(value)) == outline(echo(value))
    assert outline(list(channel.bind(repeat)(value=value))) == outline([echo(value)])
    assert channel.bind(f"test.Typed/echo{number}")(value=value)[0] == outline(value)


KEYS = st.sampled_from(["1", "weights", "children", "spans", "text", "at", "sampling"])
LEAVES = st.none() | st.integers() | st.floats() | KEYS | st.binary() | WEIGHTS


@SEEDED
@example(value=np.ones(1))
@given(value=st.recursive(LEAVES, lambda inner: st.lists(inner) | st.dictionaries(KEYS, inner), max_leaves=6))
def test_any_value_fits_or_is_an_invalid_argument(channel: Any, value: Any) -> None:
    for echo, _ in METHODS:
        with contextlib.suppress(ucrpc.InvalidArgument):
            channel.bind(echo)(value)


def test_similar_values_are_accepted(channel: Any) -> None:
    batch = collections.UserDict(a=range(3), b=[ml_dtypes.bfloat16(1.5), np.float64(2)])
    assert channel.bind(total)(batch) == 6.5


def test_mistakes_name_their_place(channel: Any) -> None:
    with pytest.raises(ucrpc.InvalidArgument, match=r"'tree'.*float64.*children\[0\]\.weights"):
        channel.bind(lie)({"weights": None, "children": [{"weights": np.ones(1), "children": []}]})
    with pytest.raises(ucrpc.Internal, match="the result does not fit"):
        channel.bind(lie)(Tree(None, []))
    with pytest.raises(TypeError, match="nothing is pickled"):
        channel.bind(lie)(object())
    with pytest.raises(TypeError, match="UserString cannot travel"):
        channel.bind(lie)(collections.UserString("a"))


def test_references_to_one_array_cannot_take_much_memory(channel: Any) -> None:
    block = bytes(1 << 20)
    assert channel.bind(count)(block, [block] * 64) == 64
    with pytest.raises(ucrpc.InvalidArgument, match="repeats more than"):
        channel.bind(count)(block, [block] * 65)


@pytest.mark.parametrize(
    "hint",
    [Callable[[], int], list[json.JSONDecoder], dict[Span, int], dict[int | str, int], Tree | Sampling, "Absent"],
)
def test_an_annotation_that_cannot_hold_is_refused_at_once(hint: Any) -> None:
    with pytest.raises(TypeError, match=r"of add_methods\S*echo"):
        add_methods(ucrpc.Service("test.Refusing", typed=True), 0, hint)


def test_a_service_is_typed_unless_it_says_otherwise() -> None:
    def score(token: int, bias: dict[int, float]) -> float:
        return bias.get(token, 0.0)

    services = [ucrpc.Service("test.Default"), ucrpc.Service("test.Untyped", typed=False)]
    methods = [it.method(score) for it in services]
    with ucrpc.Server("tcp://127.0.0.1:0", *services) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        assert [channel.bind(it)(7, {7: -100.0}) for it in methods] == [-100, 0]
        assert channel.bind("test.Default/score")(token=7, bias={7: -100.0}) == -100


def test_every_item_of_a_list_is_checked_and_converted() -> None:
    lists = ucrpc.Service("test.Lists", typed=True)

    @lists.method
    def show(tokens: list[int], weights: list[float]) -> str:
        return f"{tokens} {weights}"

    with ucrpc.Server("tcp://127.0.0.1:0", lists) as server:
        remote: Any = ucrpc.Channel(server.address, timeout=PATIENCE).bind(show)
        assert remote([1, 2], [0.5, 2]) == "[1, 2] [0.5, 2.0]"
        wrong: object
        for wrong in ([1, True], [1, "2"], [None, 1], {}):
            with pytest.raises(ucrpc.InvalidArgument, match="'tokens' does not fit"):
                remote(wrong, [])


def test_a_second_pass_over_an_iterable_fails_and_one_over_an_iterator_continues() -> None:
    passes = ucrpc.Service("test.Passes")

    @passes.method
    def shares(weights: Iterable[float]) -> list[float]:
        total = sum(weights)
        return [it / total for it in weights]

    @passes.method
    async def again(weights: AsyncIterable[float]) -> list[float]:
        return [it async for it in weights] + [it async for it in weights]

    @passes.method
    def rest(weights: Iterable[float]) -> list[float]:
        next(iterator := iter(weights))
        return list(iterator)

    @passes.method
    def pairs(weights: Iterator[float]) -> list[list[float]]:
        return list(iter(lambda: list(itertools.islice(weights, 2)), []))

    with ucrpc.Server("tcp://127.0.0.1:0", passes) as server:
        channel: Any = ucrpc.Channel(server.address, timeout=PATIENCE)
        for method in (shares, again):
            with pytest.raises(ucrpc.Internal, match="reads the stream 'weights' twice: annotate it as list"):
                channel.bind(method)([1.0, 3.0])
        assert channel.bind(rest)([1, 2, 3]) == [2, 3]
        assert channel.bind(pairs)([1, 2, 3]) == [[1, 2], [3]]
