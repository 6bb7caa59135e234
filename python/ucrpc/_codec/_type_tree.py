"""The structure of an annotation, to find the parts of a value that some rule concerns.

msgspec's own description ends at pydantic's models, and drops the metadata of other libraries.
"""

import collections
import dataclasses
import itertools
import sys
import types
import typing
from collections import abc
from collections.abc import Callable, Iterable, Iterator, Set
from typing import Any

import msgspec

COLLECTIONS = (list, tuple, set, frozenset, collections.deque)
_ABSTRACT_COLLECTIONS = (abc.Sequence, abc.MutableSequence, abc.Set, abc.MutableSet, abc.Collection)
_WRAPPERS = (typing.Annotated, typing.Required, typing.NotRequired, typing.Final)


def is_model(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, getattr(sys.modules.get("pydantic.main"), "BaseModel", ()))


def is_root_model(kind: Any) -> bool:
    return is_model(kind) and kind.__pydantic_root_model__


def is_record(kind: Any) -> bool:
    """Returns true for a dataclass, a struct or a class of attrs, unless it is also a container and travels as one."""
    has_fields = dataclasses.is_dataclass(kind) or issubclass(kind, msgspec.Struct) or hasattr(kind, "__attrs_attrs__")
    return has_fields and not issubclass(kind, dict | list | tuple)


def field_names(record: Any) -> tuple[str, ...]:
    if issubclass(record, msgspec.Struct):
        return tuple(record.__struct_fields__)
    return tuple(it.name for it in getattr(record, "__attrs_attrs__", None) or _dataclass_fields(record))


def _dataclass_fields(kind: Any) -> Iterable[Any]:
    return dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()


def has_hook(kind: Any) -> bool:
    """Returns true for a record whose code runs when msgspec makes an instance."""
    hooks = ("__post_init__", "__attrs_pre_init__", "__attrs_post_init__")
    return any(hasattr(kind, it) for it in hooks) or any(it.validator for it in getattr(kind, "__attrs_attrs__", ()))


@dataclasses.dataclass(eq=False)
class TypeNode:
    """One annotation. Its parts are `options`, `fields`, `positions` or `items`, and may lead back to it."""

    hint: Any
    kind: Any
    """The class or the special form, without its arguments."""
    options: list["TypeNode"] = dataclasses.field(default_factory=list)
    """Those of a union other than `None`, or the one that `Annotated` or a root model wraps."""
    fields: dict[str, "TypeNode"] = dataclasses.field(default_factory=dict)
    """Those that travel."""
    positions: list["TypeNode"] = dataclasses.field(default_factory=list)
    items: "TypeNode | None" = None
    keys: "TypeNode | None" = None

    def parts(self) -> list["TypeNode"]:
        return [*self.options, *self.fields.values(), *self.positions, *filter(None, [self.items])]

    def members(self, value: Any) -> Iterator[tuple[Any, "TypeNode", Any]]:
        """The key, the node and the value of each member, for an object of the program or for its form in JSON."""
        if self.options:
            inner = value.root if is_root_model(self.kind) and isinstance(value, self.kind) else value
            if inner is not None:
                yield None, self._option_for(inner), inner
        elif self.fields and isinstance(value, dict):
            yield from ((name, self.fields[name], it) for name, it in value.items() if name in self.fields)
        elif self.fields and self._is_class_of(value):
            yield from ((name, node, getattr(value, name, None)) for name, node in self.fields.items())
        elif self.positions and isinstance(value, list | tuple):
            yield from zip(range(len(value)), self.positions, value, strict=False)
        elif self.items and self.keys and isinstance(value, abc.Mapping):
            yield from ((key, self.items, it) for key, it in value.items())
        elif self.items and not self.keys and isinstance(value, COLLECTIONS):
            yield from ((index, self.items, it) for index, it in enumerate(value))

    def columns(self, values: list[Any], parts: Set["TypeNode"]) -> Iterable[tuple["TypeNode", list[Any]]]:
        """The members of all `values` that have one of the nodes `parts`, grouped by their nodes.

        The items of a collection are mostly of one type, and then no Python code runs for each of them.
        """
        kinds = set(map(type, values))
        fields = [(name, it) for name, it in self.fields.items() if it in parts]
        if len(self.options) == 1 and not is_root_model(self.kind):
            return [(self.options[0], [it for it in values if it is not None])]
        if fields and kinds == {dict}:
            return [(node, [it[name] for it in values if name in it]) for name, node in fields]
        if fields and kinds == {self.kind}:
            return [(node, [getattr(it, name, None) for it in values]) for name, node in fields]
        if self.items and self.keys and kinds == {dict}:
            return [(self.items, list(itertools.chain.from_iterable(map(dict.values, values))))]
        if self.items and not self.keys and kinds.issubset(COLLECTIONS):
            return [(self.items, list(itertools.chain.from_iterable(values)))]

        groups = collections.defaultdict(list)
        for value in values:
            for _, node, member in self.members(value):
                if node in parts:
                    groups[node].append(member)
        return groups.items()

    def _is_class_of(self, value: Any) -> bool:
        return self.kind in type(value).__mro__

    def _option_for(self, value: Any) -> "TypeNode":
        return self.options[0] if len(self.options) == 1 else max(self.options, key=lambda it: it._fit(value))

    def _fit(self, value: Any) -> tuple[int, int]:
        """Ranks the options of a union for a value."""
        if self.kind is type(value) and not self.keys:
            return 4, 0
        if self.options:
            return max(it._fit(value) for it in self.options)
        if self.fields and isinstance(value, dict):
            tags = [(name, it.hint) for name, it in self.fields.items() if it.kind is typing.Literal and name in value]
            if all(isinstance(value[name], abc.Hashable) and value[name] in tag.__args__ for name, tag in tags):
                differences = len(self.fields.keys() ^ value.keys())
                return 1 if differences else 3, -differences
        if self._is_class_of(value):
            return 2, 0
        return int(bool(self.positions or (self.items and not self.keys)) and isinstance(value, COLLECTIONS)), 0


