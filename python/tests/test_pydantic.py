"""pydantic's models arrive as they were sent, or the call fails with the reason."""

import dataclasses
import datetime
import io
import itertools
import os
import uuid
import zoneinfo
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar

import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import AliasChoices, AliasPath, BaseModel, Field
from support import PATIENCE
from test_typed import SEEDED

import ucrpc
from ucrpc._arrays._dtypes import Array

_numbers = itertools.count()


def outline(value: Any) -> Any:
    """Equal only for equal classes, values and sets of fields."""
    if isinstance(value, BaseModel):
        return type(value), outline(dict(sorted(vars(value).items()))), sorted(value.model_fields_set)
    if isinstance(value, dict | list | tuple):
        return type(value), [outline(it) for it in (value.items() if isinstance(value, dict) else value)]
    return type(value), repr(value)


class Remote:
    """Methods that take and give one annotation. `got` has what they were called with."""

    def __init__(self, hint: Any):
        self.got: list[Any] = []

        def echo(value: hint) -> hint:
            self.got.append(value)
            return value

        def stream(value: hint) -> Iterator[hint]:
            yield value

        def give() -> hint:
            return self.got[-1]

        service = ucrpc.Service("test.Models", typed=True)
        functions: list[Any] = [echo, stream, give]
        methods = [service.method(it) for it in functions]
        self._server = ucrpc.Server(f"mem://models-{next(_numbers)}", service)
        self.channel = ucrpc.Channel(self._server.address, timeout=PATIENCE)
        self.echo, self.stream, self.give = [self.channel.bind(it) for it in methods]

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *exception: object) -> None:
        self._server.close()


class Pause(BaseModel):
    request: str


class Abort(BaseModel):
    request: str


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = Field(9, alias="Lives")


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    lives: int = Field(1, alias="Years")


class Drawn(NamedTuple):
    hint: Any
    values: st.SearchStrategy[Any]
    """Each is an input of the constructor, and whether it has a part that cannot arrive."""


