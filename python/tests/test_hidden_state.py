"""State that no JSON shows: the defaults of private attributes, and what containers have beside their items."""

import collections
import dataclasses
import functools
import io
import logging
import random
import re
from pathlib import Path
from typing import Any, NamedTuple

import attrs
import numpy as np
import pydantic
import pytest
from support import PATIENCE
from test_pydantic import Remote
from test_right_values import Envelope, Image, with_attributes
from test_typed import Level

import ucrpc
from ucrpc._arrays._layout import Malformed
from ucrpc._codec._arguments import TypedSignature


def signature_for(hint: Any) -> TypedSignature:
    def echo(value: hint) -> hint:
        return value

    return TypedSignature(echo)


def job_with(way: str, default: Any) -> Any:
    """Each call stands for the class of another program."""
    body: dict[str, Any] = {"__annotations__": {"limit": Any}, "__module__": __name__}
    if way == "private":
        body |= {"__annotations__": {}, "_limit": pydantic.PrivateAttr(default)}
    elif way == "exclude":
        body["limit"] = pydantic.Field(default, exclude=True)
    else:
        body["limit"] = pydantic.Field(default, exclude_if=lambda it: it == default)
    return type("Job", (pydantic.BaseModel,), body)


@pytest.mark.parametrize("way", ["private", "exclude", "exclude_if"])
@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        (3, 5),
        (1, True),
        (0, 1),
        ("fast", "safe"),
        ((1, 2), [1, 2]),
        ({"a": 1}, {"a": 2}),
        (Path("a"), Path("b")),
        (Level.LOW, 1),
        (re.compile("a"), re.compile("b")),
        (logging.getLogger("a"), logging.getLogger("b")),
        (collections.deque(maxlen=1), collections.deque(maxlen=2)),
    ],
)
def test_a_default_that_does_not_travel_must_be_the_receivers_too(way: str, ours: Any, theirs: Any) -> None:
    sender, twin, other = (job_with(way, it) for it in (ours, ours, theirs))
    request = signature_for(sender).encode_arguments({"value": sender()}, True)
    result = signature_for(sender).encode_result(sender(), True)

    for got in (signature_for(twin).arguments(*request)["value"], signature_for(twin).result(*result)):
        assert getattr(got, "_limit" if way == "private" else "limit") == ours
    with pytest.raises(ucrpc.InvalidArgument, match=r"limit' of Job does not travel"):
        signature_for(other).arguments(*request)
    with pytest.raises(Malformed, match=r"limit' of Job does not travel"):
        signature_for(other).result(*result)


def test_no_digest_of_a_secret_default_leaves() -> None:
    kind = job_with("private", pydantic.SecretStr("1234"))
    with pytest.raises(ucrpc.InvalidArgument, match="'_limit' of Job does not travel"):
        signature_for(kind).encode_arguments({"value": kind()}, True)


class Groups(pydantic.BaseModel):
    members: collections.defaultdict[str, list[int]]
    recent: collections.deque[int] = collections.deque()
    ordered: collections.OrderedDict[str, int] = collections.OrderedDict()


def groups(**fields: Any) -> Groups:
    return with_attributes(Groups(members=collections.defaultdict(list, a=[1])), **fields)


