"""A typed call succeeds only with the values that were sent, and honest programs come close to each rule."""

import collections
import contextlib
import dataclasses
import datetime
import decimal
import fractions
import functools
import itertools
import json
import random
import threading
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Any, Generic, TypeVar

import attrs
import msgspec
import numpy as np
import pydantic
import pytest
from support import PATIENCE
from test_pydantic import Remote
from test_typed import Level

import ucrpc
from ucrpc import _native
from ucrpc._arrays._dtypes import Array
from ucrpc._codec._arguments import TypedSignature, UnknownSignature

T = TypeVar("T")
ODD = 2**53 + 1
ID = uuid.UUID(int=0xABC)


@dataclasses.dataclass
class Box(Generic[T]):
    content: T


class Renamed(msgspec.Struct, rename="camel", dict=True):
    top_p: float = 1.0
    logit_bias: dict[float, str] = {}


class Scores(pydantic.BaseModel):
    best: float = 0.0
    names: dict[int, str] = {}


@dataclasses.dataclass
class Event:
    nanoseconds: int
    rounded: float


@dataclasses.dataclass
class Prompt:
    words: list[str]
    lengths: Array = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        self.words.sort()
        self.lengths = np.array([len(it) for it in self.words])
        self.uses = 0
        self.dice: list[random.Random] = []
        self._lock = threading.Lock()

    @functools.cached_property
    def text(self) -> str:
        return " ".join(self.words)


class Tagged:
    __slots__ = ("tag",)


@dataclasses.dataclass(slots=True)
class Slotted(Tagged):
    number: int


class Request(pydantic.BaseModel):
    events: list[Event]


def with_attributes(value: T, **attributes: Any) -> T:
    for name, it in attributes.items():
        setattr(value, name, it)
    return value


class Password(str):
    def __str__(self) -> str:
        return "***"


class History(list[int]):
    pass


class Options(collections.UserDict[str, int]):
    pass


class Tags(set[int]):
    pass


class Span(collections.namedtuple("Span", "length")):
    pass


class Encoded(pydantic.BaseModel):
    names: Annotated[
        list[str],
        pydantic.PlainSerializer(",".join),
        pydantic.BeforeValidator(lambda it: it.split(",") if isinstance(it, str) else it),
    ]
    data: pydantic.Base64Bytes = b""
    text: pydantic.Base64Str = ""
    ratio: fractions.Fraction = fractions.Fraction(1)


class Journal(pydantic.BaseModel):
    days: list[int]


class Rounded(pydantic.BaseModel):
    value: Annotated[float, pydantic.PlainSerializer(lambda it: round(it, 1))]


class Envelope(pydantic.BaseModel):
    content: Any = None
    notes: list[str] = pydantic.Field(default_factory=list, exclude=True)


def with_note(envelope: Envelope) -> Envelope:
    envelope.notes.append("a")
    return envelope


NOON = datetime.datetime(2027, 10, 31, 12)
PRICE = decimal.Decimal("1.10")
MERGED = "two keys of a dictionary would become one"
ROUNDED = "cannot hold"


