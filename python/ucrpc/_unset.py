"""Tells the receiver which fields of pydantic's models were never set, as `exclude_unset` needs it.

Such a field travels with its value, because a default factory must not run again. A tab follows its key, which is
white space to every other reader of JSON.
"""

import collections
import dataclasses
import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeAlias

from . import _json
from ._dtypes import Array
from ._shapes import is_model, is_root_model

Unset: TypeAlias = Mapping[int, set[str]]
"""The names of the fields, by the address of the dictionary that has them."""

NOTHING: Unset = {}

# No string of JSON has a bare tab, so this occurs only after a key.
_MARK = b'"\t:'
# It stands for the mark while a key is a string of Python. No text of the program has it.
_SUFFIX = f"~{os.urandom(12).hex()}"
_ENCODED_SUFFIX = _SUFFIX.encode()
FIRST_OF_SUFFIX = _ENCODED_SUFFIX[0]
"""A message without this byte needs no `mark`, and that test is several times quicker."""

_SEQUENCES = (list, tuple, collections.deque)
_CONTAINERS = frozenset([dict, *_SEQUENCES])


def _models_in(value: Any, plain: Any, check: Callable[[Any], object] = id) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Each model in `value`, with the dictionary that has its place in `plain`. `check` gets each dataclass."""
    pending = [(value, plain)]
    while pending:
        value, plain = pending.pop()
        if is_root_model(type(value)):
            pending.append((value.root, plain))
        elif isinstance(plain, dict) and is_model(type(value)):
            fields = vars(value)
            pending += [(fields.get(name), it) for name, it in plain.items() if type(it) in _CONTAINERS]
            yield value, plain
        elif isinstance(plain, dict) and dataclasses.is_dataclass(value):
            check(value)
            pending += [(getattr(value, it.name, None), plain.get(it.name)) for it in dataclasses.fields(value)]
        elif isinstance(plain, dict) and isinstance(value, Mapping):
            pending.append((list(value.values()), list(plain.values())))
        elif isinstance(plain, _SEQUENCES) and isinstance(value, _SEQUENCES) and _has_containers(plain):
            pending += zip(value, plain, strict=True) if len(value) == len(plain) else []


def _has_containers(items: Any) -> bool:
    return not _CONTAINERS.isdisjoint(map(type, items))


def note(model: Any, dumped: Any, check: Callable[[Any], object]) -> None:
    """Renames the keys of unset fields in a model's dump. `mark` must follow when that is encoded."""
    for inner, fields in _models_in(model, dumped, check):
        if unset := vars(inner).keys() - inner.model_fields_set:
            renamed = {name + _SUFFIX if name in unset else name: it for name, it in fields.items()}
            fields.clear()
            fields.update(renamed)


def mark(message: bytes, arrays: dict[str, Array]) -> tuple[bytes, dict[str, Array]]:
    if message.find(_ENCODED_SUFFIX) < 0:
        return message, arrays
    # An array may be named after its key.
    message = message.replace(_ENCODED_SUFFIX + b'":', _MARK).replace(_ENCODED_SUFFIX, b"")
    return message, {name.removesuffix(_SUFFIX): it for name, it in arrays.items()}


def find(message: bytes, plain: Any) -> Unset:
    """`plain` is the value of the message, and must live for as long as the result is used."""
    if message.find(_MARK) < 0:
        return NOTHING

    found: dict[int, set[str]] = collections.defaultdict(set)
    pending = [(plain, _json.parse(message.replace(_MARK, _ENCODED_SUFFIX + b'":')))]
    while pending:
        plain, marked = pending.pop()
        if type(plain) is list and type(marked) is list and _has_containers(plain):
            pending += zip(plain, marked, strict=False)
        elif type(plain) is dict and type(marked) is dict:
            for key, member in marked.items():
                if (name := key.removesuffix(_SUFFIX)) != key:
                    found[id(plain)].add(name)
                if type(member) in _CONTAINERS:
                    pending.append((plain.get(name), member))
    return dict(found)


def apply(model: Any, plain: Any, unset: Unset) -> None:
    """Corrects `model_fields_set` in a model that was made of `plain`, and in those inside it."""
    for inner, fields in _models_in(model, plain):
        inner.model_fields_set.difference_update(unset.get(id(fields), ()))
