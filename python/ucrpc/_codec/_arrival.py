"""Compares the value that the receiver has made with the one that was sent, by the sender's notes.

The hook of a record runs, so that its checks hold. Then each field that it has changed gets the value that was sent.
Any other difference fails the call. That includes the work of a model's validators, which no peer can undo.
"""

import collections
import dataclasses
import functools
import typing
from collections.abc import Iterator, Set
from typing import Any, NoReturn

import msgspec
import numpy as np

from .. import _native
from .._arrays import _device
from .._arrays._layout import Malformed
from . import _values
from ._digests import blank_of, digest_of, digest_of_cache
from ._members import (
    ABSENT,
    NATIVE,
    Pair,
    are_equal_scalars,
    attributes_of,
    fields_of,
    has_form,
    label_of,
    pairs_of,
    sort_of,
    table_of,
)
from ._notes import TOO_DEEP, Note, is_watched, labels_of_keys
from ._pydantic_models import restorer_of
from ._records import caches_of, lost_attribute
from ._type_tree import TypeNode, is_model, tree_of
from ._unset import Unset
from ._values import Converter

# Restoring a field converts all that it contains again, so this bounds how often a part is converted.
_MAX_NESTED_RESTORES = 16
_NO_NOTE = Note("json")


class Changed(Malformed):
    """The value fits its annotation, but is not the one that was sent."""


class _Backup:
    """An array that hooks may write to. A tensor on a device is not copied, so it must stay as it is."""

    def __init__(self, array: Any):
        self.array = array
        self._is_on_device = _device.is_on_device(array)
        self._version = array._version if self._is_on_device and not array.is_inference() else None
        # Arrow's data is immutable.
        self.content = array if self._is_on_device or array.dtype.names else array.copy()

    def is_lost(self) -> bool:
        return self._version is not None and self.array._version != self._version

    def restore(self) -> Any:
        if self.content is not self.array and not has_form(self.array, self.content):
            np.copyto(self.array, self.content)
        return self.array


@dataclasses.dataclass(frozen=True, slots=True)
class _Place:
    """A field, or a whole argument or result."""

    name: str
    hint: Any
    has_any: bool
    rivals: Set[type]
    """The classes between which a union of a model chooses here."""


def _place(name: str, node: TypeNode, is_in_model: bool) -> _Place:
    parts = set(_own_parts(node, set()))
    below_unions = {it for part in parts if len(part.options) > 1 and is_in_model for it in _own_parts(part, set())}
    rivals = {it.kind for it in below_unions if isinstance(it.kind, type)}
    return _Place(name, node.hint, any(it.kind is Any for it in parts), rivals)


def _own_parts(node: TypeNode, seen: set[TypeNode]) -> Iterator[TypeNode]:
    if node not in seen:
        seen.add(node)
        yield node
        has_places = isinstance(node.kind, type) and sort_of(node.kind) in ("record", "model")
        for part in () if has_places else node.parts():
            yield from _own_parts(part, seen)


@functools.lru_cache(maxsize=1024)
def _places_in(kind: Any) -> dict[str, _Place]:
    tree = tree_of(kind)
    fields = {"root": tree.options[0]} if tree.options else tree.fields
    return {name: _place(f"{kind.__name__}.{name}", it, is_model(kind)) for name, it in fields.items()}


def _place_of(owner: Any, name: Any, outer: _Place) -> _Place:
    kind: Any = type(owner)
    if sort_of(kind) not in ("record", "model"):
        return outer
    return _places_in(kind).get(name) or _Place(f"a field of {kind.__name__}", ABSENT, True, frozenset())


@functools.lru_cache(maxsize=1024)
def _whole_place(converter: Converter) -> _Place:
    return _place("it", tree_of(converter.hint), False)


def convert(converter: Converter, plain: Any, unset: Unset, note: Note) -> Any:
    """Like `converter.convert`, but the result equals what the sender had. Raises `Malformed`."""
    arrival = _Arrival(unset, converter.has_hooks)
    try:
        sent = arrival.snapshot(plain, note)
        return arrival.settle(converter.convert(plain, unset), sent, note, _whole_place(converter))
    except RecursionError:
        raise Changed(TOO_DEEP) from None