@pytest.mark.parametrize(
    ("hint", "sent", "text"),
    [
        (dict[int, str], {1: "a", "1": "b"}, MERGED),
        (dict[int, str], collections.UserDict({1: "a", "1": "b"}), MERGED),
        (dict[Level, str], {Level.LOW: "a", 1: "b"}, MERGED),
        (Box[dict[uuid.UUID, str]], Box({ID: "a", str(ID): "b"}), MERGED),
        (Scores, Scores.model_construct(names={1: "a", "1": "b"}), MERGED),
        (dict[float, str], {1: "a", "1.0": "b"}, MERGED),
        (list[dict[uuid.UUID, str]], [{ID: "a", str(ID).upper(): "b"}], MERGED),
        (Renamed, Renamed(logit_bias={2**53: "a", ODD: "b"}), MERGED),
        (Event, with_attributes(Event(1, 1), source="a"), "attribute 'source' of Event"),
        (Any, [with_attributes(Event(1, 1), source="a")], "attribute 'source' of Event"),
        (Request, Request(events=[with_attributes(Event(1, 1), source="a")]), "attribute 'source' of Event"),
        (Prompt, with_attributes(Prompt(["a"]), uses=1), "attribute 'uses' of Prompt"),
        (Prompt, with_attributes(Prompt(["a"]), uses=None), "attribute 'uses' of Prompt"),
        (Prompt, with_attributes(Prompt(["a"]), _lock=(it for it in "a")), "attribute '_lock' of Prompt"),
        (Prompt, with_attributes(Prompt(["a"]), dice=[random.Random(2)]), "attribute 'dice' of Prompt"),
        (Slotted, with_attributes(Slotted(1), tag="a"), "attribute 'tag' of Slotted"),
        (Renamed, with_attributes(Renamed(), source="a"), "attribute 'source' of Renamed"),
        (float, ODD, ROUNDED),
        (list[str | float | None], [0.5, -ODD], ROUNDED),
        (set[float], {float(2**53), ODD}, ROUNDED),
        (dict[float, str], {ODD: "a"}, ROUNDED),
        (Event, Event(ODD, ODD), ROUNDED),
        (Box[float], Box(ODD), ROUNDED),
        (Renamed, Renamed(ODD), ROUNDED),
        (Scores, {"best": ODD}, ROUNDED),
        (np.float64, ODD, ROUNDED),
        (np.float32, 2**24 + 1, ROUNDED),
        (np.float32, 0.1, ROUNDED),
        (dict[str, Any], {"price": PRICE}, "Decimal would become a str"),
        (Box[Any], Box([NOON]), "datetime would become a str"),
        (Envelope, Envelope(content={"a": ID}), "UUID would become a str"),
        (Any, [{1}], "set would become a list"),
        (dict, {Path("a"): 1}, "Path would become"),
        (set[Any], {PRICE}, "Decimal would become a str"),
        (str, Password("eight ch"), "Password would become a str"),
        (dict[str, int], {Password("a"): 1}, "Password would become"),
        (list[int], History([1]), "History would become a list"),
        (Any, [Options(a=1)], "Options would become a dict"),
        (set[int], Tags([1]), "Tags would become a set"),
        (Journal, Journal.model_construct(days=History()), "History would become a list"),
        (Envelope, Envelope(content={"a": Options()}), "Options would become a dict"),
        (Span, with_attributes(Span(1), owner="a"), "attribute 'owner' of Span"),
        (Any, Prompt(["a"]), "attribute 'uses' of Prompt"),
        (Envelope, Envelope(content=Prompt(["a"])), "attribute '_lock' of Prompt"),
        (Envelope, with_note(Envelope()), "attribute 'notes' of Envelope"),
        (Rounded, Rounded(value=0.25), "changes Rounded.value, and hides"),
        (Encoded, Encoded(names=["a,b"]), "changes Encoded.names"),
        (datetime.datetime, NOON.replace(fold=1), "hour that repeats"),
        (dict[datetime.datetime, int], {NOON.replace(fold=1): 1}, "hour that repeats"),
        (datetime.time, datetime.time(tzinfo=datetime.timezone(datetime.timedelta(seconds=61))), "lose its seconds"),
    ],
)
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_value_that_would_change_fails_its_call(hint: Any, sent: Any, text: str) -> None:
    with Remote(hint) as remote:
        for call in (remote.echo, remote.channel.bind("test.Models/echo")):
            with pytest.raises(ucrpc.InvalidArgument, match=text):
                call(value=sent)
        assert not remote.got

        remote.got.append(sent)
        with pytest.raises(ucrpc.Internal, match=text):
            remote.give()


