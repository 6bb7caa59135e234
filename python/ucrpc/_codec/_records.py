"""Reads the fields and the other attributes of records: dataclasses, msgspec's structs, and the classes of attrs."""

import contextlib
import functools
import inspect
import itertools
import sys
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from .. import _native
from .._arrays._layout import Malformed
from ._type_tree import field_names, has_hook

# Calling a generic class with arguments, as in `Box[int](1)`, sets the first. attrs may keep a hash in the second.
_NO_STATE = ("__orig_class__", "_attrs_cached_hash")


class Reader:
    """Knows one class."""

    def __init__(self, kind: Any):
        self._kind = kind
        self._names = field_names(kind)
        self._keys = dict(zip(self._names, getattr(kind, "__struct_encode_fields__", self._names), strict=True))
        self._by_key = {key: name for name, key in self._keys.items()}

        members = {name: it for base in reversed(kind.__mro__) for name, it in vars(base).items()}
        self._expected = {*self._names, *caches_of(kind), *_NO_STATE}
        slots = ((name, it) for name, it in members.items() if type(it).__name__ == "member_descriptor")
        self._other_slots = {name: it for name, it in slots if name not in self._expected}

        has_getters = any(hasattr(members.get(name), "__set__") for name in self._names)
        has_getters |= inspect.isfunction(members["__getattribute__"])
        self.whole: Callable[[Any], dict[str, Any]] = self._whole
        """Like `fields`, but raises `Malformed` for an attribute that no receiver has. Do not change the result."""
        if kind.__dictoffset__ and not (has_getters or self._other_slots):
            self.whole = _native.Fields(tuple(map(sys.intern, self._names)), msgspec.UNSET, self._whole)

    def fields(self, value: Any) -> dict[str, Any]:
        """The fields that have a value."""
        return {name: it for name in self._names if (it := getattr(value, name, msgspec.UNSET)) is not msgspec.UNSET}

    def attributes(self, value: Any) -> dict[str, Any]:
        """Those that are neither fields nor cached properties."""
        state = getattr(value, "__dict__", {})
        others = {} if self._expected.issuperset(state) else {k: v for k, v in state.items() if k not in self._expected}
        for name, slot in self._other_slots.items():
            with contextlib.suppress(AttributeError):
                others[name] = slot.__get__(value)
        return others

    def may_have_attributes(self, values: list[Any]) -> bool:
        """Returns false only if `attributes` is empty for all these instances."""
        names = itertools.chain.from_iterable(map(vars, values)) if self._kind.__dictoffset__ else ()
        return bool(self._other_slots) or not self._expected.issuperset(names)

    def _whole(self, value: Any) -> dict[str, Any]:
        if (others := self.attributes(value)) and not has_hook(self._kind):
            raise Malformed(lost_attribute(self._kind.__name__, min(others)))
        return self.fields(value)

    def struct(self, value: Any) -> dict[str, Any] | list[Any]:
        """The form that msgspec reads as this struct."""
        config = self._kind.__struct_config__
        tag = {} if config.tag is None else {config.tag_field: config.tag}
        fields = self.whole(value)
        if config.array_like:
            return [*tag.values(), *msgspec.structs.astuple(value)]
        return tag | {self._keys[name]: it for name, it in fields.items()}

    def names_in(self, plain: dict[str, Any] | list[Any]) -> list[str | None]:
        """The field for each member of a form in JSON, or `None` for a tag and for what this class does not have."""
        if isinstance(plain, dict):
            return list(map(self._by_key.get, plain))
        tag = [] if self._kind.__struct_config__.tag is None else [None]
        return [*tag, *self._names, *[None] * len(plain)][: len(plain)]


reader_of = functools.lru_cache(maxsize=1024)(Reader)


def lost_attribute(owner: str, name: str) -> str:
    if owner == "defaultdict":
        return "a defaultdict would lose its factory: send dict(value)"
    return f"the attribute {name!r:.80} of {owner:.80} does not travel: make it a field or a cached_property"


def filled_caches(value: Any) -> dict[str, Any]:
    """The cached properties that have a value. It computes none."""
    kind: Any = type(value)
    state, filled = getattr(value, "__dict__", {}), {}
    for name in caches_of(kind):
        if name in state:
            filled[name] = state[name]
        elif inspect.ismemberdescriptor(slot := inspect.getattr_static(kind, name, None)):
            with contextlib.suppress(AttributeError):
                filled[name] = slot.__get__(value)
    return filled


@functools.lru_cache(maxsize=1024)
def caches_of(kind: Any) -> frozenset[str]:
    """The names of a class's cached properties. Django and other libraries have classes of their own for those."""
    return frozenset(_caches_of(kind))


def _caches_of(kind: Any) -> Iterator[str]:
    for base in kind.__mro__:
        for name, it in vars(base).items():
            if isinstance(it, functools.cached_property) or type(it).__name__ == "cached_property":
                yield name
        # In a class with slots, attrs replaces them with a `__getattr__`, whose first default argument has them.
        if "__attrs_attrs__" in vars(base):
            first, *_ = getattr(vars(base).get("__getattr__"), "__defaults__", None) or [None]
            yield from first if isinstance(first, dict) else ()
