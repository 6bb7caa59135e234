"""What the sender says about a value beyond its JSON: its classes, and digests of the state that does not travel.

The notes follow the JSON as white space, which `docs/internals/wire-format.md` defines. Most messages have none.
"""

import dataclasses
import enum
import functools
import zlib
from collections.abc import Iterable, Set
from typing import Any

import msgspec

from .._arrays import _device
from .._arrays._layout import Malformed
from . import _json, _values
from ._digests import Digests
from ._members import (
    ABSENT,
    NATIVE,
    Sort,
    are_equal_scalars,
    attributes_of,
    fields_of,
    has_form,
    label_of,
    pairs_of,
    sort_of,
)
from ._pydantic_models import restorer_of
from ._records import lost_attribute
from ._type_tree import has_hook

ROW = b"\r"
"""Begins each row of white space after the JSON of a message. One more follows the row with the notes."""
ENDS = (ROW, ROW + b"\n")
"""A result or an item with notes ends in one of these. The newline comes before the arrays of an item."""
_TO_BLANKS = bytes.maketrans(b"01", b" \t")
_TO_DIGITS = bytes.maketrans(b" \t", b"01")

# The notes of a message may expand to this multiple of its length, plus the second number of bytes.
_MAX_EXPANSION = 4
_ALWAYS_ALLOWED = 256 << 10

# Small values of one class mostly have the same notes, so both sides cache those of up to this many bytes.
_SHORT = 1024

TOO_DEEP = "it is nested too deeply to be compared"