class _Arrival:
    """In its methods, `got` is a part of the receiver's value, and `sent` the snapshot of that part's form in JSON."""

    def __init__(self, unset: Unset, has_hooks: bool):
        self._has_hooks = has_hooks
        self._unset = unset
        self._unset_in_snapshot: Unset = {}
        self._backups: dict[int, _Backup] = {}
        self._restores = 0

    def snapshot(self, plain: Any, note: Note) -> Any:
        """Copies the parts of `plain` that code may change."""
        if note.is_watched or (note.each and note.each.is_watched):
            return self._copy(plain)
        if not note.members or type(plain) not in (list, dict):
            return plain
        items = list(plain.values() if type(plain) is dict else plain)
        for at, member in note.members.items():
            if 0 <= at < len(items):
                items[at] = self.snapshot(items[at], member)
        return dict(zip(plain, items, strict=True)) if type(plain) is dict else items

    def _copy(self, plain: Any) -> Any:
        if not self._unset and _native.is_plain(plain):
            return _native.copy_plain(plain)
        if type(plain) is list:
            return plain.copy() if NATIVE.issuperset(map(type, plain)) else list(map(self._copy, plain))
        if type(plain) is dict:
            copy = plain.copy()
            for key, it in plain.items():
                if type(it) not in NATIVE:
                    copy[key] = self._copy(it)
            if id(plain) in self._unset:
                self._unset_in_snapshot[id(copy)] = self._unset[id(plain)]
            return copy
        if type(plain) in NATIVE or not self._has_hooks:
            return plain
        if id(plain) not in self._backups:
            self._backups[id(plain)] = _Backup(plain)
        return self._backups[id(plain)]

    def _thaw(self, sent: Any, unset: Unset, place: _Place) -> Any:
        """Undoes `_copy`, and fills `unset` for the result."""
        if type(sent) is list:
            return [self._thaw(it, unset, place) for it in sent]
        if type(sent) is dict:
            plain = {key: self._thaw(it, unset, place) for key, it in sent.items()}
            if id(sent) in self._unset_in_snapshot:
                unset[id(plain)] = self._unset_in_snapshot[id(sent)]
            return plain
        if type(sent) is _Backup and sent.is_lost():
            _refuse_hook(place)
        return sent.restore() if type(sent) is _Backup else sent

    def _restored(self, sent: Any, note: Note, hint: Any, place: _Place) -> Any:
        """Makes a part of the value again, out of the reach of the hook that has changed it."""
        # The arguments of a generic class are unknown here, so a type variable can stand only for JSON's own values.
        is_generic = isinstance(hint, typing.TypeVar) or bool(getattr(hint, "__parameters__", ()))
        if hint is ABSENT or (is_generic and note is not _NO_NOTE) or self._restores == _MAX_NESTED_RESTORES:
            _refuse_hook(place)
        unset: Unset = {}
        try:
            got = _values.convert(self._thaw(sent, unset, place), hint, unset)
        except (ValueError, TypeError):
            _refuse_hook(place)

        self._restores += 1
        got = self.settle(got, sent, note, place)
        self._restores -= 1
        return got

    def settle(self, got: Any, sent: Any, note: Note, place: _Place) -> Any:
        """Returns `got` or its replacement. No hook of a class around it has seen it."""
        kind: Any = type(got)
        if note.is_watched and not note.members and (table := table_of(kind)) and table.has_form(got, sent):
            if found := _other_class(got, sent, note, place) or self._other_state(got, note, place):
                raise Changed(found)
            return got
        if note.each and _are_items_kept(got, sent, note, place):
            return got

        note, sort = _spread(note, sent), sort_of(kind)
        if note.is_watched and sort == "model":
            if note.members and not restorer_of(kind).has_validators:
                self._settle_members(got, sent, note, place)
            _refuse(self._difference(got, sent, note, place))
            return got

        if found := _other_class(got, sent, note, place):
            raise Changed(found)
        if note.is_watched and sort == "record":
            for at, (name, member, form) in enumerate(pairs_of(got, sent) or ()):
                is_kept = type(form) in NATIVE and member is form
                if name is not None and (at in note.members or not (is_kept or are_equal_scalars(member, form))):
                    inner, field = note.members.get(at, _NO_NOTE), _place_of(got, name, place)
                    is_recast = inner is _NO_NOTE and _is_recast(member, form)
                    if member is ABSENT or is_recast or self._difference(member, form, inner, field):
                        _assign(got, name, self._restored(form, inner, field.hint, field))
        elif sort == "set":
            return self._settle_set(got, sent, note, place)
        elif note.members:
            got = self._settle_members(got, sent, note, place)
        if note.versions and type(got) is dict:
            got = _with_versions(got, note)
        if note.state or note.digest or note.caches:
            _refuse(self._other_state(got, note, place))
        return got

    def _settle_members(self, got: Any, sent: Any, note: Note, place: _Place) -> Any:
        pairs = pairs_of(got, sent) or _pairs_of_converted_keys(got, sent)
        replaced = {}
        for at, inner in note.members.items():
            if 0 <= at < len(pairs) and pairs[at][1] is not ABSENT:
                key, member, form = pairs[at]
                if (settled := self.settle(member, form, inner, _place_of(got, key, place))) is not member:
                    replaced[key] = settled

        if isinstance(got, tuple) and replaced:
            return tuple.__new__(type(got), [replaced.get(at, it) for at, it in enumerate(got)])
        for key, settled in replaced.items():
            _assign(got, key, settled)
        return got

    def _settle_set(self, got: Any, sent: Any, note: Note, place: _Place) -> Any:
        """A set has lost the order of the JSON, so its items are made again if they are records that differ."""
        kinds = set(map(type, got))
        if lost := {it.label for it in note.members.values() if it.sort == "scalar"} - set(map(label_of, kinds)):
            raise Changed(_values.needs_annotation(min(lost), "str"))
        inner = [it for member in note.members.values() for it in _notes_in(member)]
        has_caches = any(it.caches for it in inner)
        if not has_caches and (not any(it.is_watched for it in inner) or note.digest == digest_of(got)):
            return got

        kind: Any = kinds.pop() if len(kinds) == 1 else None
        if type(sent) is list and kind is not None and (is_watched(kind) or caches_of(kind) or table_of(kind)):
            notes = note.members
            return type(got)(self._restored(it, notes.get(at, _NO_NOTE), kind, place) for at, it in enumerate(sent))
        if has_caches:
            raise Changed(f"a cached property in the set of {place.name} cannot be compared: send a list")
        _refuse_hook(place)

    def _difference(self, got: Any, sent: Any, note: Note, place: _Place) -> str | None:
        """Says how `got` differs from what was sent. The text never has the values, which may be secrets."""
        if note.each and _are_items_kept(got, sent, note, place):
            return None
        note = _spread(note, sent)
        if found := _other_class(got, sent, note, place):
            return found
        sort = sort_of(type(got))
        if note.versions and type(got) is dict and not place.has_any:
            # Only `settle` gives a dictionary its versions. Under `Any`, its tensors are no longer torch's.
            return _changed(place)
        if not note.digest and sort in ("json", "array", "scalar"):
            is_lost = type(sent) is _Backup and sent.is_lost()
            return (
                _changed(place)
                if is_lost or not has_form(got, sent.content if type(sent) is _Backup else sent)
                else None
            )

        pairs = () if note.digest else pairs_of(got, sent)
        if pairs is None:
            return _changed(place) if got or sent or sort != "set" else None
        # A dictionary is the input of a constructor, which may make of it what it likes.
        is_input = sort in ("record", "model") and note.sort not in ("record", "model")
        for at, (name, member, form) in enumerate(pairs):
            if member is ABSENT or (at not in note.members and (is_input or are_equal_scalars(member, form))):
                continue
            if found := self._difference(member, form, note.members.get(at, _NO_NOTE), _place_of(got, name, place)):
                return found
        return self._other_state(got, note, place)

    def _other_state(self, got: Any, note: Note, place: _Place) -> str | None:
        """Compares what the JSON does not show."""
        if not (note.state or note.digest or note.caches):
            return None
        sort = sort_of(type(got))
        if name := _other_cache(got, note):
            return (
                f"the cached property {name!r} of {type(got).__name__} gets another value at the receiver: "
                "make it a field, or send a new instance"
            )
        if note.state:
            state = fields_of(got) if sort in ("record", "model") else {}
            if sort in ("record", "model") or type(got) is collections.defaultdict:
                state |= attributes_of(got)
            for name, blank in note.state.items():
                if name not in state or blank_of(type(got), name, state[name]) != blank:
                    return lost_attribute(note.label, name)
        # A set may arrive as the list that is annotated, and a model under `Any` as what its serializer has made.
        is_converted = note.sort in ("set", "model") and sort != note.sort
        return _changed(place) if note.digest and not is_converted and digest_of(got) != note.digest else None