@pytest.mark.parametrize(
    ("hint", "sent"),
    [
        (dict[float, str], {1: "a", 1.5: "b", 2**60: "c", 1e300: "d"}),
        (list[float], [1, -(2**53), 2**53, 2**80, 1e300, float("inf")]),
        (list[int | float], [ODD, float(ODD)]),
        (Event, Event(ODD, float(ODD))),
        (np.float32, 3),
        (Box[int], Box[int](1)),
        (Slotted, Slotted(1)),
        (Box[decimal.Decimal], Box(PRICE)),
        (set[Path], {Path("a"), Path("b")}),
        (dict[str, int], collections.OrderedDict(a=1)),
        (Span, Span(1)),
        (Encoded, Encoded(names=["a", "b"], data=b"YQ==", text="w6k=", ratio=fractions.Fraction(1, 3))),
        (datetime.datetime, NOON.replace(tzinfo=datetime.UTC, fold=1)),
        (Rounded, Rounded(value=0.5)),
        (Envelope, Envelope()),
        (Renamed, Renamed(2, {0.5: "a"})),
    ],
)
def test_a_value_that_stays_equal_arrives(hint: Any, sent: Any) -> None:
    with Remote(hint) as remote:
        assert remote.echo(sent) == sent


@pytest.mark.parametrize(
    ("hint", "sent"),
    [(float, -0.0), (Any, -0.0), (list[float], [-0.0] * 70), (Event, Event(1, -0.0)), (Scores, Scores(best=-0.0))],
)
def test_zero_keeps_its_sign(hint: Any, sent: Any) -> None:
    with Remote(hint) as remote:
        assert repr(remote.echo(sent)) == repr(sent)


def test_blank_attributes_are_made_again() -> None:
    sent = Prompt(["b", "a"])
    assert sent.text == "a b"
    with Remote(Prompt) as remote:
        got = remote.echo(sent)
        assert (got.text, got.lengths.tolist(), got.uses) == ("a b", [1, 1], 0)

        sent.words.reverse()
        del sent.text
        assert remote.echo(sent).words == sent.words == ["b", "a"]


def test_a_subclass_of_an_array_is_refused_unless_it_only_maps_a_file(tmp_path: Path) -> None:
    class Meters(np.ndarray[Any, Any]):
        pass

    with Remote(Array) as remote:
        with pytest.raises(TypeError, match="Meters would become a plain array"):
            remote.echo(np.ones(1).view(Meters))
        assert remote.echo(np.memmap(tmp_path / "zeros", "uint8", "w+", shape=2)).tolist() == [0, 0]


@dataclasses.dataclass(frozen=True)
class Timer:
    ms: int = dataclasses.field(compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "ms", self.ms * 1000)


@dataclasses.dataclass
class Trail:
    steps: Any

    def __post_init__(self) -> None:
        self.steps.append("made")


class Image(msgspec.Struct):
    pixels: Array

    def __post_init__(self) -> None:
        self.pixels /= 2


class Journey(pydantic.BaseModel):
    trail: Trail


@dataclasses.dataclass
class User:
    name: str
    weight: float = 1
    scores: Array | None = None
    groups: frozenset[int] = frozenset()
    note: Any = None

    def __post_init__(self) -> None:
        self.name = self.name.lower()
        if self.scores is not None:
            np.clip(self.scores, 0, 1, out=self.scores)


@dataclasses.dataclass
class Checkpoint:
    author: User
    state: dict[str, Array]


@dataclasses.dataclass
class Mixture:
    weights: list[float]
    id: uuid.UUID = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        if min(self.weights) < 0:
            raise ValueError("a weight is negative")
        self.weights = [it / sum(self.weights) for it in self.weights]
        self.id = uuid.uuid4()


@dataclasses.dataclass
class Schedule:
    timers: tuple[Timer, ...]

    def __post_init__(self) -> None:
        self.timers = (*self.timers, Timer(2))


