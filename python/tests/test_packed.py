"""Packed values and the fast paths beside them give the results of plain JSON, of msgspec and of pydantic."""

import dataclasses
import json
import math
import re
import struct
from typing import Any

import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from support import PATIENCE
from test_pydantic import Remote, models, outline
from test_typed import SEEDED

import ucrpc
from ucrpc import _native
from ucrpc._arrays._layout import Malformed
from ucrpc._codec import _json, _unset, _values
from ucrpc._codec._pydantic_models import restorer_of

MANY = settings(SEEDED, max_examples=10 * SEEDED.max_examples)

TEXTS = st.text() | st.sampled_from(["\n", '"\t:', "\\", "\ud800", "$", "{[,"])
INTEGERS = st.integers(-(2**31), 2**31 - 1)
KINDS: list[st.SearchStrategy[Any]] = [st.floats(), INTEGERS, TEXTS, st.binary()]
SCALARS = st.one_of(*KINDS, st.none(), st.booleans(), st.integers(), st.sampled_from([2**31, -(2**31) - 1, 2**64 - 1]))


@st.composite
def long_lists(draw: st.DrawFn) -> list[Any]:
    """Their lengths are around the threshold, and some have one item of another type."""
    items = (draw(st.lists(draw(st.sampled_from(KINDS)), min_size=1, max_size=4)) * 70)[: draw(st.integers(62, 70))]
    if draw(st.booleans()):
        items[draw(st.integers(0, 61))] = draw(SCALARS)
    return items


LONG = st.builds(lambda part, size: (part * size)[:size], TEXTS | st.binary(), st.integers(4094, 4098))
VALUES = st.recursive(
    SCALARS | long_lists() | LONG,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS, inner, max_size=4),
    max_leaves=6,
)


def encode(value: Any, packs: bool) -> tuple[bytes, dict[str, Any]]:
    return _native.encode(value, _values.simplifier, _values.key_text, packs)[:2]


def packed(data: bytes, value: Any) -> bytes:
    return b"\xff" + struct.pack("<Q", len(data)) + data + json.dumps(value).encode()


@MANY
@given(VALUES)
@example([b"a", "\n" * 5000, [0.5] * 64, "é" * 5000, b"", [b"x"] * 64])
def test_a_packed_value_equals_the_plain_one(value: Any) -> None:
    for packs in (False, True):
        message, arrays = encode(value, packs)
        assert repr(_json.decode(message, arrays)) == repr(value)
        assert repr(_json.resolve(_json.parse(message), arrays, math.inf)) == repr(value)

        item: Any = _json.to_item(message, arrays)
        unread = _native.Unread(item if isinstance(item, bytes) else b"".join(map(bytes, item)))
        assert repr(_json.decode(*_json.from_item(unread))) == repr(value)


@pytest.mark.parametrize(
    ("value", "form", "data"),
    [
        ("é" * 2048, "str", b"\xc3\xa9" * 2048),
        (b"\n" * 4095, "bytes", b"\n" * 4095),
        ([0.5] * 64, "list[float]", struct.pack("<d", 0.5) * 64),
        ([-2] * 64, "list[int]", struct.pack("<i", -2) * 64),
        (["é"] * 64, "list[str]", b"\2\0\0\0\xc3\xa9" * 64),
        ([b"a"] * 64, "list[bytes]", b"\1\0\0\0a" * 64),
    ],
    ids=lambda it: type(it).__name__,
)
def test_each_form_has_the_bytes_of_the_manual(value: Any, form: str, data: bytes) -> None:
    assert encode(value, True) == (packed(data, {"$bytes": [form, 0, len(data)]}).replace(b" ", b""), {})