def safe(values: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return values.map(lambda it: (it, False))


def lost(values: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return values.map(lambda it: (it, True))


WORDS = st.sampled_from(["", "a", "B", '"\t:', "é"])
SMALL = st.integers(1, 9)
DATE = datetime.date(2020, 1, 2)
LEAVES = [
    Drawn(int, safe(st.integers())),
    Drawn(pydantic.PositiveInt, safe(SMALL)),
    Drawn(Annotated[str, Field(max_length=3)], safe(WORDS)),
    Drawn(Annotated[str, pydantic.AfterValidator(str.lower)], safe(WORDS)),
    Drawn(Annotated[int, pydantic.WrapValidator(lambda it, proceed: proceed(it))], safe(SMALL)),
    Drawn(Annotated[int, pydantic.AfterValidator(lambda it: 2 * it)], safe(st.just(0)) | lost(SMALL)),
    Drawn(int | str | list[int] | None, safe(SMALL | WORDS | st.lists(SMALL, max_size=2) | st.none())),
    Drawn(str | datetime.date, safe(WORDS) | lost(st.just(DATE))),
    Drawn(Pause | Abort, safe(st.builds(Pause, request=WORDS)) | lost(st.builds(Abort, request=WORDS))),
    Drawn(Cat | Dog, safe(st.builds(Cat) | st.builds(Dog) | st.builds(Cat, Lives=SMALL) | st.builds(Dog, Years=SMALL))),
]


class Wrapped(BaseModel):
    @pydantic.model_validator(mode="wrap")
    @classmethod
    def unchanged(cls, data: Any, proceed: Any) -> Any:
        return proceed(data)


class Initialized(BaseModel):
    def __init__(self, **fields: Any):
        super().__init__(**fields)


class Forbidding(BaseModel, extra="forbid"):
    pass


class Named(Initialized, populate_by_name=True):
    pass


def in_list(inner: Drawn) -> Drawn:
    lists = st.lists(inner.values, max_size=2)
    return Drawn(list[inner.hint], lists.map(lambda all: ([it for it, _ in all], any(it for _, it in all))))  # type: ignore[name-defined]


def in_dict(inner: Drawn) -> Drawn:
    return Drawn(dict[int, inner.hint], inner.values.map(lambda it: ({7: it[0]}, it[1])))  # type: ignore[name-defined]


@st.composite
def models(draw: st.DrawFn, depth: int = 2) -> Drawn:
    fields: dict[str, Any] = {"id": (uuid.UUID, Field(default_factory=uuid.uuid4))}
    required: dict[str, Any] = {}
    optional: dict[str, Any] = {}
    for name in "abc"[: draw(st.integers(1, 3))]:
        inner = draw(models(depth - 1) if depth and draw(st.booleans()) else st.sampled_from(LEAVES))
        inner = draw(st.sampled_from([inner, inner, in_list(inner), in_dict(inner)]))
        key = name.upper()
        alias: Any = draw(st.sampled_from([None, key, AliasChoices(key, f"{key}2"), AliasPath(key, "at")]))
        if isinstance(alias, AliasPath):
            inner = inner._replace(values=inner.values.map(lambda it: ({"at": it[0]}, it[1])))

        # pydantic does not validate a default, so it need not fit.
        default = draw(st.sampled_from([..., None, "Default"]))
        fields[name] = (inner.hint, Field(default, validation_alias=alias))
        (required if default is ... else optional)[key if alias else name] = inner.values

    base: Any = draw(st.sampled_from([BaseModel, Wrapped, Initialized, Forbidding, Named]))
    model = pydantic.create_model(f"Model{next(_numbers)}", __base__=base, **fields)

    def make(given: dict[str, Any]) -> tuple[Any, bool]:
        return model(**{key: it for key, (it, _) in given.items()}), any(it for _, it in given.values())

    return Drawn(model, st.fixed_dictionaries(required, optional=optional).map(make))


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@settings(SEEDED, max_examples=1500 if os.environ.get("UCRPC_LONG") else 80)
@given(data=st.data())
def test_a_drawn_model_arrives_unchanged_and_is_refused_only_if_it_cannot(data: st.DataObject) -> None:
    drawn = data.draw(models())
    drawn = data.draw(st.sampled_from([drawn, in_list(drawn)]))
    value, is_lost = data.draw(drawn.values)
    with Remote(drawn.hint) as remote:
        by_name = remote.channel.bind("test.Models/echo")
        if not is_lost:
            by_name(value=value)
            assert outline([remote.echo(value), *remote.stream(value), *remote.got]) == outline([value] * 4)
            return

        with pytest.raises(ucrpc.InvalidArgument, match="would not arrive as it is"):
            remote.echo(value)
        with pytest.raises(ucrpc.InvalidArgument, match="would not arrive as it is"):
            by_name(value=value)
        remote.got.append(value)
        with pytest.raises(ucrpc.Internal, match="would not arrive as it is"):
            remote.give()


class Settings(BaseModel, arbitrary_types_allowed=True):
    temperature: float = 1.0
    layout: dict[str, Any] | None = Field(default=None, alias="schema")
    stop: list[str] = []
    bias: Array = Field(default_factory=lambda: np.ones(2))
    tenant: str = Field(default="public", exclude=True)
    origin: pydantic.HttpUrl | None = None


@dataclasses.dataclass
class Batch:
    settings: pydantic.RootModel[list[Settings]]


@pytest.mark.usefixtures("size")
def test_unset_fields_stay_unset_and_keep_their_values() -> None:
    sent = Settings(origin=pydantic.HttpUrl("http://localhost/a"))
    sent.stop.append("changed in place")
    with Remote(Batch) as remote:
        [got] = remote.echo(Batch(pydantic.RootModel[list[Settings]]([sent]))).settings.root
    assert outline(got) == outline(sent)

    with Remote(Settings) as remote:
        remote.got.append(sent)
        reply = remote.channel.call("test.Models/give", b"{}")
        assert b'"temperature"\t:1.0' in reply.message and list(reply.arrays) == ["bias"]
        assert remote.echo({"schema": {"a": 1}}).layout == {"a": 1}


def test_a_refusal_names_the_place_and_no_value() -> None:
    class Command(BaseModel):
        actions: list[Pause | Abort]

    with Remote(Command) as remote, pytest.raises(ucrpc.InvalidArgument) as caught:
        remote.echo(Command(actions=[Pause(request="a"), Abort(request="secret")]))
    assert "Command.actions has the type Abort, and would get Pause" in caught.value.message
    assert not remote.got and "secret" not in caught.value.message


@pytest.mark.usefixtures("size")
def test_a_call_by_name_is_refused_only_for_an_argument_that_becomes_the_model_again() -> None:
    class Prompt(BaseModel):
        text: Annotated[str, pydantic.AfterValidator(lambda it: "<s>" + it)]

    @dataclasses.dataclass
    class Prompts:
        all: dict[str, list[Prompt]]

    service = ucrpc.Service("test.Prompts", typed=True)

    @service.method
    def texts(plain: Any, typed: Prompts, x: Array) -> list[str]:
        return [plain["text"], typed.all["a"][0].text]

    with ucrpc.Server(f"mem://models-{next(_numbers)}", service) as server:
        by_name = ucrpc.Channel(server.address, timeout=PATIENCE).bind("test.Prompts/texts")
        sent = Prompt(text="a")
        assert by_name(x=np.ones(1), typed={"all": {"a": [{"text": "b"}]}}, plain=sent) == ["<s>a", "<s>b"]
        with pytest.raises(ucrpc.InvalidArgument, match=r"'typed' would not arrive as it is"):
            by_name(x=np.ones(1), typed=Prompts({"a": [sent]}), plain={"text": "b"})


def test_an_extra_field_replaces_no_field() -> None:
    class Sampling(BaseModel, extra="allow"):
        top_k: int = Field(1, alias="topK")

    with Remote(Sampling) as remote:
        harmless = Sampling.model_validate({"topK": 2, "seed": 7})
        assert remote.echo(harmless) == harmless
        for fields in ({"topK": 2, "top_k": 9}, {"top_k": 9}):
            with pytest.raises(ucrpc.InvalidArgument, match=r"changes Sampling\.top_k"):
                remote.echo(Sampling.model_validate(fields))


def test_a_constraint_edits_no_text() -> None:
    class Tag(BaseModel):
        text: Annotated[str, pydantic.StringConstraints(to_lower=True)]

    with Remote(Tag) as remote:
        assert remote.echo(Tag(text="B")).text == "b"
        with pytest.raises(ucrpc.InvalidArgument, match=r"changes Tag\.text"):
            remote.echo(Tag.model_construct(text="B"))


@pytest.mark.parametrize("hint", [int, int | str])
def test_a_field_that_its_condition_excludes_must_have_its_default(hint: Any) -> None:
    class Limit(BaseModel):
        count: hint = Field(5, exclude_if=lambda it: it in (0, 5))

    with Remote(Limit) as remote:
        assert [remote.echo(Limit(count=it)).count for it in (1, 5)] == [1, 5]
        with pytest.raises(ucrpc.InvalidArgument, match="excluded field 'count'"):
            remote.echo(Limit(count=0))


def test_what_worked_by_a_documented_rule_is_not_refused() -> None:
    class Lenient(BaseModel, arbitrary_types_allowed=True):
        pause: Pause
        other: Any
        x: Array
        either: float | str = float("nan")
        sizes: tuple[int, ...] = [1]  # type: ignore[assignment]
        first: int = Field(0, alias="second")
        second: int = Field(0, alias="first")

        @pydantic.model_validator(mode="after")
        def clip(self) -> Any:
            self.x.clip(0, 1, out=self.x)
            return self

    sent = Lenient(pause=Pause(request="a"), other={"1": (2,)}, x=np.ones(2), first=1, second=2)
    with Remote(Lenient) as remote, pytest.warns(UserWarning, match="serializer"):
        got = remote.echo(sent)
    assert (got.pause, got.other, got.sizes, got.first) == (Pause(request="a"), {"1": [2]}, (1,), 2)


@pydantic.dataclasses.dataclass
class Sized:
    size: int = Field(1, gt=0)


class Limits(TypedDict):
    counts: list[pydantic.PositiveInt | None]


@pytest.mark.parametrize(
    ("hint", "good", "bad"),
    [
        (pydantic.PositiveInt, 5, -5),
        (Annotated[list[int], Field(max_length=1)], [1], [1, 2]),
        (Limits, {"counts": [None, 1]}, {"counts": [1, None, 0]}),
        (dict[str, Sized], {"a": Sized(2)}, {"a": {"size": -5}}),
    ],
)
def test_constraints_hold_outside_models_too(hint: Any, good: Any, bad: Any) -> None:
    with Remote(hint) as remote:
        assert remote.echo(good) == good
        with pytest.raises(ucrpc.InvalidArgument, match="does not fit"):
            remote.echo(bad)
        assert remote.got == [good]


T = TypeVar("T")


class Chain(NamedTuple, Generic[T]):
    value: T
    rest: "list[Chain[T]]"


class Renamed(msgspec.Struct, rename="camel", tag=True):
    top_p: float


@pydantic.dataclasses.dataclass
class Parsed:
    tags: Annotated[list[str], pydantic.BeforeValidator(lambda it: it.split())]


@pydantic.dataclasses.dataclass
class Unlimited:
    limit: int = Field(default=0, gt=0)


class Early(BaseModel, defer_build=True):
    late: "Late | None" = None


class Late(BaseModel):
    early: list[Early]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Chain[int], Chain(1, [Chain(2, [])])),
        (Renamed, Renamed(0.5)),
        (Parsed, Parsed("a b")),  # type: ignore[arg-type]
        (Unlimited, Unlimited()),
        (Early, Early(late=Late(early=[Early()]))),
        (pydantic.Base64Str, "decoded!"),
        (pydantic.FilePath, Path("/on/another/machine")),
        (Annotated[Array | None, Field(description="any"), ["unhashable"]], None),
        (NewType("Id", int), 1),
    ],
)
def test_unusual_annotations_travel(hint: Any, value: Any) -> None:
    with Remote(hint) as remote:
        assert outline(remote.echo(value)) == outline(value)