@attrs.define
class Account:
    _balance: int = 0

    def __attrs_post_init__(self) -> None:
        self._balance += 1


@pytest.mark.parametrize(
    ("hint", "sent"),
    [
        (Timer, Timer(1)),
        (dict[str, list[Timer | None]], {"a": [None, Timer(0), Timer(1)]}),
        (dict[float, Timer], {1.0: Timer(1)}),
        (tuple[int, frozenset[Timer]], (1, frozenset([Timer(1)]))),
        (Box[Timer], Box(Timer(1))),
        (Trail, Trail([])),
        (Journey, Journey(trail=Trail([]))),
        (Image, Image(np.ones(100_000))),
        (User, with_attributes(User("a", 1.0), name="A")),
        (list[Mixture], [Mixture([0.1 * it, 0.2, 0.7, 1 / 3]) for it in range(50)]),
        (Schedule, Schedule((Timer(1),))),
        (Account, Account(7)),
    ],
)
def test_a_field_that_a_hook_changes_again_gets_the_value_that_was_sent(hint: Any, sent: Any) -> None:
    before = repr(sent)
    with Remote(hint) as remote:
        remote.channel.bind("test.Models/echo")(value=sent)
        results = [remote.echo(sent), *remote.stream(sent)]
    assert list(map(repr, [sent, *results, *remote.got])) == [before] * 5


def test_a_hook_checks_each_value_and_completes_a_dictionary() -> None:
    with Remote(Mixture) as remote:
        with pytest.raises(ucrpc.InvalidArgument, match="a weight is negative"):
            remote.echo(with_attributes(Mixture([1]), weights=[-1.0]))
        assert remote.echo({"weights": [1, 3], "id": ID}).weights == [0.25, 0.75]


def test_what_a_hook_leaves_alone_arrives_as_its_annotation_says() -> None:
    sent = User("Ada", 2, np.array([np.nan, 2]), frozenset([8, 0, 16]), (Timer(1), float("nan")))
    with Remote(User) as remote:
        got = remote.echo(sent)
        assert (got.name, got.weight, got.scores[1], got.groups) == ("ada", 2, 1, sent.groups)
        assert got.note[0] == {"ms": 1000}
        assert remote.channel.bind("test.Models/echo")(value={"name": "Ada"})["name"] == "ada"

    with Remote(Any) as remote:
        assert remote.echo(Timer(1)) == remote.channel.bind("test.Models/echo")(value=Timer(1)) == {"ms": 1000}


def test_a_hook_does_not_change_the_memory_of_into() -> None:
    own = np.zeros(4)
    service = ucrpc.Service("test.Images")

    @service.method(into=lambda: {"image": {"pixels": own}})
    def load(image: Image) -> bool:
        return image.pixels is own

    with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
        assert ucrpc.Channel(server.address, timeout=PATIENCE).bind(load)(Image(np.ones(4)))
    assert own.tolist() == [0.5] * 4


def test_arrays_beside_a_post_init_arrive() -> None:
    sent = Checkpoint(User("Ada", scores=np.ones(3)), {"w": np.ones(1 << 20)})
    with Remote(list[User]) as remote:
        assert remote.echo(collections.UserList([sent.author]))[0].scores.all()
    with Remote(Checkpoint) as remote:
        got = remote.echo(sent)
        assert got.state["w"].all() and got.author.scores.all()


class Job(pydantic.BaseModel):
    name: str
    _tenant: str | None = None
    _owner: str = pydantic.PrivateAttr()
    _length: int = 3
    _seen: list[str] = pydantic.PrivateAttr(default_factory=list)
    _lock: Any = pydantic.PrivateAttr(default_factory=threading.Lock)

    def model_post_init(self, context: Any) -> None:
        self._length = len(self.name) if self.name.isdigit() else 3


class Queue(pydantic.BaseModel):
    jobs: dict[str, list[Job]]


