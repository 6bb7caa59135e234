"""Draws classes and their values. Each arrives equal or is refused, and no hook of it runs at the sender."""

import collections
import contextlib
import dataclasses
import datetime
import decimal
import enum
import itertools
import os
import pathlib
import random
import uuid
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple

import attrs
import msgspec
import numpy as np
import pydantic
import pytest
from parsers import are_notes_accepted
from support import HERE

import ucrpc
from ucrpc._arrays._layout import Malformed
from ucrpc._codec import _notes
from ucrpc._codec._arguments import TypedSignature, UnknownSignature

SEEDS = 5000 if os.environ.get("UCRPC_LONG") else 300
_numbers = itertools.count()
runs: collections.Counter[str] = collections.Counter()
"""How often each kind of code of the drawn classes has run."""


class Level(enum.Enum):
    LOW = 1


class Text(str):
    def __str__(self) -> str:
        runs["str"] += 1
        return "***"


class Count(int):
    pass


class Seconds(float):
    pass


class Blob(bytes):
    pass


class Day(datetime.date):
    pass


class Meters(np.ndarray[Any, Any]):
    pass


class Ledger(list[int]):
    owner = ""


def ledger() -> Ledger:
    made = Ledger([1])
    made.owner = "a"
    return made


class Drawn(NamedTuple):
    hint: Any
    make: Callable[[], Any]
    is_safe: bool = True
    """Its values must arrive under `hint`."""


def leaves(draw: random.Random) -> list[Drawn]:
    noon = datetime.datetime(2027, 10, 31, 12)
    return [
        Drawn(int, lambda: draw.randrange(100)),
        Drawn(float, draw.random),
        Drawn(str, lambda: draw.choice(["", "Ab", "é\r\t"])),
        Drawn(bytes, lambda: draw.randbytes(3)),
        Drawn(list[float], lambda: [draw.random() for _ in range(draw.choice([1, 5, 70]))]),
        Drawn(frozenset[int], lambda: frozenset([8, 0, 16])),
        Drawn(decimal.Decimal, lambda: decimal.Decimal("1.10")),
        Drawn(pathlib.Path, lambda: pathlib.Path("a/b")),
        Drawn(uuid.UUID, lambda: uuid.UUID(int=draw.getrandbits(128))),
        Drawn(datetime.datetime, lambda: noon),
        Drawn(Level, lambda: Level.LOW),
        Drawn(np.ndarray, lambda: np.arange(3.0)),
    ] * 3 + [
        Drawn(datetime.datetime, lambda: noon.replace(fold=1), False),
        Drawn(str, lambda: Text("secret"), False),
        Drawn(int, lambda: Count(3), False),
        Drawn(float, lambda: Seconds(0.5), False),
        Drawn(bytes, lambda: Blob(b"a"), False),
        Drawn(datetime.date, lambda: Day(2027, 1, 2), False),
        Drawn(np.ndarray, lambda: np.ones(2).view(Meters), False),
        Drawn(list[int], ledger, False),
        Drawn(list[int], lambda: Ledger([1]), False),
    ]


def changed(value: Any) -> Any:
    """Changes the value in place if it can."""
    if type(value) is np.ndarray:
        value += 1
    elif type(value) is list:
        value.reverse()
        value += value[:1]
    return value * 2 + 1 if type(value) in (int, float) else value + "!" if type(value) is str else value


def hook_of(effect: str) -> Callable[..., None]:
    def hook(self: Any, *context: Any) -> None:
        runs["hook"] += 1
        if effect == "change":
            self.a = changed(self.a)
        elif effect in ("blank", "fresh"):
            self._state = [next(_numbers)] if effect == "fresh" else []

    return hook


def counted(code: str, result: Any) -> Any:
    runs[code] += 1
    return result