@pytest.mark.parametrize(
    ("hint", "sent", "text"),
    [
        (dict[str, int], collections.defaultdict(int, a=1), "lose its factory"),
        (Any, [collections.defaultdict(list)], "lose its factory"),
        (Envelope, Envelope(content=collections.defaultdict(list)), "lose its factory"),
        (Groups, groups(members=collections.defaultdict(set)), "lose its factory"),
        (Groups, groups(members=collections.defaultdict(lambda: [1])), "lose its factory"),
        (list[int], collections.deque([1], maxlen=3), "lose its maxlen"),
        (Groups, groups(recent=collections.deque([1], maxlen=3)), "lose its maxlen"),
        (dict[str, int], with_attributes(collections.OrderedDict(a=1), unit="m"), "'unit' of OrderedDict"),
        (Groups, groups(ordered=with_attributes(collections.OrderedDict(a=1), unit="m")), "'unit' of OrderedDict"),
        (Any, with_attributes(collections.Counter("a"), unit="m"), "'unit' of Counter"),
        (Any, with_attributes(collections.ChainMap({"a": 1}), unit="m"), "'unit' of ChainMap"),
        (Any, with_attributes(collections.UserDict(a=1), unit="m"), "'unit' of UserDict"),
        (Any, with_attributes(collections.UserList([1]), unit="m"), "'unit' of UserList"),
    ],
)
def test_a_container_that_is_more_than_its_items_fails_its_call(hint: Any, sent: Any, text: str) -> None:
    with Remote(hint) as remote:
        for call in (remote.echo, remote.channel.bind("test.Models/echo")):
            with pytest.raises(ucrpc.InvalidArgument, match=text):
                call(value=sent)
        assert not remote.got

        remote.got.append(sent)
        with pytest.raises(ucrpc.Internal, match=text):
            remote.give()


def test_containers_that_lose_nothing_arrive() -> None:
    state = with_attributes(collections.OrderedDict(a=1), _metadata={"": {"version": 1}})
    with Remote(dict[str, int]) as remote:
        for sent in (state, collections.defaultdict(None, a=1), collections.Counter("a"), collections.ChainMap(state)):
            assert remote.echo(sent) == remote.channel.bind("test.Models/echo")(value=sent) == {"a": 1}

    with Remote(Groups) as remote:
        got = remote.echo(model := groups(recent=collections.deque([1])))
        assert got == model and got.members["new"] == []


@dataclasses.dataclass
class Checkpoint:
    state: dict[str, int]

    def __post_init__(self) -> None:
        assert self.state


@pytest.mark.parametrize("hint", [dict[str, int], Any, list[dict[str, int]], Checkpoint])
def test_a_state_dict_keeps_the_versions_of_its_modules(hint: Any) -> None:
    versions = {"": {"version": 1}, "norm": {"version": 3}, "spectral_norm": {"weight": {"version": 1}}}
    state: Any = with_attributes(collections.OrderedDict(a=1), _metadata=versions)
    sent: Any = Checkpoint(state) if hint is Checkpoint else [state] if hint == list[dict[str, int]] else state
    with Remote(hint) as remote:
        for _ in range(2):
            got = remote.echo(sent)
            got = got.state if hint is Checkpoint else got[0] if type(got) is list else got
            assert (got, got._metadata) == ({"a": 1}, versions)
            # `load_state_dict` writes there, which must not reach the next call.
            got._metadata["norm"]["assign"] = True

        state._metadata = {"norm": {"version": (1, 2)}}
        with pytest.raises(ucrpc.InvalidArgument, match="_metadata"):
            remote.echo(sent)


def test_a_frozen_state_dict_keeps_the_versions_of_its_modules() -> None:
    state = with_attributes(collections.OrderedDict(w=np.ones(2)), _metadata={"": {"version": 2}})
    with Remote(dict[str, np.ndarray]) as remote:
        assert remote.echo(ucrpc.freeze(state))._metadata == {"": {"version": 2}}


@pytest.mark.parametrize("slots", [False, True])
def test_a_class_that_would_arrive_without_its_cached_hash_is_no_annotation(slots: bool) -> None:
    kind = attrs.make_class("Key", ["name"], frozen=True, hash=True, cache_hash=True, slots=slots)
    with pytest.raises(TypeError, match="remove cache_hash=True"):
        signature_for(set[kind])  # type: ignore[valid-type]


@dataclasses.dataclass
class Recasting:
    sizes: list[int]
    labels: dict[str, str]

    def __post_init__(self) -> None:
        vars(self).update(sizes=tuple(self.sizes), labels={int(key): it for key, it in self.labels.items()})


def test_a_field_that_a_hook_recasts_gets_the_value_that_was_sent() -> None:
    sent = Recasting([], {})
    sent.sizes, sent.labels = [1, 2], {"0": "cat"}
    with Remote(Recasting) as remote:
        assert remote.echo(sent) == sent


