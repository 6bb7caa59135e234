"""What the sender says about a value beyond its JSON: its classes, and which of its attributes are blank.

The notes follow the JSON as white space, which `docs/internals/wire-format.md` defines. Most messages have none.
"""

import collections
import contextlib
import enum
import functools
import zlib
from collections.abc import Iterable, Set
from typing import Any

import msgspec

from .. import _native
from .._arrays import _device
from .._arrays._layout import Malformed
from . import _json, _values
from ._digests import digest_of, digest_of_cache, is_shown, state_of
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
    table_of,
)
from ._pydantic_models import restorer_of
from ._records import caches_of, filled_caches, reader_of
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
    """What `blank_of` says of each attribute that the JSON lacks."""
    digest: str = ""
    """The digest of a set, or of a value from which a serializer has made another."""
    keys: list[str] = []
    """The labels of a dictionary's keys that need their annotation."""
    each: "Note | None" = None
    """Replaces `members` in a list whose items all have this note, which has no `members`, `keys` or `versions`."""
    caches: dict[str, str] = {}
    """The digest of each cached property that has a value, which the program may have set or changed."""
    versions: str = ""
    """The `_metadata` of torch's `state_dict` as JSON. Without it, modules take their weights for old ones."""


_decode = msgspec.json.Decoder(dict[str, Note]).decode


@functools.lru_cache(maxsize=1024)
def is_watched(kind: Any) -> bool:
    sort = sort_of(kind)
    return restorer_of(kind).may_change if sort == "model" else sort == "record" and has_hook(kind)


@functools.lru_cache(maxsize=1024)
def are_binding(classes: tuple[Any, ...]) -> bool:
    """Returns true if a receiver that ignores the notes may make another value without noticing it."""
    return any(map(is_watched, classes))


@functools.lru_cache(maxsize=1024)
def are_needed(classes: tuple[Any, ...], annotated: Set[str]) -> bool:
    """Returns true unless a value with these classes is known to arrive equal under an annotation with these labels."""
    needs_annotation = any(sort_of(it) in ("scalar", "set") and label_of(it) not in annotated for it in classes)
    return needs_annotation or are_binding(classes) or any(map(_may_hide_state, classes))


def _may_hide_state(kind: Any) -> bool:
    inside = restorer_of(kind).classes if sort_of(kind) == "model" else [kind]
    return kind is collections.OrderedDict or any(caches_of(it) or _values.may_have_state_dict(it) for it in inside)


def add(message: bytes, values: dict[str, Any]) -> bytes:
    """Appends the notes on `values`, which are the arguments of a call, or its one other value with an empty name."""
    try:
        return append(message, {name: note for name, it in values.items() if (note := _of_value(it))})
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
    return line[len(line.rstrip()) :].rpartition(b"\n")[2].split(ROW)[1:]


def read(message: bytes) -> dict[str, Note]:
    """Raises `Malformed`. Do not change the result."""
    blanks = message[len(message.rstrip()) :]
    if len(blanks) <= 2 * _SHORT and (notes := _short_notes(blanks)) is not None:
        return notes
    if (notes := _notes_in(blanks, _limit(len(message)))) is None:
        raise Malformed("the notes after the JSON are malformed or too long")
    return notes