@pytest.mark.parametrize(
    "message",
    [
        b"\xff",
        b"\xff" * 9 + b"1",
        packed(b"abcd", [{"$bytes": ["bytes", 0, 4]}, {"$bytes": ["bytes", 3, 4]}]),
        *(
            packed(b"\xff\0\0\0a", {"$bytes": reference})
            for reference in (
                ["bytes", 0, 6],
                ["bytes", 2, 1],
                ["bytes", -1, 1],
                ["bytes", 0],
                ["str", 0, 1],
                ["list[int]", 0, 5],
                ["list[float]", 0, 4],
                ["list[bytes]", 0, 5],
                ["list[str]", 0, 3],
                ["set", 0, 0],
            )
        ),
    ],
)
def test_a_wrong_reference_is_malformed(message: bytes) -> None:
    with pytest.raises(Malformed):
        _json.decode(*_json.from_item(_native.Unread(message)))


@pytest.mark.usefixtures("size")
def test_only_a_typed_caller_gets_packed_values(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[bytes] = []
    decode = _json.decode

    def note(message: bytes, *others: Any) -> Any:
        seen.append(message[:1])
        return decode(message, *others)

    monkeypatch.setattr(_json, "decode", note)
    lines = ["\n"] * 64
    with Remote(list[str]) as remote:
        assert [remote.echo(lines), *remote.stream(lines), remote.give()] == [lines] * 3
        assert seen == [b"\xff"] * 4 + [b"\r", b"\xff"]
        assert json.loads(remote.channel.call("test.Models/give", b"{}").message) == lines


def test_into_receives_the_short_bytes_of_an_argument_and_of_a_result() -> None:
    service = ucrpc.Service("test.Short")
    ours, theirs = np.zeros(2, np.uint8), np.zeros(2, np.uint8)

    @service.method(into=lambda: {"key": theirs})
    def echo(key: bytes) -> list[bytes]:
        return [key]

    with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        assert channel.bind(echo)(b"ab") == [b"ab"] and theirs.tobytes() == b"ab"
        assert channel.bind(echo, into={"0": ours})(b"cd") == [b"cd"] and ours.tobytes() == b"cd"


def test_a_reader_of_plain_json_refuses_packed_values() -> None:
    with pytest.raises(UnicodeDecodeError):
        json.loads(encode([0.5] * 64, True)[0].decode())


@MANY
@given(st.lists(st.floats() | TEXTS))
def test_strings_and_floats_are_those_of_the_module_json(value: list[Any]) -> None:
    assert repr(json.loads(encode(value, False)[0].decode())) == repr(value)


@MANY
@given(st.lists(st.integers(1, 40).map(lambda it: b"7" * it) | st.sampled_from([b".", b",", b"-" * 5])).map(b"".join))
def test_long_integers_are_found_at_every_offset(text: bytes) -> None:
    assert _native.has_long_integer(text) == bool(re.search(rb"(?<![.0-9])[0-9]{16}", text))


@MANY
@given(st.recursive(st.integers() | st.booleans() | st.just({"a": 1}), st.lists, max_leaves=4), st.data())
def test_a_list_that_needs_no_conversion_is_what_msgspec_makes(plain: Any, data: st.DataObject) -> None:
    hint = data.draw(st.sampled_from([list[int], list[list[int]], list[list[float]], list[dict[str, Any]]]))
    converter = _values.Converter(hint, "it")
    try:
        expected = msgspec.convert(plain, hint)
    except msgspec.ValidationError:
        with pytest.raises(Malformed):
            converter.convert(plain, _unset.NOTHING)
    else:
        assert repr(converter.convert(plain, _unset.NOTHING)) == repr(expected)


@dataclasses.dataclass
class Plain:
    first: Any
    second: Any = dataclasses.field(default_factory=list, init=False)


@dataclasses.dataclass(slots=True)
class Slotted:
    first: Any


class Tagged(msgspec.Struct, tag=True, rename="upper"):
    first: Any


class Row(msgspec.Struct, tag=7, array_like=True):
    first: Any


Pair = dataclasses.make_dataclass("Pair", ["first", "second"])


@MANY
@given(
    st.recursive(
        st.integers() | st.uuids() | st.dates() | st.builds(Pair, st.just(msgspec.UNSET), st.none()),
        lambda inner: st.one_of(
            *(st.builds(it, inner) for it in (Plain, Slotted, Tagged, Row)), st.builds(Pair, inner, inner)
        ),
        max_leaves=6,
    )
)
def test_records_have_the_form_that_msgspec_gives_them(value: Any) -> None:
    assert encode(value, False)[0] == msgspec.json.encode(value)


def marks_in(plain: Any, marked: Any) -> dict[int, list[str]]:
    """The keys of `marked` that end in a tilde are the marked ones."""
    if isinstance(plain, list):
        return {key: it for pair in zip(plain, marked, strict=True) for key, it in marks_in(*pair).items()}
    if not isinstance(plain, dict):
        return {}
    names = [it[:-1] for it in marked if it.endswith("~")]
    return marks_in(list(plain.values()), list(marked.values())) | ({id(plain): names} if names else {})


KEYS = st.sampled_from(["a~", "b", "~", '"~', "\\", "é~", "\ud800~", "{,", "]~"])


@MANY
@given(st.recursive(KEYS | st.none(), lambda it: st.lists(it) | st.dictionaries(KEYS, it), max_leaves=12))
def test_the_scan_finds_the_marks_that_a_second_parse_finds(marked: Any) -> None:
    message = json.dumps(marked).encode().replace(b'~":', b'"\t:')
    plain = json.loads(message)
    assert _unset.find(message, plain) == marks_in(plain, marked)


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@settings(SEEDED, max_examples=3 * SEEDED.max_examples)
@given(data=st.data())
def test_a_list_of_models_is_dumped_and_restored_as_each_one_is(data: st.DataObject) -> None:
    drawn = data.draw(models())
    sent = [it for it, _ in data.draw(st.lists(drawn.values, min_size=1, max_size=3))]
    message, _ = encode(sent, False)
    assert json.loads(message) == msgspec.to_builtins([it.model_dump(by_alias=False) for it in sent], str_keys=True)

    restorer = restorer_of(drawn.hint)
    whole, items = json.loads(message), json.loads(message)
    unset = _unset.find(message, items)
    expected = [restorer.restore(it, {}, unset) for it in items]
    assert outline(restorer.restore_list(whole, _unset.find(message, whole))) == outline(expected)


def test_a_list_of_models_heeds_their_overrides_and_reports_one_error() -> None:
    class Masked(pydantic.BaseModel):
        text: str

        def model_dump(self, **options: Any) -> dict[str, Any]:
            return {"text": self.text + " dumped"}

        @classmethod
        def model_validate(cls, obj: Any, **options: Any) -> Any:
            return cls(text=obj["text"].removesuffix(" dumped"))

    class Secret(pydantic.BaseModel, hide_input_in_errors=True):
        pin: int

    with Remote(list[Masked]) as remote:
        assert remote.echo([Masked(text="a")]) == [Masked(text="a")]
        assert remote.channel.bind("test.Models/give")() == [{"text": "a dumped"}]
    with Remote(list[Secret]) as remote, pytest.raises(ucrpc.InvalidArgument, match="1 validation error") as caught:
        remote.echo([{"pin": "hunter2"}] * 100)
    assert "hunter2" not in caught.value.message


@pytest.mark.parametrize(("size", "ahead", "group"), [(4096, 256, 1), (64 << 10, 39, 8), (1 << 20, 4, 1)])
def test_a_producer_is_far_ahead_only_with_short_messages(size: int, ahead: int, group: int) -> None:
    sender, stream = _native.pipe()
    for _ in range(ahead):
        assert sender.send(bytes(size)).wait(PATIENCE)
    for _ in range(group):
        stream.ready().wait()
        stream.pop()
    for _ in range(group):
        assert sender.send(bytes(size)).wait(PATIENCE)
    with pytest.raises(TimeoutError):
        sender.send(bytes(size)).wait(0)