def draw_class(draw: random.Random, depth: int, is_in_model: bool) -> Drawn:
    # pydantic takes the classes of msgspec and attrs only as instances.
    family = draw.choice(["dataclass", "model"] + ([] if is_in_model else ["struct", "attrs"]))
    name = f"Drawn{next(_numbers)}"
    parts = {it: draw_type(draw, depth - 1, is_in_model or family == "model") for it in "ab"}
    hints = {key: it.hint for key, it in parts.items()}
    effect = draw.choice(["none", "none", "check", "change", "change", "blank", "fresh"])
    sets_state = draw.random() < 0.1
    hook = {"dataclass": "__post_init__", "struct": "__post_init__", "attrs": "__attrs_post_init__"}.get(family)
    members = {} if effect == "none" else {hook or "model_post_init": hook_of(effect)}

    kind: Any
    if family == "dataclass":
        kind = dataclasses.make_dataclass(name, list(hints.items()), namespace=members)
    elif family == "struct":
        is_list = draw.random() < 0.3
        kind = msgspec.defstruct(
            name, list(hints.items()), namespace=members, dict=True, array_like=is_list, tag=is_list
        )
    elif family == "attrs":
        fields = {"a": attrs.field(type=hints["a"]), "_b": attrs.field(type=hints["b"])}
        kind = attrs.make_class(name, fields, class_body=members)
    else:
        if draw.random() < 0.3:
            inner = hints["b"]
            hints["b"] = Annotated[inner, pydantic.AfterValidator(lambda it: counted("validator", it))]
        members["_state"] = pydantic.PrivateAttr(default_factory=lambda: counted("factory", []))
        body = {"__annotations__": hints, "model_config": {"arbitrary_types_allowed": True}, "__module__": __name__}
        kind = type(name, (pydantic.BaseModel,), body | members)

    def make() -> Any:
        value = kind(**{key: it.make() for key, it in parts.items()})
        if sets_state:
            value._state = draw.choice([["set by the program"], None, (it for it in "a")])
        return value

    is_in_doubt = effect == "fresh" or sets_state or (effect == "change" and (is_in_model or family == "model"))
    return Drawn(kind, make, not is_in_doubt and all(it.is_safe for it in parts.values()))


def draw_type(draw: random.Random, depth: int, is_in_model: bool = False) -> Drawn:
    inner = draw_class(draw, depth, is_in_model) if draw.random() < 0.45 * depth else draw.choice(leaves(draw))
    hint: Any = inner.hint
    options = [
        Drawn(list[hint], lambda: [inner.make(), inner.make()], inner.is_safe),
        Drawn(dict[int, hint], lambda: {7: inner.make()}, inner.is_safe),
        Drawn(tuple[int, hint], lambda: (1, inner.make()), inner.is_safe),
        Drawn(hint | None, inner.make, inner.is_safe),
        Drawn(Any, inner.make, False),
    ]
    return draw.choice([inner] * 5 + options)


def parts_of(value: Any) -> tuple[dict[str, Any], dict[str, Any]] | None:
    """The fields and the other attributes of an instance of a drawn class."""
    if not type(value).__name__.startswith("Drawn"):
        return None
    state = vars(value) | (getattr(value, "__pydantic_private__", None) or {})
    names = [it for it in ("a", "b", "_b") if hasattr(value, it)]
    return {it: getattr(value, it) for it in names}, {key: it for key, it in state.items() if key not in names}


def outline(value: Any) -> Any:
    """Equal only for equal classes and state."""
    if parts := parts_of(value):
        return type(value), outline(parts)
    if isinstance(value, dict | list | tuple):
        members = value.items() if isinstance(value, dict) else value
        return type(value), getattr(value, "__dict__", None), [outline(it) for it in members]
    return type(value), sorted(value) if isinstance(value, frozenset) else repr(value)


def has_arrived(sent: Any, got: Any) -> bool:
    """Allows only what the manual says of `Any`: tuples as lists, enums as their values, classes as dictionaries."""
    if outline(sent) == outline(got):
        return True
    if parts := parts_of(sent):
        fields, others = parts
        if theirs := parts_of(got):
            return type(sent) is type(got) and has_arrived(fields, theirs[0]) and others == theirs[1]
        return not others and has_arrived([type(sent).__name__, *fields.values()] if type(got) is list else fields, got)
    if type(sent) is dict:
        return type(got) is dict and list(sent) == list(got) and has_arrived([*sent.values()], [*got.values()])
    if type(sent) in (list, tuple):
        return type(got) in (list, tuple) and len(sent) == len(got) and all(map(has_arrived, sent, got))
    return sent is Level.LOW and got == 1


def transfers(hint: Any) -> list[tuple[Callable[[Any], Any], Callable[..., Any]]]:
    """The two halves of each way in which a value travels: as an argument, one of a call by name, and a result."""

    def echo(value: hint) -> hint:
        return value

    typed = TypedSignature(echo)
    return [
        (lambda it: typed.encode_arguments({"value": it}, True), lambda *wire: typed.arguments(*wire)["value"]),
        (
            lambda it: UnknownSignature().encode_arguments({"value": it}, False),
            lambda *wire: typed.arguments(*wire)["value"],
        ),
        (lambda it: typed.encode_result(it, True), typed.result),
    ]


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_value_arrives_equal_or_is_refused_and_its_sender_stays_as_it_was() -> None:
    outcomes: collections.Counter[tuple[bool, bool]] = collections.Counter()
    for seed in range(SEEDS):
        drawn = draw_type(random.Random(seed), 2)
        sent = drawn.make()
        before = outline(sent)
        for hint in (drawn.hint, Any):
            must_arrive = drawn.is_safe and hint is drawn.hint
            for send, receive in transfers(hint):
                counts, got = runs.copy(), []
                refusals = () if must_arrive else (ucrpc.InvalidArgument, Malformed, TypeError)
                with contextlib.suppress(*refusals):
                    try:
                        message, arrays = send(sent)
                    finally:
                        assert runs == counts, f"seed {seed}"
                    got.append(receive(message, {name: it.copy() for name, it in arrays.items()}))

                assert outline(sent) == before, f"seed {seed}"
                assert all(has_arrived(sent, it) for it in got), f"seed {seed}"
                assert not must_arrive or outline(got[0]) == before, f"seed {seed}"
                outcomes[must_arrive, bool(got)] += 1

    # The rarest outcome, a value that arrives although it may be refused, comes about once in two seeds.
    assert len(outcomes) == 3 and min(outcomes.values()) > SEEDS / 3
    assert runs.keys() == {"hook", "validator", "factory"}