def test_a_result_may_be_any_model_for_a_caller_by_name() -> None:
    with Remote(BaseModel) as remote:
        remote.got.append(Pause(request="a"))
        assert remote.channel.bind("test.Models/give")() == {"request": "a"}


def test_what_cannot_travel_names_the_remedy() -> None:
    class Login(BaseModel):
        roles: Annotated[list[str], pydantic.BeforeValidator(lambda it: it.split())]
        token: pydantic.SecretStr | None = None

    with Remote(Login) as remote:
        with pytest.raises(ucrpc.Internal, match="AttributeError: it must also accept"):
            remote.echo(Login.model_validate({"roles": "a b"}))
        with pytest.raises(TypeError, match="get_secret_value"):
            remote.echo(Login.model_validate({"roles": "a b", "token": "t"}))
    with pytest.raises(TypeError, match="a field of another model"):
        Remote(Cat | Dog)


def test_a_dataclass_of_pydantic_gets_its_defaults() -> None:
    with Remote(Sized) as remote:
        assert remote.echo({}) == Sized(1)


@dataclasses.dataclass
class Older:
    top_p: float = 1.0


@dataclasses.dataclass
class Newer(Older):
    seed: int = 0


class Timed(Pause):
    seconds: int = 1


class Order(BaseModel):
    action: Pause | Abort