class Note(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """Describes one part of a value. JSON's own scalars have none, nor do lists and dictionaries of them."""

    sort: Sort
    label: str = ""
    is_watched: bool = False
    """Making an instance of the sender's class can change its fields, through a hook, a validator or a union."""
    members: dict[int, "Note"] = {}
    """By their positions in the JSON."""
    module: str = ""
    state: dict[str, str] = {}
    """The digests of the attributes that the JSON lacks."""
    digest: str = ""
    """That of a set, or of a value from which a serializer has made another."""
    keys: list[str] = []
    """The labels of a dictionary's keys that need their annotation."""


_decode = msgspec.json.Decoder(dict[str, Note]).decode


@functools.lru_cache(maxsize=1024)
def is_watched(kind: Any) -> bool:
    sort = sort_of(kind)
    return restorer_of(kind).may_change if sort == "model" else sort == "record" and has_hook(kind)


@functools.lru_cache(maxsize=1024)
def _runs_code(kind: Any) -> bool:
    return restorer_of(kind).runs_code if sort_of(kind) == "model" else is_watched(kind)


@functools.lru_cache(maxsize=1024)
def are_needed(classes: tuple[Any, ...], annotated: Set[str]) -> bool:
    """Returns true unless a value with these classes is known to arrive equal under an annotation with these labels."""
    return any(is_watched(it) or (sort_of(it) in ("scalar", "set") and label_of(it) not in annotated) for it in classes)


def add(message: bytes, values: dict[str, Any]) -> bytes:
    """Appends the notes on `values`, which are the arguments of a call, or its one other value with an empty name."""
    describer = _Describer()
    try:
        return append(message, {name: note for name, it in values.items() if (note := describer.of_value(it, False))})
    except RecursionError:
        raise Malformed(TOO_DEEP) from None


def append(message: bytes, notes: dict[str, Note]) -> bytes:
    text = msgspec.json.encode(notes)
    if len(text) <= _SHORT:
        return message + _short_row(text)
    row = _row(text)
    return message + (row if len(text) <= _limit(len(message) + len(row)) else _row(text, level=0))


def _row(text: bytes, level: int = 1) -> bytes:
    packed = zlib.compress(text, level)
    return ROW + f"{int.from_bytes(packed):0{8 * len(packed)}b}".encode().translate(_TO_BLANKS) + ROW


_short_row = functools.lru_cache(maxsize=256)(_row)


def _limit(length: int) -> int:
    return _MAX_EXPANSION * length + _ALWAYS_ALLOWED


def rows_of(message: bytes) -> list[bytes]:
    line = message.removesuffix(b"\n")
    return line[len(line.rstrip(b"\r \t")) :].split(ROW)[1:]


def read(message: bytes) -> dict[str, Note]:
    """Raises `Malformed`. Do not change the result."""
    bits, end, *_ = *rows_of(message), None, None
    if not bits or end != b"":
        return {}
    if len(bits) <= 2 * _SHORT and (notes := _short_notes(bits)) is not None:
        return notes
    if (notes := _notes_in(bits, _limit(len(message)))) is None:
        raise Malformed("the notes after the JSON are malformed or too long")
    return notes


def _notes_in(bits: bytes, limit: int = _SHORT) -> dict[str, Note] | None:
    try:
        inflater = zlib.decompressobj()
        text = inflater.decompress(int(bits.translate(_TO_DIGITS), 2).to_bytes(len(bits) // 8), limit)
        return _decode(text) if inflater.eof else None
    except (zlib.error, msgspec.DecodeError, OverflowError, RecursionError, UnicodeError):
        return None


_short_notes = functools.lru_cache(maxsize=256)(_notes_in)


@dataclasses.dataclass
class _Describer:
    """In its methods, `is_exposed` says that the code of a class around the value will see it at the receiver."""

    digests: Digests = dataclasses.field(default_factory=Digests)

    def of_value(self, value: Any, is_exposed: bool) -> Note | None:
        """Describes a value that travels as it is."""
        kind: Any = type(value)
        sort = sort_of(kind)
        if sort == "model" and not restorer_of(kind).dumps_its_fields:
            message, arrays = _values.encode(value)
            plain = _json.decode(message, {name: _device.unwrap(it) for name, it in arrays.items()})
            return self._of_dumped(value, plain, is_exposed)
        if sort in ("json", "array", "scalar"):
            return self._note(value, {}, is_exposed)

        if sort == "model":
            form: Any = {name: it for name, it in vars(value).items() if name in kind.__pydantic_fields__}
        else:
            form = value if kind in (list, dict) else _values.simplifier(kind)(value)
        is_exposed = is_exposed or _runs_code(kind)
        items = form.values() if type(form) is dict else form
        members = {}
        if not NATIVE.issuperset(map(type, items)):
            others = ((at, it) for at, it in enumerate(items) if type(it) not in NATIVE)
            members = {at: note for at, it in others if (note := self.of_value(it, is_exposed))}
        return self._note(value, members, is_exposed)

    def _of_dumped(self, value: Any, plain: Any, is_exposed: bool) -> Note | None:
        """Describes a model or a part of one, from which a serializer may have made something else."""
        kind: Any = type(value)
        sort = sort_of(kind)
        is_exposed = is_exposed or _runs_code(kind)
        if sort == "set" or (pairs := pairs_of(value, plain)) is None:
            note = self._note(value, {}, is_exposed)
            if sort in ("json", "array", "scalar") and has_form(value, plain):
                return note
            note = note or Note(sort)
            note.digest = self.digests.of(value)
            return note

        others = ((at, it, form) for at, (_, it, form) in enumerate(pairs) if not are_equal_scalars(it, form))
        members = {
            at: note for at, it, form in others if it is not ABSENT and (note := self._of_dumped(it, form, is_exposed))
        }
        note = self._note(value, members, is_exposed)
        if note and sort in ("record", "model") and len(fields := fields_of(value)) != len(pairs):
            dumped = {name for name, _, _ in pairs}
            note.state = note.state | {name: self.digests.of(it) for name, it in fields.items() if name not in dumped}
        return note

    def _note(self, value: Any, members: dict[int, Note], is_exposed: bool) -> Note | None:
        kind: Any = type(value)
        sort = sort_of(kind)
        keys = labels_of_keys(value) if sort == "dict" else []
        is_own_form = sort == "json" and (isinstance(value, str | int | float) or not isinstance(value, enum.Enum))
        if is_own_form or sort == "array" or (kind in (list, dict) and not (members or keys)):
            return None

        note = Note(sort, label_of(kind), is_watched(kind), members, keys=keys)
        if sort == "set":
            note.digest = self.digests.of(value)
        elif sort in ("record", "model"):
            note.module = kind.__module__
            if attributes := attributes_of(value):
                note.state = {name: self.digests.of(it) for name, it in attributes.items()}
                if sort == "model" and not is_exposed:
                    self._check_defaults(kind, note.state)
        return note

    def _check_defaults(self, model: Any, state: dict[str, str]) -> None:
        """Without code to set it, a private attribute gets its default. So no digest of a secret needs to leave."""
        for name, digest in state.items():
            private = model.__private_attributes__.get(name)
            if private is None or not (private.default_factory or self.digests.of(private.default) == digest):
                raise Malformed(lost_attribute(model.__name__, name))


def labels_of_keys(keys: Iterable[Any]) -> list[str]:
    return sorted({label_of(it) for it in set(map(type, keys)) if sort_of(it) == "scalar"})
