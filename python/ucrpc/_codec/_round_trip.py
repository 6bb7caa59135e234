"""Does at the sender what the receiver will do with a value, to see what the code of its classes changes."""

import collections
import dataclasses
import functools
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from typing import Any

import msgspec
import numpy as np

from .._arrays import _device, _ndarrays
from .._arrays._dtypes import Array
from . import _json, _unset, _values
from ._type_tree import COLLECTIONS, Search, TypeNode, has_post_init, is_model, tree_of
from ._values import Converter, are_equal, have_one_form

_SCALARS = frozenset([str, bytes, int, float, bool, type(None)])


class RoundTrip:
    """Knows one annotation that has classes with `__post_init__`."""

    def __init__(self, converter: Converter):
        self._converter = converter
        self._seen_by_code = Search(tree_of(converter.hint), _may_run_code)

    def change_in(self, value: Any) -> str | None:
        """Says which field would arrive with another value."""
        message, arrays = _values.encode(value)
        seen = _values.encode([it for _, it in self._seen_by_code.columns(value)])[1] if arrays else {}
        addresses = set(map(_ndarrays.address, seen.values()))
        unseen = {name for name, it in arrays.items() if _ndarrays.address(it) not in addresses}

        change = self._try(value, message, arrays, unseen)
        # An array that is made anew for each encoding counts as unseen, so only a trial with all arrays is certain.
        return self._try(value, message, arrays, set()) if change and unseen else change

    def _try(self, value: Any, message: bytes, arrays: dict[str, Array], unseen: set[str]) -> str | None:
        """Copies the arrays, which code may change in place. For the `unseen` ones, untouched zeros take no memory."""
        copies = {
            name: np.zeros(it.shape, it.dtype) if name in unseen else _device.unwrap(it.copy())
            for name, it in arrays.items()
        }
        try:
            plain = _json.decode(message, copies)
            restored = self._converter.convert(plain, _unset.find(message, plain))
            if not arrays and _values.encode(restored)[0] == message:
                return None
        except Exception:
            # The receiver decides whether the value is valid there, and gives the reason.
            return None
        return next(changes(value, restored, arrays, copies), None)


def _may_run_code(node: TypeNode) -> bool:
    """Type trees do not show what is inside a class of attrs, or what a type variable stands for."""
    kind = node.kind
    return has_post_init(kind) or is_model(kind) or hasattr(kind, "__attrs_attrs__") or isinstance(kind, typing.TypeVar)


def changes_as_own_class(values: Iterable[Any]) -> bool:
    """Returns true if `__post_init__` would change one of `values` at a receiver that expects its class."""
    by_class: dict[Any, list[Any]] = collections.defaultdict(list)
    for value in values:
        by_class[type(value)].append(value)
    return any((it := _for_list_of(kind)) and it.change_in(members) for kind, members in by_class.items())


@functools.lru_cache(maxsize=1024)
def _for_list_of(kind: Any) -> RoundTrip | None:
    try:
        return RoundTrip(Converter(types.GenericAlias(list, kind), kind.__name__)) if has_post_init(kind) else None
    except TypeError:
        # No method can expect this class.
        return None


def changes(sent: Any, got: Any, arrays: dict[str, Array], copies: dict[str, Any]) -> Iterator[str]:
    """Describes the differences between a value and its restored copy that are due to a `__post_init__`.

    `arrays` are those of `sent`, and `got` was made of their `copies`. The `__eq__` of a class with fields may leave
    some of them out, so it is not asked.
    """
    # Reading a tensor on a device blocks, so it happens only if code may have written or replaced that tensor.
    unwritten = {
        (id(_device.unwrap(arrays[name])), id(it))
        for name, it in copies.items()
        if _device.is_on_device(it) and not (it.is_inference() or it._version)
    }
    for ours, theirs, field in _side_by_side(sent, got):
        # The fields of a model come as pairs of their own.
        is_opened = is_model(type(theirs)) and (isinstance(ours, Mapping) or _names_of(ours.__class__))
        if not field or is_opened or (id(ours), id(theirs)) in unwritten:
            continue
        if not (are_equal(ours, theirs) or have_one_form(_on_host(ours), _on_host(theirs))):
            yield (
                f"__post_init__ runs again at the receiver, and changes {field}: make it keep a value that it has "
                "made, or move that step to a classmethod or a default_factory"
            )


