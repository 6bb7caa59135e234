"""Seeded properties of the parsers that read what a peer sends."""

import collections
import http
import json
import math
import random
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from parsers import is_accepted
from support import HERE

from ucrpc import _native
from ucrpc._arrays import _dtypes, _layout
from ucrpc._codec import _json


def encode_item(arrays: dict[str, _dtypes.Array]) -> bytes:
    parts = _json.to_item(*_json.encode(arrays))
    assert isinstance(parts, list)
    return b"".join(part if isinstance(part, bytes) else part.tobytes() for part in parts)


def random_arrays(chance: random.Random) -> dict[str, _dtypes.Array]:
    arrays = {}
    for _ in range(chance.randint(1, 4)):
        name = "".join(chance.choices('ab$"\\\n\0é\U0001f600', k=chance.randint(0, 3)))
        dtype = _dtypes.by_name(chance.choice([*_dtypes.STANDARD, *_dtypes.EXTENDED]))
        shape = [chance.randint(0, 3) for _ in range(chance.randint(0, 3))]
        arrays[name] = np.frombuffer(chance.randbytes(math.prod(shape) * dtype.itemsize), dtype).reshape(shape)
    return arrays


@pytest.fixture(params=["before", "after"])
def place_of_description(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "after":
        monkeypatch.setattr(_layout, "_MAX_BYTES", 8)


@pytest.mark.usefixtures("place_of_description")
def test_any_arrays_come_back() -> None:
    def outline(arrays: dict[str, _dtypes.Array]) -> object:
        return [(name, array.dtype, array.shape, array.tobytes()) for name, array in arrays.items()]

    chance = random.Random(1)
    for _ in range(1000):
        arrays = random_arrays(chance)
        assert outline(_json.decode(*_json.from_item(_native.Unread(encode_item(arrays))))) == outline(arrays)


def test_an_item_with_small_arrays_has_the_same_bytes_on_both_paths() -> None:
    chance = random.Random(3)
    for _ in range(300):
        arrays = random_arrays(chance)
        item: Any = _native.pack_item(*_json.encode(arrays))
        assert bytes(item) == encode_item(arrays)

    numbers = np.arange(8)
    for other in numbers[::2], numbers.astype(">i4"), np.zeros(1 << 15, "int8"), np.zeros(8, _dtypes.ARROW):
        assert _native.pack_item(b"{}", {"small": numbers, "other": other}) is None


@pytest.mark.usefixtures("place_of_description")
def test_a_mutated_item_is_refused_or_is_what_it_describes() -> None:
    chance = random.Random(2)
    insertions = [b"", b"-", b"0", b"9" * 19, b"null", b"true", b"e9", b".0", b"\xff", b"\n", b"[", b"]", b",", b'"']
    accepted = 0
    for _ in range(300):
        valid = encode_item(random_arrays(chance))
        for _ in range(20):
            item = bytearray(valid)
            for _ in range(chance.randint(1, 2)):
                at = chance.randrange(len(item))
                item[at : at + chance.randint(0, 2)] = chance.choice(insertions)
            accepted += is_accepted(bytes(item))
    assert 60 < accepted < 3000


@pytest.mark.parametrize("path", sorted((HERE / "corpus").iterdir()), ids=lambda path: path.name)
def test_the_corpus_is_read_as_its_names_say(path: Path) -> None:
    assert is_accepted(path.read_bytes()) == path.name.startswith("valid")


def test_a_description_in_a_stream_has_the_limit_of_one_in_metadata() -> None:
    frame = len(_layout.describe({"": np.empty(0, "int8")})[0])
    longest = encode_item({"x" * (_layout._MAX_BYTES - frame): np.empty(0, "int8")})
    assert is_accepted(longest)
    assert not is_accepted(longest.replace(b"\n", b"\n ", 1))


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ('[["a","int8",[0]],["a","int8",[0]]]', "entry 1"),
        ('[["a","int8",[true]]]', "entry 0"),
        ('[["a","int8",[-1]]]', "entry 0"),
        ('[["a","int8",[1],0]]', "entry 0"),
        (json.dumps([["a", "int8", [1 << 63]]]), "entry 0"),
        (json.dumps([["a", "int8", [1] * 33]]), "entry 0"),
        (json.dumps([["a", "int16", [0, 1 << 62]]]), "'a' has an impossible shape"),
        (json.dumps([["a", "x" * 1000, []]]), "'a' has the unknown dtype 'x{79}$"),
        (json.dumps([[name, "int8", [1 << 62]] for name in "abcd"]), f"described as {1 << 64} bytes"),
    ],
    ids=lambda it: it[:30],
)
def test_a_wrong_description_is_named(text: str, fault: str) -> None:
    with pytest.raises(_layout.Malformed, match=fault):
        _layout.views(text, b"")