def _notes_in(blanks: bytes, limit: int = _SHORT) -> dict[str, Note] | None:
    bits, end, *_ = *rows_of(blanks), None, None
    if not bits or end != b"":
        return {}
    try:
        inflater = zlib.decompressobj()
        text = inflater.decompress(int(bits.translate(_TO_DIGITS), 2).to_bytes(len(bits) // 8), limit)
        return _decode(text) if inflater.eof else None
    except (zlib.error, msgspec.DecodeError, OverflowError, RecursionError, ValueError):
        return None


_short_notes = functools.lru_cache(maxsize=256)(_notes_in)


def _of_value(value: Any) -> Note | None:
    """Describes a value that travels as it is."""
    kind: Any = type(value)
    sort = sort_of(kind)
    if sort in ("json", "array", "scalar"):
        return _note(value, sort, {})

    if kind is list and len(value) > 1 and (each := _of_each(value)):
        return Note(sort, label_of(kind), each=each)

    if kind is collections.defaultdict:
        # The encoder has let it pass, so it has no factory or lies in a model that can make one.
        form = dict(value)
    elif sort != "model":
        form = value if kind is list or kind is dict else _values.simplifier(kind)(value)
    elif restorer_of(kind).dumps_its_fields:
        form, fields = vars(value), kind.__pydantic_fields__
        form = form if form.keys() <= fields.keys() else {name: it for name, it in form.items() if name in fields}
    else:
        message, arrays = _values.encode(value)
        plain = _json.decode(message, {name: _device.unwrap(it) for name, it in arrays.items()})
        return _of_dumped(value, plain, kind.__name__)

    members = {}
    if not _native.is_plain(form):
        items = form.values() if type(form) is dict else form
        if noted := {it for it in set(map(type, items)) - NATIVE if sort_of(it) != "array"}:
            members = {at: note for at, it in enumerate(items) if type(it) in noted and (note := _of_value(it))}
    if sort == "record" and not members and form is getattr(value, "__dict__", None):
        # Its attributes are exactly its fields.
        return _of_class(kind)
    return _note(value, sort, members) if members or kind is not list else None


@functools.lru_cache(maxsize=1024)
def _of_class(kind: Any) -> Note:
    """The note of a record or a model that has neither members with notes nor other state. Do not change it."""
    return Note(sort_of(kind), label_of(kind), is_watched(kind), module=kind.__module__)


def _of_each(items: list[Any]) -> Note | None:
    """The note that all items share, if they are instances of one class with plain fields and no other state."""
    kind: Any = type(items[0])
    if not (table := table_of(kind)) or set(map(type, items)) != {kind}:
        return None
    sort = sort_of(kind)
    if (sort == "model" and not restorer_of(kind).dumps_its_fields) or not _native.is_plain(table.fields(items)):
        return None
    has_state = any(map(attributes_of, items)) if sort == "model" else reader_of(kind).may_have_attributes(items)
    return None if has_state or (caches_of(kind) and any(map(filled_caches, items))) else _of_class(kind)


def _of_dumped(value: Any, plain: Any, place: str) -> Note | None:
    """Describes a model or a part of one, from which a serializer may have made something else."""
    sort = sort_of(type(value))
    if sort == "set" or (pairs := pairs_of(value, plain)) is None:
        note = _note(value, sort, {})
        if sort in ("json", "array", "scalar") and has_form(value, plain):
            return note
        if not is_shown(value, plain):
            raise Malformed(f'a serializer changes {place}, and hides a part of it: give it when_used="json"')
        note = note or Note(sort)
        note.digest = digest_of(value)
        return note

    members = {}
    has_fields = sort in ("record", "model")
    for at, (name, it, form) in enumerate(pairs):
        if it is ABSENT or are_equal_scalars(it, form):
            continue
        if note := _of_dumped(it, form, f"{type(value).__name__}.{name}" if has_fields else place):
            members[at] = note
    note = _note(value, sort, members)
    if note and has_fields:
        dumped = {name for name, _, _ in pairs}
        note.state = state_of(value, {name: it for name, it in fields_of(value).items() if name not in dumped})
    return note


def _note(value: Any, sort: Sort, members: dict[int, Note]) -> Note | None:
    kind: Any = type(value)
    caches = (
        {name: digest_of_cache(value, name, it) for name, it in filled_caches(value).items()} if caches_of(kind) else {}
    )
    if sort in ("record", "model"):
        # The encoder has refused the attributes of a record without a hook.
        state = state_of(value) if (note := _of_class(kind)).is_watched or sort == "model" else {}
        return Note(sort, note.label, note.is_watched, members, note.module, state, caches=caches)

    keys = labels_of_keys(value) if sort == "dict" else []
    is_own_form = sort == "json" and (isinstance(value, str | int | float) or not isinstance(value, enum.Enum))
    if is_own_form or sort == "array" or (kind in (list, dict) and not (members or keys)):
        return None
    state = state_of(value) if kind is collections.defaultdict and value.default_factory is not None else {}
    digest = digest_of(value) if sort == "set" else ""
    note = Note(sort, label_of(kind), members=members, state=state, digest=digest, keys=keys, caches=caches)
    if kind is collections.OrderedDict:
        note.versions = _versions_of(value)
    return note


def _versions_of(state: Any) -> str:
    if (versions := vars(state).get("_metadata")) is None:
        return ""
    with contextlib.suppress(TypeError):
        if _values.are_equal(versions, msgspec.json.decode(text := msgspec.json.encode(versions))):
            return text.decode()
    raise Malformed("the attribute '_metadata' of OrderedDict does not travel: send dict(value)")


def labels_of_keys(keys: Iterable[Any]) -> list[str]:
    return sorted({label_of(it) for it in set(map(type, keys)) if sort_of(it) == "scalar"})
