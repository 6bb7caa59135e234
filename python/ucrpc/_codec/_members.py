"""Sorts values by their classes, and matches their members with those of their forms in JSON."""

import collections
import enum
import functools
import pathlib
from collections.abc import Callable, Collection, Mapping, Set
from itertools import chain
from operator import attrgetter, itemgetter
from typing import Any, Literal, TypeAlias

import numpy as np

from .. import _native
from .._arrays import _arrow, _ndarrays
from .._arrays._cursor import have_same_bytes
from .._arrays._device import OnDevice
from .._arrays._dtypes import Array
from . import _values
from ._records import caches_of, reader_of
from ._type_tree import field_names, is_model, is_record, is_root_model

Sort: TypeAlias = Literal["json", "array", "scalar", "list", "set", "dict", "record", "model"]
"""A "json" value equals its form or is an enum. A "scalar", such as a date, needs its annotation to arrive."""

Pair: TypeAlias = tuple[Any, Any, Any]
"""The name, key or index of a member, the member, and its form in JSON."""

NATIVE = frozenset([str, bytes, int, float, bool, type(None)])
ABSENT: Any = object()
"""Stands for a member that only the form in JSON has."""


def _sort_of(kind: Any) -> Sort:
    if kind in NATIVE or kind is bytearray or issubclass(kind, enum.Enum):
        return "json"
    if issubclass(kind, np.generic):
        return "array" if issubclass(kind, np.complexfloating) else "json"
    if _values.is_array(kind):
        return "array"
    if is_model(kind):
        return "model"
    if is_record(kind):
        return "record"
    if issubclass(kind, Mapping):
        return "dict"
    if not _values.is_collection(kind):
        return "scalar"
    return "set" if issubclass(kind, Set) else "list"


sort_of: Callable[[Any], Sort] = functools.lru_cache(maxsize=1024)(_sort_of)


@functools.lru_cache(maxsize=1024)
def label_of(kind: Any) -> str:
    """The name by which both sides know a class. Classes whose instances are equal to each other share one."""
    if issubclass(kind, Set):
        return "set"
    return (
        "Path" if kind in (pathlib.Path, pathlib.PosixPath, pathlib.PurePath, pathlib.PurePosixPath) else kind.__name__
    )


def attributes_of(value: Any) -> dict[str, Any]:
    """The state of a record or a model that is not in its fields, or the factory of a `defaultdict`."""
    kind: Any = type(value)
    if kind is collections.defaultdict:
        return {"default_factory": value.default_factory}
    if sort_of(kind) == "record":
        return reader_of(kind).attributes(value)
    private, state, expected = value.__pydantic_private__ or {}, vars(value), _expected_in(kind)
    return private if expected.issuperset(state) else {k: v for k, v in state.items() if k not in expected} | private


@functools.lru_cache(maxsize=1024)
def _expected_in(model: Any) -> set[str]:
    return {*model.__pydantic_fields__, *caches_of(model)}


def fields_of(value: Any) -> dict[str, Any]:
    """The fields of a record, or those of a model with its extra ones."""
    kind: Any = type(value)
    if sort_of(kind) == "record":
        return reader_of(kind).fields(value)
    state = vars(value)
    return (value.__pydantic_extra__ or {}) | {name: state[name] for name in kind.__pydantic_fields__ if name in state}


def pairs_of(value: Any, plain: Any) -> list[Pair] | None:
    """One pair for each member of `plain`, in its order. Returns `None` if `value` has another shape, or is a set."""
    kind: Any = type(value)
    sort = sort_of(kind)
    if sort == "list" and type(plain) is list and len(value) == len(plain):
        return list(zip(range(len(plain)), value, plain, strict=True))

    if sort == "record" and type(plain) is (list if _is_array_like(kind) else dict):
        members = zip(reader_of(kind).names_in(plain), plain.values() if type(plain) is dict else plain, strict=True)
        return [(name, ABSENT if name is None else getattr(value, name, ABSENT), it) for name, it in members]

    if sort == "model" and is_root_model(kind):
        return [("root", value.root, plain)]
    if sort == "model" and type(plain) is dict:
        fields = fields_of(value)
        return [(name, fields.get(name, ABSENT), it) for name, it in plain.items()]

    if sort == "dict" and type(plain) is dict and len(value) == len(plain):
        keys = {it if type(it) is str else _values.key_text(it): it for it in value}
        if keys.keys() == plain.keys():
            return [(keys[text], value[keys[text]], it) for text, it in plain.items()]
    return None