def _is_recast(got: Any, sent: Any) -> bool:
    """Returns true if a list or a dictionary has another class or other keys now. Only its annotation may do that."""
    return type(sent) in (list, dict) and (type(got) is not type(sent) or (type(got) is dict and [*got] != [*sent]))


def _with_versions(state: dict[Any, Any], note: Note) -> Any:
    result: Any = collections.OrderedDict(state)
    try:
        result._metadata = collections.OrderedDict(msgspec.json.decode(note.versions, type=dict[str, dict[str, Any]]))
    except msgspec.DecodeError:
        raise Changed("the attribute '_metadata' of OrderedDict does not travel: send dict(value)") from None
    return result


def _other_cache(got: Any, note: Note) -> str | None:
    """Computes the cached properties that had a value at the sender, and names one that differs."""
    kind: Any = type(got)
    for name in sorted(it for it in caches_of(kind) if it in note.caches):
        try:
            if digest_of_cache(got, name, getattr(got, name)) != note.caches[name]:
                return name
        except Exception:
            # The program's own code may raise anything, as when it opens a file that only the sender has.
            return name
    return None


def _are_items_kept(got: Any, sent: Any, note: Note, place: _Place) -> bool:
    """Compares a list whose items share one note in a few steps. False means only that they need a closer look."""
    if not (type(got) is type(sent) is list and len(set(map(type, got))) == 1 and note.each and not note.each.state):
        return False
    kind: Any = type(got[0])
    if not ((table := table_of(kind)) and table.have_forms(got, sent)):
        return False
    return not (_other_class(got, sent, note, place) or _other_class(got[0], sent[0], note.each, place))