@dataclasses.dataclass
class Run:
    seeds: list[int]

    def __post_init__(self) -> None:
        runs["hook"] += 1


def test_a_default_argument_runs_no_hook_at_the_sender() -> None:
    default = Run([1])

    def train(run: Run = default, other: Run = None) -> None: ...  # type: ignore[assignment]

    counts = runs.copy()
    assert TypedSignature(train).defaults == {"run": default} and runs == counts


def test_damaged_notes_are_refused_or_harmless() -> None:
    [(send, receive), *_] = transfers(list[Run])
    message, _ = send([Run([1]), Run([2])])
    message = message[: message.rindex(b"\r\r\r") + 1]
    text, draw = message[: message.rindex(b"}") + 1], random.Random(0)

    def note(depth: int) -> _notes.Note:
        members = {draw.randrange(-1, 3): note(depth - 1) for _ in range(depth)}
        sort: Any = draw.choice(["json", "scalar", "list", "set", "dict", "record", "model"])
        state = {"x": ""} if draw.random() < 0.1 else {}
        return _notes.Note(sort, "Run", draw.random() < 0.5, members, "", state, draw.choice(["", "", "0"]))

    assert 0 < sum(are_notes_accepted(msgspec.json.encode({"value": note(3)})) for _ in range(500)) < 500
    valid, accepted = (HERE / "corpus" / "valid-notes").read_bytes(), 0
    assert are_notes_accepted(valid)
    for _ in range(2000):
        at = draw.randrange(len(valid))
        accepted += are_notes_accepted(valid[:at] + draw.choice([b"", b"0", b"1", b"-", b"9"]) + valid[at + 1 :])
    assert 0 < accepted < 2000

    huge = _notes.append(text + b" " * (1 << 20), {"value": _notes.Note("list", "a" * (1 << 20))})
    for damaged in (message[:-9] + b"\r", message[:-2] + b"\t \t\r", huge.replace(b" " * (1 << 20), b"")):
        with pytest.raises(Malformed, match="malformed or too long"):
            receive(damaged, {})


def test_notes_that_repeat_themselves_may_be_far_longer_than_their_values() -> None:
    kind = dataclasses.make_dataclass("N" * 200, [], namespace={"__post_init__": lambda self: None})
    [(send, receive), *_] = transfers(list[kind])  # type: ignore[valid-type]
    assert len(receive(*send([kind()] * 2000))) == 2000


@dataclasses.dataclass
class Sample:
    score: Any
    tokens: Any

    def __post_init__(self) -> None:
        if self.score == 1:
            self.score = 2
        elif self.score == 3:
            self.tokens.append(0)


class Score(pydantic.BaseModel):
    value: Annotated[int, pydantic.AfterValidator(abs)]


def test_one_item_of_a_long_list_is_not_taken_for_the_others() -> None:
    def samples(**last: Any) -> list[Sample]:
        values = [Sample(0, [at]) for at in range(100)]
        vars(values[-1]).update(last)
        return values

    for send, receive in transfers(list[Sample]):
        assert receive(*send(samples())) == samples()
        assert send(samples())[0].count(b" ") < 1000
        for score in (1, 3):
            assert receive(*send(samples(score=score))) == samples(score=score)
        for name, it, reason in [("seen", [1], "'seen' of Sample"), ("score", decimal.Decimal(4), "a Decimal")]:
            with pytest.raises((ucrpc.InvalidArgument, Malformed), match=reason):
                receive(*send(samples(**{name: it})))

    for send, receive in transfers(list[Score]):
        with pytest.raises((ucrpc.InvalidArgument, Malformed), match=r"changes Score\.value"):
            receive(*send([Score(value=1), Score.model_construct(value=-1)]))


def test_a_note_for_all_items_cannot_have_members() -> None:
    each = _notes.Note("record", "Plan", True)
    assert are_notes_accepted(msgspec.json.encode({"value": _notes.Note("list", each=each)}))
    each.members = {0: _notes.Note("list")}
    assert not are_notes_accepted(msgspec.json.encode({"value": _notes.Note("list", each=each)}))