@pytest.mark.parametrize(("name", "other"), [("_tenant", "a"), ("_owner", "a"), ("_length", 7), ("_seen", ["a"])])
def test_a_private_attribute_that_would_be_lost_fails_the_call(name: str, other: Any) -> None:
    job = with_attributes(Job(name="a"), **{name: other})
    for hint, sent in [(Job, job), (Queue, Queue(jobs={"a": [Job(name="b"), job]}))]:
        with Remote(hint) as remote:
            with pytest.raises(ucrpc.InvalidArgument, match=f"attribute '{name}' of Job"):
                remote.echo(sent)
            with pytest.raises(ucrpc.InvalidArgument, match=f"attribute '{name}' of Job"):
                remote.channel.bind("test.Models/echo")(value=sent)
            assert not remote.got

            remote.got.append(sent)
            with pytest.raises(ucrpc.Internal, match=f"attribute '{name}' of Job"):
                remote.give()


def test_locks_and_default_private_attributes_are_made_again() -> None:
    sent = Job(name="abc")
    with Remote(Job) as remote, sent._lock:
        got = remote.echo(sent)
        assert (got._length, got._seen, got._lock.locked()) == (3, [], False)
        assert remote.channel.bind("test.Models/echo")(value=sent) == {"name": "abc"}


class Login(pydantic.BaseModel):
    pin: Annotated[Any, pydantic.PlainSerializer(lambda it: it and "***")] = None
    hint: str = pydantic.Field(default_factory=str, exclude=True)
    _password: str = ""

    def model_post_init(self, context: Any) -> None: ...


@pytest.mark.parametrize(
    "sent",
    [
        with_attributes(Login(), _password="1234"),
        Login(hint="1234"),
        *(Login(pin=it) for it in ("1234", 1234, [b"1234"], NOON, Level.LOW, np.ones(1, "int8"))),
        with_attributes(Prompt(["a"]), uses=1234),
        Box({"a": with_attributes(Prompt([]), uses=1234)}),
    ],
)
def test_nothing_leaves_by_which_a_peer_could_guess_what_does_not_travel(sent: Any) -> None:
    with Remote(type(sent)) as remote, pytest.raises(ucrpc.InvalidArgument, match=r"not travel|hides") as caught:
        remote.echo(sent)
    assert caught.value.did_not_run


def test_a_receiver_that_reads_no_notes_refuses_the_classes_that_need_them() -> None:
    """Such a receiver knows the flags of a request, and reads the text after the packed values as JSON."""

    def echo(value: Timer | None) -> Timer | None: ...

    typed = TypedSignature(echo)
    for signature in (typed, UnknownSignature()):
        assert signature.encode_arguments({"value": Timer(1)}, True)[0].endswith(b"\r\t")
        assert signature.encode_arguments({"value": None}, True)[0].endswith(b"}")

    message, _ = typed.encode_result(Timer(1), True)
    with pytest.raises(json.JSONDecodeError):
        json.loads(message[_native.text_start(message) :])
    assert json.loads(typed.encode_result(Timer(1), False)[0]) == {"ms": 1000}

    # A caller with `into` asks for no packed values.
    message, _ = typed.encode_result([Image(np.ones(1))], False)
    with pytest.raises(json.JSONDecodeError):
        json.loads(message[_native.text_start(message) :])