def _is_array_like(kind: Any) -> bool:
    return hasattr(kind, "__struct_config__") and kind.__struct_config__.array_like


def are_equal_scalars(value: Any, plain: Any) -> bool:
    """A shortcut for JSON's own scalars and for lists of them. False means only that they need a closer look."""
    if type(value) is list:
        return type(plain) is list and NATIVE.issuperset(map(type, value + plain)) and value == plain
    return type(value) in NATIVE and type(plain) in NATIVE and bool(value == plain)


class Table:
    """Reads all fields of a record or a model in one step. A false result means only that they need a closer look."""

    def __init__(self, kind: Any, names: Collection[str]):
        self._keys = tuple(getattr(kind, "__struct_encode_fields__", names))
        # A model's getters may warn, and a getter with one name returns no tuple.
        read = (itemgetter if is_model(kind) else attrgetter)(*names)
        row = read if len(names) > 1 else lambda it: (read(it),)
        self._row = (lambda it: row(vars(it))) if is_model(kind) else row

    def fields(self, values: list[Any]) -> list[Any]:
        """The fields of all these instances in one list. It has only `ABSENT` if one of them is missing."""
        try:
            return [*chain.from_iterable(map(self._row, values))]
        except (AttributeError, KeyError):
            return [ABSENT]

    def has_form(self, value: Any, form: Any) -> bool:
        """Returns true if the fields equal the members of the dictionary `form`."""
        try:
            return _native.are_forms_of([*self._row(value)], [form], self._keys)
        except (AttributeError, KeyError):
            return False

    def have_forms(self, values: list[Any], forms: list[Any]) -> bool:
        """Does the same for each instance and its dictionary."""
        return _native.are_forms_of(self.fields(values), forms, self._keys)


@functools.lru_cache(maxsize=1024)
def table_of(kind: Any) -> Table | None:
    """Returns `None` unless the class is a record or a model whose form is a dictionary with some fields."""
    sort = sort_of(kind)
    names = field_names(kind) if sort == "record" else kind.__pydantic_fields__ if sort == "model" else ()
    return Table(kind, names) if names and not (is_root_model(kind) or _is_array_like(kind)) else None


def has_form(value: Any, plain: Any) -> bool:
    """Returns true if a value without members travels as `plain`. A tensor on a device is only equal to itself."""
    try:
        if sort_of(type(value)) == "array":
            return _is_same_array(value, plain)
        ours, theirs = _values.encode(value), _values.encode(plain)
    except (TypeError, ValueError):
        # Only the serializers of a model know this class.
        return False
    if ours[1] or theirs[1]:
        return type(plain) is bytes and ours[1].keys() == {"result"} and ours[1]["result"].tobytes() == plain
    return ours[0] == theirs[0] or (isinstance(value, int | float) and type(plain) in (int, float) and value == plain)


def array_of(value: Any) -> Array:
    """The memory of an array, a tensor or Arrow's data, as it is now."""
    return _arrow.to_array(value) if _arrow.is_arrow(type(value)) else _ndarrays.to_array(value, is_target=True)


def _is_same_array(value: Any, plain: Any) -> bool:
    if value is plain:
        return True
    if sort_of(type(plain)) != "array":
        return False
    ours, theirs = array_of(value), array_of(plain)
    if isinstance(ours, OnDevice) or isinstance(theirs, OnDevice):
        return False
    if (ours.dtype, ours.shape) == (theirs.dtype, theirs.shape):
        is_one = ours.strides == theirs.strides and _ndarrays.address(ours) == _ndarrays.address(theirs)
        if is_one or have_same_bytes(ours, theirs):
            return True
    # Equal data of Arrow can have different bytes.
    is_arrow = _arrow.is_arrow(type(value)) and bool(theirs.dtype.names)
    return is_arrow and bool(value.equals(_arrow.read(type(value), theirs), check_metadata=True))