class Cached:
    __slots__ = ()
    n: int

    @functools.cached_property
    def squares(self) -> list[int]:
        return [it * it for it in range(self.n)]


@dataclasses.dataclass(frozen=True)
class CachedRecord(Cached):
    n: int


@dataclasses.dataclass(frozen=True)
class CachedWithHook(Cached):
    n: int

    def __post_init__(self) -> None:
        assert self.n > 0


@attrs.frozen
class CachedInSlots:
    n: int

    @functools.cached_property
    def squares(self) -> list[int]:
        return [it * it for it in range(self.n)]


class CachedModel(pydantic.BaseModel, Cached, frozen=True):
    n: int


class Count(NamedTuple):
    n: int


class CachedTuple(Count, Cached):
    pass


@pytest.mark.parametrize("place", ["alone", "list", "set", "model"])
@pytest.mark.parametrize("kind", [CachedRecord, CachedWithHook, CachedInSlots, CachedModel, CachedTuple])
def test_a_cached_property_has_the_senders_value_or_fails_its_call(kind: Any, place: str) -> None:
    outer: Any = pydantic.create_model("Outer", inner=(Any if kind is CachedInSlots else kind, ...))
    one, other = kind(n=3), kind(n=2)
    hint, sent = {
        "alone": (kind, one),
        "list": (list[kind], [other, one]),
        "set": (frozenset[kind], frozenset([other, one])),
        "model": (kind, one) if kind is CachedInSlots else (outer, outer.model_construct(inner=one)),
    }[place]
    with Remote(hint) as remote:
        assert remote.echo(sent) == sent
        assert one.squares == [0, 1, 4]
        assert remote.echo(sent) == sent

        one.squares.append(9)
        with pytest.raises(ucrpc.InvalidArgument, match=r"the cached property 'squares' of Cached\w+ gets another"):
            remote.echo(sent)
        assert len(remote.got) == 2


def test_a_cache_below_the_items_of_a_set_is_refused_by_name() -> None:
    sent = frozenset([(record := CachedRecord(2), 1)])
    with Remote(frozenset[tuple[CachedRecord, int]]) as remote:
        assert remote.echo(sent) == sent and record.squares
        with pytest.raises(ucrpc.InvalidArgument, match="a cached property in the set"):
            remote.echo(sent)


def shared_nodes() -> list[Any]:
    node: list[Any] = []
    for _ in range(60):
        node = [node, node]
    return node


CACHES: dict[str, Any] = {
    "words": lambda: np.array(["a", "bc"]),
    "pattern": lambda: (re.compile("a+"), Path("a"), logging.getLogger("a")),
    "graph": shared_nodes,
    "generator": lambda: np.random.default_rng(1),
    "random": lambda: random.Random(1),
    "file": io.StringIO,
}


@dataclasses.dataclass
class Caching:
    what: str

    @functools.cached_property
    def cache(self) -> Any:
        return CACHES[self.what]()


@pytest.mark.parametrize("what", CACHES)
def test_a_cache_whose_state_no_digest_shows_is_refused_before_it_leaves(what: str) -> None:
    sent = Caching(what)
    assert sent.cache is not None
    with Remote(Caching) as remote:
        if what in ("words", "pattern", "graph"):
            assert remote.echo(sent) == sent
            return
        with pytest.raises(ucrpc.InvalidArgument, match="'cache' of Caching cannot be compared") as refusal:
            remote.echo(sent)
        assert refusal.value.did_not_run


def test_a_result_with_a_hook_arrives_in_the_memory_of_into() -> None:
    service = ucrpc.Service("test.Images")

    @service.method
    def images() -> list[Image]:
        return [Image(np.ones(4))]

    own = np.zeros(4)
    with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        assert channel.bind(images, into={"0.pixels": own})()[0].pixels is own
        assert own.tolist() == channel.bind("test.Images/images")()[0]["pixels"].tolist() == [0.5] * 4