NOON = datetime.datetime(2020, 1, 2, 12, tzinfo=datetime.UTC)


def zone(rule: bytes) -> zoneinfo.ZoneInfo:
    """The system may have no database."""
    block = b"TZif2" + bytes(31) + b"\0\0\0\1\0\0\0\4" + bytes(6) + b"UTC\0"
    return zoneinfo.ZoneInfo.from_file(io.BytesIO(2 * block + b"\n" + rule + b"\n"))


FIXED, SEASONAL = (NOON.replace(tzinfo=zone(it)) for it in (b"UTC0", b"GMT0BST,M3.5.0/1,M10.5.0"))


@dataclasses.dataclass
class Holder:
    content: Any


class Tenant(BaseModel):
    name: str = Field(default="public", exclude=True)


class Counts(TypedDict):
    tokens: int


@pytest.mark.parametrize(
    ("hint", "harmless", "sent", "text"),
    [
        (dict[str, Any], {"0": {"1": 1}}, {"state": [{0: 1}]}, "keys .*would become strings"),
        (dict, {"0": 1}, {0.5: 1}, "keys .*would become strings"),
        (dict[str, int], {"0": 1}, {0: 1}, "keys .*would become strings"),
        (dict[int, Any], {0: {"a": 1}}, {0: {DATE: 1}}, "keys .*would become strings"),
        (Any, {"1": 1}, Holder({uuid.UUID(int=15 << 124): 1}), "keys .*would become strings"),
        (list[Older], [Older()], [Older()] * 100 + [Newer(seed=7)], "Newer would become|no field 'seed'"),
        (Pause, Pause(request="a"), {"request": "a", "seed": 7}, "Pause has no field 'seed'"),
        (Counts, {"tokens": 1}, {"tokens": 1, "bytes": 2}, "Counts has no field 'bytes'"),
        (Pause | None, Pause(request="a"), Timed(request="a"), "Timed would become|no field 'seconds'"),
        (Tenant, Tenant(), Tenant(name="a"), "excluded field 'name'"),
        (list[datetime.datetime], [NOON, FIXED], [NOON] * 100 + [SEASONAL], "fixed offset"),
        (dict[datetime.datetime, int], {FIXED: 1}, {SEASONAL: 1}, "fixed offset"),
    ],
)
def test_a_value_that_would_lose_a_part_is_refused(hint: Any, harmless: Any, sent: Any, text: str) -> None:
    with Remote(hint) as remote:
        by_name = remote.channel.bind("test.Models/echo")
        assert remote.echo(harmless) == harmless
        by_name(value=harmless)
        for call in (remote.echo, remote.stream, by_name) * 2:
            with pytest.raises(ucrpc.InvalidArgument, match=text):
                call(value=sent)
        assert remote.got == [harmless] * 2

        remote.got.append(sent)
        with pytest.raises(ucrpc.Internal, match=text):
            remote.give()


def test_a_subclass_inside_a_model_is_refused() -> None:
    sent = Order(action=Timed(request="a"))
    with Remote(Order) as remote:
        for call in (remote.echo, remote.channel.bind("test.Models/echo")):
            with pytest.raises(ucrpc.InvalidArgument, match="Timed would become a Pause"):
                call(value=sent)


def test_unknown_fields_pass_in_a_result_and_in_a_model_that_asks_for_that() -> None:
    class Tolerant(BaseModel, extra="ignore"):
        request: str

    class Outdated:
        def give(self) -> Older:
            raise NotImplementedError

    with Remote(Tolerant) as remote:
        assert remote.echo({"request": "a", "seed": 7}) == Tolerant(request="a")
    with Remote(Newer) as remote:
        remote.got.append(Newer(0.5, 7))
        assert remote.channel.proxy(Outdated, "test.Models").give() == Older(0.5)


def test_an_old_pydantic_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    class Plain(pydantic.BaseModel):
        text: str

    def echo(value: Plain) -> Plain:
        return value

    monkeypatch.setattr(pydantic, "VERSION", "2.13.4")
    with pytest.raises(TypeError, match="pip install --upgrade pydantic"):
        ucrpc.Service("test.Old", typed=True).method(echo)