def lost_private(sent: Any, got: Any, restore: Callable[[], Any]) -> str | None:
    """Describes a private attribute of a model in `sent` that has another value in its restored copy `got`.

    `restore` makes a further copy. An attribute that differs between two copies is made afresh, as a random ID is.
    """
    lost = set(_other_privates(sent, got))
    if lost := lost and lost - set(_other_privates(got, restore())):
        kind, name = min(lost)
        return f"the private attribute {name!r} of {kind} does not travel: make it a field or a cached_property"
    return None


def _other_privates(sent: Any, got: Any) -> Iterator[tuple[str, str]]:
    """The class and the name of each private attribute that differs, unless it may be a cache or a lock."""
    for ours, theirs, _ in _side_by_side(sent, got):
        if not (is_model(kind := type(theirs)) and isinstance(ours, kind)):
            continue
        restored = theirs.__pydantic_private__ or {}
        for name, it in (ours.__pydantic_private__ or {}).items():
            if getattr(kind.__private_attributes__.get(name), "default_factory", None):
                continue
            if name not in restored or (_is_constant(restored[name]) and not _values.are_alike(it, restored[name])):
                yield kind.__name__, name


def _is_constant(value: Any) -> bool:
    """Returns false for containers and other objects that a program can fill, which have no hash of their state."""
    try:
        hash(value)
    except TypeError:
        return False
    return value is None or hash(value) != object.__hash__(value)


def _side_by_side(sent: Any, got: Any) -> Iterator[tuple[Any, Any, str | None]]:
    """Pairs the models in two values, and the innermost parts that may differ.

    Each pair comes with the name of the nearest field around it that a repeated `__post_init__` can reach.
    """
    pending: list[tuple[Any, Any, str | None]] = [(sent, got, None)]
    while pending:
        sent, got, field = pending.pop()
        if type(sent) in _SCALARS and type(got) in _SCALARS and sent == got:
            continue

        kind: Any = type(got)
        if (names := _names_of(kind)) and (isinstance(sent, Mapping) or _names_of(sent.__class__)):
            if is_model(kind):
                yield sent, got, field
            # A dictionary is the input of a constructor, so `__post_init__` sees it for the first time.
            is_input = isinstance(sent, Mapping)
            is_repeated = has_post_init(kind) and not is_input
            for name in names:
                member = getattr(got, name, None)
                if (original := sent.get(name, member) if is_input else getattr(sent, name, member)) is not member:
                    pending.append((original, member, f"{kind.__name__}.{name}" if is_repeated else field))
        elif (pairs := _pairs(sent, got)) is not None:
            pending += ((ours, theirs, field) for ours, theirs in pairs)
        else:
            yield sent, got, field


def _on_host(value: Any) -> Any:
    return value.cpu() if _device.is_on_device(value) else value


@functools.lru_cache(maxsize=1024)
def _names_of(kind: Any) -> tuple[str, ...]:
    """The fields of a class, or none if it is no dataclass, struct, model or class of attrs."""
    if is_model(kind):
        return tuple(name for name, it in kind.model_fields.items() if not it.exclude)
    if dataclasses.is_dataclass(kind):
        return tuple(it.name for it in dataclasses.fields(kind))
    if issubclass(kind, msgspec.Struct):
        return tuple(kind.__struct_fields__)
    return tuple(it.name for it in getattr(kind, "__attrs_attrs__", ()) if it.name[0] != "_")


def _pairs(sent: Any, got: Any) -> Iterable[tuple[Any, Any]] | None:
    """Matches the members of two containers. Returns `None` for other values, and if their lengths differ."""
    if isinstance(sent, Mapping) and isinstance(got, Mapping):
        if sent.keys() == got.keys():
            return ((it, got[key]) for key, it in sent.items())
        sent, got = list(sent.items()), list(got.items())
    elif not (_is_collection(sent) and _is_collection(got)):
        return None
    elif isinstance(got, Set):
        if sent == got and not any(map(_names_of, set(map(type, sent)))):
            return ()
        sent, got = sorted(sent, key=repr), sorted(got, key=repr)

    if len(sent) != len(got):
        return None
    return () if _SCALARS.issuperset(map(type, sent)) and are_equal(sent, got) else zip(sent, got, strict=True)


def _is_collection(value: Any) -> bool:
    return isinstance(value, COLLECTIONS) or _values.simplifier(value.__class__) is list