def tree_of(hint: Any, known: dict[int, TypeNode] | None = None) -> TypeNode:
    """`known` has the nodes by the addresses of their annotations, which need not be hashable."""
    known = {} if known is None else known
    if id(hint) in known:
        return known[id(hint)]
    kind = typing.get_origin(hint) or hint
    if kind is not hint and isinstance(kind, type) and _fields_of(kind):
        # Each look at a generic class may make new objects of its annotations, so only the class ends a cycle.
        return tree_of(kind, known)

    node = known[id(hint)] = TypeNode(hint, Any if kind is object else kind)
    arguments = typing.get_args(hint)

    def of(*hints: Any) -> list[TypeNode]:
        return [tree_of(it, known) for it in hints]

    if kind in (typing.Union, types.UnionType):
        node.options = of(*(it for it in arguments if it is not types.NoneType))
    elif arguments and kind in _WRAPPERS:
        node.options = of(arguments[0])
    elif not isinstance(kind, type):
        # An alias, or a `NewType`.
        inner = getattr(kind, "__value__", getattr(kind, "__supertype__", None))
        node.options = [] if inner is None else of(inner)
    elif fields := _fields_of(kind):
        parts = of(*fields.values())
        if is_root_model(kind):
            node.options = parts
        elif issubclass(kind, tuple):
            node.positions = parts
        else:
            node.fields = dict(zip(fields, parts, strict=True))
    elif issubclass(kind, abc.Mapping):
        node.keys, node.items = of(*(*arguments, Any, Any)[:2])
    elif kind is tuple and arguments and arguments[-1] is not ...:
        node.positions = of(*arguments)
    elif kind in COLLECTIONS or kind in _ABSTRACT_COLLECTIONS:
        [node.items] = of((*arguments, Any)[0])
    return node


def _fields_of(kind: Any) -> dict[str, Any]:
    if is_model(kind):
        # `BaseModel` itself is never complete.
        if not kind.__pydantic_complete__ and is_model(kind.__base__):
            kind.model_rebuild(raise_errors=False)
        return {name: it.annotation for name, it in kind.model_fields.items() if not it.exclude}

    if dataclasses.is_dataclass(kind) or is_record(kind):
        names = list(field_names(kind))
    elif issubclass(kind, dict) and hasattr(kind, "__required_keys__") and hasattr(kind, "__optional_keys__"):
        names = sorted(kind.__required_keys__ | kind.__optional_keys__)
    else:
        names = getattr(kind, "_fields", []) if issubclass(kind, tuple) else []

    try:
        hints = typing.get_type_hints(kind, include_extras=True) if names else {}
    except (NameError, TypeError):
        return {}
    # The form of a struct in JSON may have other keys than its attributes.
    renamed = zip(getattr(kind, "__struct_encode_fields__", ()), names, strict=False)
    return {key: hints.get(name, Any) for key, name in (*zip(names, names, strict=True), *renamed)}


class Search:
    """Finds the parts of values whose nodes are `wanted`. It visits nothing else."""

    def __init__(
        self,
        root: TypeNode,
        wanted: Callable[[TypeNode], object],
        enters_models: bool = True,
        enters_unions: bool = True,
    ):
        self._root = root
        holders: dict[TypeNode, list[TypeNode]] = {root: []}
        pending = [root]
        while pending:
            node = pending.pop()
            is_entered = (enters_models or not is_model(node.kind)) and (enters_unions or len(node.options) < 2)
            for part in node.parts() if is_entered else []:
                if part not in holders:
                    pending.append(part)
                holders.setdefault(part, []).append(node)

        self.nodes = set(filter(wanted, holders))
        """Those that are wanted."""
        self.above: set[TypeNode] = set()
        """The nodes that have a wanted one inside."""
        pending = list(self.nodes)
        while pending:
            new = set(holders[pending.pop()]) - self.above
            self.above |= new
            pending += new
        self._visited = self.above | self.nodes

    def columns(self, value: Any) -> Iterable[tuple[TypeNode, list[Any]]]:
        """All wanted parts of the value, in lists that have one node each."""
        return self.columns_of([value]) if self.above or not self.nodes else [(self._root, [value])]

    def columns_of(self, roots: list[Any]) -> Iterator[tuple[TypeNode, list[Any]]]:
        """Like `columns`, for many values at once."""
        pending = [(self._root, roots)]
        while pending:
            node, values = pending.pop()
            if node in self.nodes:
                yield node, values
            if node in self.above:
                pending += [it for it in node.columns(values, self._visited) if it[1]]

    def find(self, value: Any) -> Iterator[tuple[TypeNode, Any]]:
        return ((node, it) for node, values in self.columns(value) for it in values)
