"""Tells the receiver which fields of pydantic's models were never set, as `exclude_unset` needs it.

Such a field travels with its value, because a default factory must not run again. A tab follows its key, which is
white space to every other reader of JSON.
"""

import collections
import dataclasses
import functools
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from .. import _native
from . import _json
from ._type_tree import is_model, is_root_model

Unset: TypeAlias = dict[int, list[str]]
"""The names of the fields, by the address of the dictionary that has them."""

NOTHING: Unset = {}

_Open: TypeAlias = Callable[[Any, Any], tuple[Any, Any]]
_SEQUENCES = (list, tuple, collections.deque)


def opener(
    fields_of: Callable[[Any], Any], check_for: Callable[[Any], Callable[[Any], object] | None] = lambda kind: None
) -> Callable[[Any], _Open | bool]:
    """Makes the function by which `_native.note_unset` and `apply_unset` find the models inside a value.

    For a class, that function returns true if it is a model, and false if it contains none. Otherwise its result turns
    an instance and its plain form into another such pair, mostly of lists or dictionaries.
    `fields_of` returns the fields of a dataclass. `check_for` may return a function that sees all instances of a class.
    """

    @functools.lru_cache(maxsize=1024)
    def for_class(kind: Any) -> _Open | bool:
        check, enter = check_for(kind), unchecked(kind)
        if check is None:
            return enter

        def checked(value: Any, plain: Any) -> tuple[Any, Any]:
            check(value)
            return enter(value, plain) if callable(enter) else (None, None)

        return checked

    def unchecked(kind: Any) -> _Open | bool:
        if is_root_model(kind):
            return lambda value, plain: (value.root, plain)
        if issubclass(kind, Mapping):
            return lambda value, plain: (dict(value), plain)
        if issubclass(kind, _SEQUENCES):
            return lambda value, plain: (list(value), list(plain)) if isinstance(plain, _SEQUENCES) else (None, None)
        if dataclasses.is_dataclass(kind):
            return lambda value, plain: (fields_of(value) if isinstance(plain, dict) else None, plain)
        return is_model(kind)

    return for_class


_OPENER = opener(lambda value: {it.name: getattr(value, it.name, None) for it in dataclasses.fields(value)})


def find(message: bytes, plain: Any) -> Unset:
    """`plain` is the value of the message, and must live for as long as the result is used."""
    return _native.find_marks(message, plain, _json.parse)


def apply(value: Any, plain: Any, unset: Unset) -> None:
    """Corrects `model_fields_set` in the models of a value that was made of `plain`."""
    _native.apply_unset(value, plain, unset, _OPENER)
