"""What must hold for any bytes that a peer sends. `python parsers.py [OPTION...] FOLDER...` fuzzes that with atheris.

An input is a message of a stream, because that passes through all parsers: JSON, a description, and the arrays.
The checks of Arrow's data get the same bytes, and so does the receiver of notes, as their text and as their row.
"""

import contextlib
import dataclasses
import json
import sys
from decimal import Decimal
from typing import Any

from ucrpc import InvalidArgument, ResourceExhausted, _native
from ucrpc._arrays import _layout
from ucrpc._codec import _arrival, _json, _notes, _unset
from ucrpc._codec._arguments import TypedSignature
from ucrpc._core import _sans_io
from ucrpc._payload import _chunked
from ucrpc._payload._incoming import Incoming


def lines_of(item: bytes) -> list[bytes]:
    """The JSON, the description and the arrays, as far as they exist. Packed values are left out."""
    return item[_native.text_start(item) :].split(b"\n", 2)


def in_pieces(item: bytes) -> bytes | None:
    """The bytes of the arrays, if the item is accepted as a whole stream with a cut among them."""
    contents = b"".join(lines_of(item)[2:])
    cut = len(item) - len(contents) // 2
    sender, stream = _native.pipe()
    for piece in filter(None, (item[:cut], item[cut:])):
        sender.send(piece).wait()
    sender.finish()

    try:
        message, forms, reader = _sans_io.run(_chunked.begin(stream, None, 1 << 20, "server"))
        incoming = Incoming(message, forms, reader)
        _sans_io.run(incoming.read())
        _sans_io.run(reader.end())
    except (_layout.Malformed, ResourceExhausted):
        return None
    assert b"".join(array.tobytes() for array in incoming.arrays.values()) == contents
    return contents


@dataclasses.dataclass(frozen=True)
class Step:
    size: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "size", abs(self.size))


@dataclasses.dataclass
class Plan:
    steps: tuple[Step, frozenset[Step]]
    prices: dict[float, Decimal]
    other: Any

    def __post_init__(self) -> None:
        self.other = list(self.other)
        self.seen: list[int] = []


def follow(value: list[Plan]) -> None: ...


_SIGNATURE = TypedSignature(follow)
PLANS = [Plan((Step(1), frozenset([Step(2), Step(3)])), {0.5: Decimal(4)}, [{"a": None}])] * 2
_PLANS_IN_JSON = _SIGNATURE.encode_arguments({"value": PLANS}, False)[0].partition(_notes.ROW)[0]


def are_notes_accepted(text: bytes) -> bool:
    """Fails if these notes crash their receiver or change its value, which its hooks keep."""
    row = bytes(b" \t\r"[it % 3] for it in text)
    with contextlib.suppress(_layout.Malformed, InvalidArgument):
        assert _SIGNATURE.arguments(_PLANS_IN_JSON + _notes.ROW + row, {}) == {"value": PLANS}
    try:
        assert _SIGNATURE.arguments(_PLANS_IN_JSON + _notes._row(text), {}) == {"value": PLANS}
    except (_layout.Malformed, InvalidArgument):
        return False
    return True


def is_accepted(item: bytes) -> bool:
    """Fails unless the item is refused as malformed, or its arrays are exactly those that it describes."""
    assert _json.names_at(item.partition(b"\n")[0], {"a", "b.0"}).keys() <= {"a", "b.0"}
    with contextlib.suppress(ValueError):
        assert item.startswith(_native.check_arrow(item, len(item)) or b"")
    with contextlib.suppress(ValueError):
        _native.check_views([None, item[:32], item[32:], item], len(item[:32]) // 16, 0, True)
    are_notes_accepted(item)
    streamed = in_pieces(item)
    try:
        message, arrays = _json.from_item(_native.Unread(item))
        _unset.find(message, _json.decode(message, arrays))
    except _layout.Malformed:
        return False
    if len(lines := lines_of(item)) == 3:
        _, description, attachment = lines
        text = description.decode(errors="replace")
        arrays = _layout.views(text, attachment)
        if text.isdigit():
            end = len(attachment) - int(text)
            text = attachment[end:].decode(errors="replace")
            attachment = attachment[:end]
        elif len(item) < 1 << 20:
            assert streamed == attachment
        assert [[name, array.dtype.name, list(array.shape)] for name, array in arrays.items()] == json.loads(text)
        assert b"".join(array.tobytes() for array in arrays.values()) == attachment
    return True


if __name__ == "__main__":
    import atheris  # type: ignore[import-not-found, import-untyped, unused-ignore]

    for function in (
        _json.decode,
        _json.from_item,
        _unset.find,
        _layout.views,
        _layout._parse.__wrapped__,
        _layout.forms_in,
        _layout._kind_of,
        _json.parse,
        _chunked.begin,
        _chunked.Reader.fill,
        _json.names_at,
        _notes.read,
        _notes._notes_in,
        _arrival._other_class,
        *(it for it in vars(_arrival._Arrival).values() if callable(it)),
    ):
        atheris.instrument_func(function)
    atheris.Setup(sys.argv, is_accepted)
    atheris.Fuzz()
