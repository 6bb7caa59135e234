"""Reads the fields of dataclasses and of msgspec's structs, and refuses an object whose state is not all in them."""

import contextlib
import copy
import dataclasses
import functools
import inspect
import sys
from collections.abc import Callable
from typing import Any

import msgspec

from .. import _native
from .._arrays._layout import Malformed

_IMMUTABLE = frozenset([str, bytes, int, float, bool, type(None)])


class Reader:
    """Knows one class. `are_alike` compares two values of an attribute."""

    def __init__(self, kind: Any, are_alike: Callable[[Any, Any], bool]):
        self._kind = kind
        self._are_alike = are_alike
        is_struct = issubclass(kind, msgspec.Struct)
        self._names = kind.__struct_fields__ if is_struct else tuple(it.name for it in dataclasses.fields(kind))
        self._keys = dict(zip(self._names, getattr(kind, "__struct_encode_fields__", self._names), strict=True))

        members = {name: it for base in reversed(kind.__mro__) for name, it in vars(base).items()}
        caches = (name for name, it in members.items() if _is_cache(it))
        # Calling a generic class with arguments, as in `Box[int](1)`, sets `__orig_class__`.
        self._expected = {*self._names, *caches, "__orig_class__"}
        slots = (name for name, it in members.items() if type(it).__name__ == "member_descriptor")
        self._other_slots = [name for name in slots if name not in self._expected]

        has_getters = any(hasattr(members.get(name), "__set__") for name in self._names)
        has_getters |= inspect.isfunction(members["__getattribute__"])
        self.fields: Callable[[Any], dict[str, Any]] = self._fields
        """The fields that have a value. Do not change the result. Raises `Malformed` if an attribute would be lost."""
        if kind.__dictoffset__ and not (has_getters or self._other_slots):
            self.fields = _native.Fields(tuple(map(sys.intern, self._names)), msgspec.UNSET, self._fields)

    def _fields(self, value: Any) -> dict[str, Any]:
        fields = {name: it for name in self._names if (it := getattr(value, name, msgspec.UNSET)) is not msgspec.UNSET}
        others = getattr(value, "__dict__", {}).keys() - self._expected
        if self._other_slots:
            others.update(name for name in self._other_slots if hasattr(value, name))
        if others:
            self._check(value, fields, others)
        return fields

    def struct(self, value: Any) -> dict[str, Any] | list[Any]:
        """The form that msgspec reads as this struct."""
        config = self._kind.__struct_config__
        tag = {} if config.tag is None else {config.tag_field: config.tag}
        fields = self.fields(value)
        if config.array_like:
            return [*tag.values(), *msgspec.structs.astuple(value)]
        return tag | {self._keys[name]: it for name, it in fields.items()}

    def _check(self, value: Any, fields: dict[str, Any], others: set[str]) -> None:
        twin = None
        # If the receiver's steps fail here, nothing shows that they would restore the attributes.
        with contextlib.suppress(Exception):
            twin = self._rebuild(fields)

        for name in sorted(others):
            if not (hasattr(twin, name) and self._are_alike(getattr(value, name), getattr(twin, name))):
                raise Malformed(
                    f"the attribute {name!r:.80} of {self._kind.__name__} does not travel, and __post_init__ does not "
                    "restore it: make it a field or a cached_property"
                )

    def _rebuild(self, fields: dict[str, Any]) -> Any:
        """Does what the receiver will do. It works on copies, because `__post_init__` may change a field in place."""
        fields = {name: it if type(it) in _IMMUTABLE else copy.deepcopy(it) for name, it in fields.items()}
        if issubclass(self._kind, msgspec.Struct):
            return self._kind(**fields)

        twin = object.__new__(self._kind)
        for name, it in fields.items():
            object.__setattr__(twin, name, it)
        if hasattr(twin, "__post_init__"):
            twin.__post_init__()
        return twin


def _is_cache(member: Any) -> bool:
    """Django and other libraries have classes of their own with this name."""
    return isinstance(member, functools.cached_property) or type(member).__name__ == "cached_property"