def test_a_description_after_the_arrays_has_a_limit() -> None:
    for length in (_layout._MAX_TRAILER, _layout._MAX_TRAILER + 1):
        assert is_accepted(b"0\n%d\n" % length + b"[]".ljust(length)) == (length == _layout._MAX_TRAILER)


def test_each_path_with_one_array_gives_its_name() -> None:
    chance = random.Random(3)
    # The characters around "." decide the order in which the paths are searched.
    keys = ["", "a", "a.b", "a-", "a/", "b", "0", "0.a", ".", "\ud800"]

    def draw(path: str, prefix: str, depth: int) -> object:
        if depth == 0 or chance.random() < 0.3:
            found[path].add(name := chance.choice("xyz"))
            return {chance.choice(["$array", "$bytes"]): name}
        if chance.random() < 0.3:
            return [draw(f"{prefix}{at}", f"{prefix}{at}.", depth - 1) for at in range(chance.randrange(3))]
        return {key: draw(prefix + key, f"{prefix}{key}.", depth - 1) for key in chance.sample(keys, 3)}

    for _ in range(500):
        found: dict[str, set[str]] = collections.defaultdict(set)
        value = draw("", "", 3)
        paths = {it for it in (*found, *keys) if chance.random() < 0.7}
        expected = {path: min(names) for path, names in found.items() if path in paths and len(names) == 1}
        assert _json.names_at(json.dumps(value).encode(), paths) == expected
        assert _native.names_in(value) == set().union(*found.values())


SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(1 << 80), 1 << 80),
    st.floats(),
    st.text(st.sampled_from('a "\\\n\0\x7fé\ud800\U0001f600')),
    st.sampled_from([http.HTTPStatus.OK, http.HTTPMethod.GET, np.float64(0.1), np.str_("a"), 1e16, -0.0, 5e-324]),
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.one_of(
        st.lists(inner),
        st.tuples(inner, inner),
        st.dictionaries(SCALARS, inner),
        st.dictionaries(SCALARS, inner).map(collections.OrderedDict),
    ),
    max_leaves=8,
)


@settings(derandomize=True, database=None, deadline=None, max_examples=200, suppress_health_check=list(HealthCheck))
@given(VALUES)
@example([19933688932870350000, 2**64, -(2**63) - 1, 2**200])
def test_values_travel_as_with_the_module_json(value: object) -> None:
    message, _ = _json.encode(value)
    expected = repr(json.loads(json.dumps(value)))
    assert repr(json.loads(message)) == expected
    assert repr(_json.decode(message, {})) == expected


def test_a_value_that_contains_itself_is_refused() -> None:
    value: dict[str, object] = {}
    value["self"] = [value]
    with pytest.raises(ValueError, match="contains itself"):
        _json.encode(value)


def test_the_encoder_does_not_limit_the_depth() -> None:
    value: list[object] = []
    for _ in range(20_000):
        value = [value]
    assert _json.encode(value)[0] == b"[" * 20_001 + b"]" * 20_001


@settings(derandomize=True, max_examples=300, deadline=None)
@given(st.text(st.characters(exclude_categories=())) | st.integers(), st.binary(max_size=2), st.integers(0, 20))
@example("\ud800", b"", 0)
@example(0, b"-", 0)
@example(1 << 63, b"0", 0)
@example("a", b'""', 2)
@example(12, b".0", 2)
def test_the_shortcut_for_tokens_agrees_with_the_general_way(value: str | int, noise: bytes, at: int) -> None:
    message, other = _json.encode(value)[0], int if type(value) is str else str
    assert _native.encode_token(value, type(value)) in (message, None if "\\ud" in json.dumps(value) else message)
    assert _native.encode_token(value, other) is _native.decode_token(_native.Unread(message), other) is None
    for text in (message, message[:at] + noise + message[at:]):
        if (token := _native.decode_token(_native.Unread(text), type(value))) is not None:
            general = _json.decode(text, {})
            assert (type(token), token) == (type(general), general) and text == text.strip()


def test_the_shortcut_for_tokens_takes_only_exact_types() -> None:
    for value, message in [("", b'""'), ("\n\xe4", '"\\n\xe4"'.encode()), (0, b"0"), (-12, b"-12")]:
        assert _native.encode_token(value, type(value)) == message
        assert _native.decode_token(_native.Unread(message), type(value)) == value
    for other, kind in [(True, int), (http.HTTPStatus.OK, int), (http.HTTPMethod.GET, str), (1, None), (None, None)]:
        assert _native.encode_token(other, kind) is None