def _spread(note: Note, sent: Any) -> Note:
    """Gives each item of a list the note that they share."""
    if note.each is None or type(sent) is not list:
        return note
    if note.each.members or note.each.keys or note.each.versions:
        # The work would be the product of the number of items and the length of this note.
        raise Malformed("the notes after the JSON are malformed")
    return msgspec.structs.replace(note, members=dict.fromkeys(range(len(sent)), note.each), each=None)


def _notes_in(note: Note) -> Iterator[Note]:
    yield note
    for member in [note.each] if note.each else note.members.values():
        yield from _notes_in(member)


def _pairs_of_converted_keys(got: Any, sent: Any) -> list[Pair]:
    """A key such as "1" has another text once it is a float, but keeps its position."""
    if type(got) is not dict or type(sent) is not dict or len(got) != len(sent):
        return []
    return list(zip(got, got.values(), sent.values(), strict=True))


def _assign(owner: Any, key: Any, member: Any) -> None:
    """Also sets a field of a frozen class, and passes its `__setattr__`."""
    if hasattr(type(owner), "__struct_fields__"):
        getattr(type(owner), key).__set__(owner, member)
    elif sort_of(type(owner)) in ("record", "model"):
        object.__setattr__(owner, key, member)
    else:
        owner[key] = member


def _other_class(got: Any, sent: Any, note: Note, place: _Place) -> str | None:
    kind: Any = type(got)
    if place.rivals and (note.label or not are_equal_scalars(got, sent)):
        label = note.label or type(sent).__name__
        named = [it for it in place.rivals if label_of(it) == label]
        if named and kind not in ([it for it in named if it.__module__ == note.module] or named):
            return (
                f"{place.name} has the type {label:.80}, and would get {kind.__name__}: "
                "let JSON tell the members of the union apart, as a Literal field does"
            )

    is_list = note.sort == "set" and sort_of(kind) != "set" and place.has_any
    if is_list or (note.sort == "scalar" and note.label != label_of(kind)):
        return _values.needs_annotation(note.label, kind.__name__)
    if note.keys and sort_of(kind) == "dict" and (lost := set(note.keys).difference(labels_of_keys(got))):
        return _values.needs_annotation(min(lost), "str")
    return None


def _changed(place: _Place) -> str:
    return f"a validator or a serializer changes {place.name}: validating a valid value again must keep it"


def _refuse_hook(place: _Place) -> NoReturn:
    raise Changed(f"__post_init__ changes {place.name}, which cannot be undone here: move that step to a classmethod")


def _refuse(difference: str | None) -> None:
    if difference:
        raise Changed(difference)