@pytest.mark.usefixtures("size")
@pytest.mark.parametrize("is_intercepted", [False, True])
@pytest.mark.parametrize("result", [object(), {"$array": 1}, np.zeros(1, "O")], ids=["class", "key", "dtype"])
def test_a_result_that_cannot_be_encoded_is_not_reported_as_raised(
    result: Any, is_intercepted: bool, caplog: pytest.LogCaptureFixture
) -> None:
    service = ucrpc.Service("test.Results")

    @service.method
    def plain() -> Any:
        return result

    @service.method
    def stream() -> Iterator[Any]:
        yield result

    @service.method
    def raising() -> Iterator[Any]:
        yield 1
        raise TypeError

    @service.raw
    def raw(message: bytes, cx: ucrpc.Context) -> Any:
        return result

    interceptors: Any = [lambda method, cx: contextlib.nullcontext()] * is_intercepted
    with ucrpc.Server("tcp://127.0.0.1:0", service, interceptors=interceptors) as server:
        channel: Any = ucrpc.Channel(server.address, timeout=PATIENCE)
        for call in (channel.bind(plain), lambda: list(channel.bind(stream)()), channel.bind("test.Results/raw")):
            with pytest.raises(ucrpc.Internal, match=r"^the result cannot be sent"):
                call()
        assert [it.message for it in caplog.records if it.exc_info] == [
            f"the result of test.Results/{it} cannot be sent" for it in ("plain", "stream", "raw")
        ]
        with pytest.raises(ucrpc.Internal, match="the handler has raised TypeError"):
            list(channel.bind(raising)())


LAYOUTS: dict[str, Callable[[Array], dict[str, Array]]] = {
    "same": lambda it: {"a": it, "b": it.view()},
    "strided": lambda it: {"a": it[:, ::2], "between": it[:, 1::2], "b": it[:, ::2]},
    "transposed": lambda it: {"a": it, "b": it.T},
    "part": lambda it: {"a": it, "b": it[1:, 2]},
    "shifted": lambda it: {"a": it[:-1, :3], "b": it[:0:-1, 2:]},
}


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("most_whole", [1 << 30, 0], ids=["whole", "pieces"])
def test_ties_in_into_need_equal_values(layout: str, most_whole: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ucrpc._client._binding._MAX_WHOLE_BYTES", most_whole)
    monkeypatch.setattr("ucrpc._payload._chunked._BATCH", 70_001)
    values = np.arange(200 * 300.0).reshape(200, 300)
    values[0, 0] = np.nan
    tied = LAYOUTS[layout](values)
    untied = {name: it.copy() for name, it in tied.items()}
    untied["b"][(-1,) * (untied["b"].ndim - 1) + (0,)] = -1
    own = LAYOUTS[layout](np.zeros_like(values))
    service = ucrpc.Service("test.Ties")

    @service.method(into=lambda: {"state": own})
    def load(state: dict[str, Array]) -> None: ...

    @service.method
    def weights(are_tied: bool) -> dict[str, Array]:
        return tied if are_tied else untied

    with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        with pytest.raises(ucrpc.InvalidArgument, match=r"into\['state\.[ab]'\] shares memory with"):
            channel.bind(load)(untied)
        with pytest.raises(ucrpc.Unavailable):
            channel.bind(weights)(True)
        channel.bind(load)(tied)
        np.testing.assert_equal(own, tied)

        into = LAYOUTS[layout](np.zeros_like(values))
        with pytest.raises(ValueError, match=r"into\['[ab]'\] shares memory with"):
            channel.bind(weights, into=into)(False)
        channel.bind(weights, into=into)(True)
        np.testing.assert_equal(into, tied)


def test_all_overlaps_are_found_and_interleaved_pages_are_none() -> None:
    cache = np.zeros((2, 3, 50, 4))
    pages = {f"{layer}.{it}": cache[:, layer, it] for layer in range(3) for it in range(50)}
    assert not _native.Spans(pages).overlapping()

    chance = random.Random(1)
    for _ in range(2000):
        views = {}
        for name in "abc":
            cuts = (slice(chance.randrange(it), None, chance.choice([1, 2, 3, -1, 50])) for it in cache.shape)
            views[name] = cache[tuple(cuts)].transpose(chance.sample(range(4), 4))
        groups = _native.Spans(views).overlapping()
        for first, second in itertools.combinations(views, 2):
            is_grouped = any(first in it and second in it for it in groups)
            assert is_grouped or not np.shares_memory(views[first], views[second])
