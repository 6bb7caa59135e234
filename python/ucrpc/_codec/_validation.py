"""Watches that a typed value arrives as it was sent, as far as one side can tell from its annotation.

The sender refuses a value that would lose a part. The receiver refuses one that violates a constraint of pydantic or
that its conversion has changed, and an argument with a field that its class does not have.
"""

import collections
import contextlib
import dataclasses
import enum
import functools
import importlib
import itertools
import re
import sys
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from typing import Any

import msgspec

from .. import _native
from .._arrays._dtypes import Array
from .._arrays._layout import Malformed
from . import _json, _notes, _values
from ._members import NATIVE, fields_of, label_of, sort_of
from ._notes import ROW
from ._pydantic_models import restorer_of
from ._type_tree import Search, TypeNode, field_names, is_model, is_record, tree_of
from ._values import Converter, are_equal

# What JSON makes of keys that are numbers, dates, UUIDs or constants.
_OTHER_KEY = re.compile(rb'"(?:(?:[-0-9]|[0-9a-f]{8}-)[^"]*+|true|false|null|Infinity)":')
# pydantic's other metadata parses the input of a constructor, or looks at the machine, as `FilePath` does.
_CONSTRAINTS = ("AfterValidator", "AllowInfNan", "FieldInfo", "StringConstraints", "UuidVersion")
# Two rows of flags may follow the JSON of a request and its notes. Each has one of these bytes for each argument.
_CHANGES = b"\t"
_STAYS = b" "
ENDS_OF_ROWS = (_CHANGES, _STAYS, ROW)
# A float holds every integer below this magnitude.
_EXACT = float(2**53)
_ROUNDED = "a float cannot hold one of its integers: annotate int, or send float(number)"


class Validation:
    """The rules for the values of one annotation. `what` names its parameter or result.

    A result may have unknown fields, which its caller cannot miss. Ignoring one in an argument would change the call.
    """

    def __init__(self, converter: Converter, what: str, is_argument: bool):
        self._what = what
        root = tree_of(converter.hint)
        self.labels = frozenset(label_of(it.kind) for it in Search(root, _is_class).nodes)
        """Those of the classes in the annotation."""
        self._checks: dict[TypeNode, Callable[[Any], object]] = {}
        self._constrained = _search(root, self._add_check, False)
        self._text_keys = _search(root, lambda it: it.kind is Any or (it.keys and it.keys.kind in (Any, str)))
        self._records = _search(root, _is_record)
        # An instance of exactly this class loses no fields.
        is_leaf = self._records and not self._records.above and not _may_exclude(root.kind)
        self._whole = root.kind if is_leaf else None
        self._closed = _search(root, lambda it: is_argument and _drops_unknown(it))
        self._floats = _search(root, lambda it: it.kind is float or isinstance(it.kind, typing.TypeVar))
        self._parsed_keys = _search(root, lambda it: it.keys and it.keys.kind not in (Any, str))

        self.watches_sending = bool(self._text_keys or self._records)
        self.watches_receiving = bool(self._constrained or self._closed or self._floats or self._parsed_keys)

    def sending(self, value: Any, has_other_keys: bool, classes: tuple[Any, ...]) -> None:
        """Raises `Malformed` if the value would arrive as another. The other arguments come from `_native.encode`."""
        for node, values in self._records.columns(value) if self._records and type(value) is not self._whole else ():
            self._refuse(_lost_fields(node, values))

        if self._text_keys and has_other_keys:
            self._refuse(_lost_keys(self._dictionaries(value)))
        if self._text_keys and classes and any(map(_needs_annotation, classes)):
            for node, values in self._text_keys.columns(value):
                kinds = set(map(type, _everything_in(values))) if node.kind is Any else ()
                if kind := min(filter(_needs_annotation, kinds), key=label_of, default=None):
                    self._refuse(_values.needs_annotation(kind.__name__, "list" if issubclass(kind, Set) else "str"))

    def check_flags(self, plain: Any, has_other_keys: bool, has_changing_class: bool) -> None:
        """Raises `Malformed` if what a caller by name has found in an argument matters under this annotation."""
        if has_changing_class and self._records:
            self._refuse("a union, a validator, __post_init__ or a private attribute changes it: a proxy says where")
        if has_other_keys and self._text_keys:
            keys = itertools.chain.from_iterable(self._dictionaries(plain))
            if any(_OTHER_KEY.match(f'"{it}":'.encode(errors="replace")) for it in keys):
                self._refuse("some keys would become strings: annotate them, as in dict[int, Any], or send strings")

    def _dictionaries(self, value: Any) -> Iterator[Mapping[Any, Any]]:
        """The dictionaries in a value whose keys arrive as strings."""
        for node, values in self._text_keys.columns(value) if self._text_keys else ():
            yield from (it for it in (values if node.keys else _everything_in(values)) if isinstance(it, Mapping))

    def _refuse(self, change: str | None) -> None:
        if change:
            raise Malformed(f"{self._what} would not arrive as it is: {change}")

    def received(self, plain: Any, value: Any, message: bytes) -> None:
        """Raises `Malformed` if `value`, which was made of `plain`, violates a constraint or lacks a part of it."""
        for node, member in self._constrained.find(value) if self._constrained else ():
            try:
                self._checks[node](member)
            except ValueError as error:
                raise Malformed(_reason(error)) from None
            except (TypeError, AttributeError):
                # The check was made for another type, such as the text that a validator parses.
                continue

        for node, values in self._closed.columns(plain) if self._closed else ():
            if unknown := _unknown_field(node, itertools.chain.from_iterable(it for it in values if type(it) is dict)):
                raise Malformed(unknown)

        if value is plain:
            return
        for node, dictionary in self._parsed_keys.find(plain) if self._parsed_keys else ():
            if node.keys and type(dictionary) is dict:
                _check_keys(dictionary, node.keys.hint)
        for _, values in self._floats.columns(value) if self._floats and _native.has_long_integer(message) else ():
            if huge := {it for it in values if isinstance(it, float) and not -_EXACT < it < _EXACT}:
                _check_integers(plain, value, huge)

    def _add_check(self, node: TypeNode) -> bool:
        """msgspec makes these values, and knows nothing of pydantic's constraints."""
        if dataclasses.is_dataclass(node.kind) and hasattr(node.kind, "__pydantic_validator__"):
            self._checks[node] = functools.partial(_check_dataclass, node.kind)
        elif node.kind is typing.Annotated and (constraints := list(filter(_is_constraint, node.hint.__metadata__))):
            # A method stays valid if pydantic is missing, or cannot check this type.
            with contextlib.suppress(ImportError, TypeError, RuntimeError, NameError):
                hint = typing.Annotated[node.hint.__origin__, *constraints]  # type: ignore[name-defined]
                adapter = importlib.import_module("pydantic").TypeAdapter(
                    tuple[hint], config={"arbitrary_types_allowed": True}
                )
                self._checks[node] = lambda value: adapter.validate_python((value,))
        return node in self._checks


def _search(root: TypeNode, wanted: Callable[[TypeNode], object], enters_models: bool = True) -> Search | None:
    search = Search(root, wanted, enters_models)
    return search if search.nodes else None


def _is_class(node: TypeNode) -> bool:
    return isinstance(node.kind, type)


def _needs_annotation(kind: Any) -> bool:
    return sort_of(kind) in ("scalar", "set")


def _check_keys(plain: dict[str, Any], hint: Any) -> None:
    """Different texts, such as "1" and "1.0", can stand for one key."""
    try:
        keys = msgspec.convert(dict.fromkeys(plain), dict[hint, None], str_keys=True)
    except (ValueError, TypeError):
        # Only a model's own validator reads these keys.
        return
    if len(keys) < len(plain):
        raise Malformed("two keys of a dictionary would become one: send keys of the annotated type")
    for text, key in zip(plain, keys, strict=True):
        if type(key) is float and abs(key) >= _EXACT and text.removeprefix("-").isdecimal() and text != f"{key:.0f}":
            raise Malformed(_ROUNDED)


def _check_integers(plain: Any, value: Any, floats: Set[float]) -> None:
    """Raises `Malformed` if an integer of `plain` is missing in `value`, which has the nearest float in `floats`."""
    sent, kept = (
        collections.Counter(it for it in _everything_in([whole], skips_scalars=False) if type(it) is int)
        for whole in (plain, value)
    )
    if any(abs(it) > sys.float_info.max or (float(it) != it and float(it) in floats) for it in sent - kept):
        raise Malformed(_ROUNDED)


def encode_by_name(arguments: dict[str, Any]) -> tuple[bytes, dict[str, Array]]:
    """Raises `Malformed` for what no annotation could keep. It notes what would change under some annotations.

    Only the server knows if it converts the keys of an argument back, or makes a date or a model of it again.
    """
    try:
        encoded = _native.encode(arguments, _json.simplifier, _json.key_text)
        if not (encoded[2] or encoded[3]):
            return encoded[:2]
    except TypeError:
        encoded = None
    if encoded is None or any(map(_values.may_lose_its_class, encoded[3])):
        # A name does not say whether its service is typed, and only a typed one can expect these values.
        encoded = _native.encode(arguments, _values.simplifier, _values.key_text)
    message, arrays, has_other_keys, classes = encoded

    for name, value in arguments.items() if any(map(is_model, classes)) else ():
        outermost = (it for it in _everything_in([value], enters_models=False) if is_model(type(it)))
        if lost := next(filter(None, map(_lost_inside, outermost)), None):
            raise Malformed(f"the argument {name!r} would not arrive as it is: {lost}")
    if classes and _notes.are_needed(classes, frozenset()):
        message = _notes.add(message, arguments)

    keys = b""
    if has_other_keys:
        dictionaries = (
            (it for it in _everything_in([value]) if isinstance(it, Mapping)) for value in arguments.values()
        )
        keys = b"".join(_CHANGES if _lost_keys(it) else _STAYS for it in dictionaries)
    return message + flags_for(len(arguments), classes, keys if _CHANGES in keys else b""), arrays


def flags_for(count: int, classes: tuple[Any, ...], keys: bytes = b"") -> bytes:
    """The rows for `count` arguments. A server that reads no notes refuses the classes that need them."""
    is_binding = _notes.are_binding(classes)
    return ROW + keys + ROW + (_CHANGES if is_binding else _STAYS) * count if keys or is_binding else b""


def flags_in(message: bytes, has_notes: bool) -> dict[str, tuple[bool, bool]]:
    """For each argument, whether its sender has found keys that are no strings, and a value that would change."""
    if has_notes and message[: message.rfind(ROW)].endswith(ROW):
        # The notes replace the last row, and the one before is empty.
        return {}
    keys, changes = [b"", b"", *_notes.rows_of(message)][-2:]
    if not changes:
        return {}
    return {
        name: (keys[at : at + 1] == _CHANGES, changes[at : at + 1] == _CHANGES and not has_notes)
        for at, name in enumerate(_json.parse(message))
    }


def _everything_in(values: Iterable[Any], enters_models: bool = True, skips_scalars: bool = True) -> Iterator[Any]:
    """These values and all inside them, whatever their annotations are. `skips_scalars` lets it omit most scalars."""
    pending = list(values)
    while pending:
        yield (value := pending.pop())
        sort = sort_of(value.__class__)
        members: Iterable[Any] = ()
        if sort == "dict":
            members = value.values()
        elif sort in ("list", "set"):
            members = value
        elif sort == "record" or (sort == "model" and enters_models):
            members = fields_of(value).values()
        elif isinstance(value, enum.Enum):
            members = [value.value]
        if not (skips_scalars and NATIVE.issuperset(map(type, members))):
            pending += members


def _lost_keys(dictionaries: Iterable[Mapping[Any, Any]]) -> str | None:
    kinds = set(map(type, itertools.chain.from_iterable(dictionaries)))
    if name := min((it.__name__ for it in kinds if not issubclass(it, str) or sort_of(it) != "json"), default=None):
        return f"keys of the type {name} would become strings: annotate them, as in dict[int, Any], or send strings"
    return None


def _lost_inside(model: Any) -> str | None:
    """pydantic dumps a model inside another as its annotated class, so no receiver sees what that drops."""
    kind: Any = type(model)
    return next(filter(None, itertools.starmap(_lost_fields, _records_in(kind).columns(model))), None)


@functools.lru_cache(maxsize=1024)
def _records_in(kind: Any) -> Search:
    return Search(restorer_of(kind).tree, _is_record)


def _lost_fields(node: TypeNode, values: list[Any]) -> str | None:
    """What these values would lose when they arrive as the class of `node`."""
    others: set[Any] = set(map(type, values)) - {node.kind}
    for kind in others:
        # pydantic makes a subclass of a generic model for each of its arguments.
        origin = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin")
        if node.kind in kind.__mro__ and origin is not node.kind:
            return f"a {kind.__name__} would become a {node.kind.__name__}: annotate that subclass"

        names: Iterable[Any] = ()
        if issubclass(kind, Mapping):
            names = itertools.chain.from_iterable(it for it in values if type(it) is kind)
        elif is_record(kind) and not issubclass(kind, msgspec.Struct):
            names = field_names(kind)
        elif is_model(kind):
            names = kind.model_fields
        if _drops_unknown(node) and (unknown := _unknown_field(node, names)):
            return unknown

    if _may_exclude(node.kind):
        return _lost_exclusions(it for it in values if isinstance(it, node.kind))
    return None


def _unknown_field(node: TypeNode, names: Iterable[Any]) -> str | None:
    if unknown := set(names).difference(_known_keys(node)):
        return f"{node.kind.__name__} has no field {min(map(str, unknown))!r:.80}: annotate a class that has it"
    return None


def _is_constraint(metadata: object) -> bool:
    package = type(metadata).__module__.partition(".")[0]
    return package == "annotated_types" or (package == "pydantic" and type(metadata).__name__ in _CONSTRAINTS)


def _check_dataclass(kind: Any, value: Any) -> None:
    given = {}
    missing = []
    for name, field in kind.__pydantic_fields__.items():
        member = getattr(value, name, field.default)
        # For a field that was not sent, msgspec has taken the description from `Field` for the default.
        if isinstance(member, type(field)):
            missing.append(name)
        elif field.init is not False and not are_equal(member, field.default):
            given[name] = member

    valid = kind.__pydantic_validator__.validate_python(given, strict=False, by_alias=False, by_name=True)
    for name in missing:
        object.__setattr__(value, name, getattr(valid, name))


def _reason(error: Any) -> str:
    """pydantic's own text would name the adapter."""
    first = error.errors()[0] if hasattr(error, "errors") else {"msg": error, "loc": ()}
    return " at ".join([str(first["msg"]), *(f"`{it}`" for it in first["loc"][-1:] if isinstance(it, str))])


@functools.lru_cache(maxsize=1024)
def _may_exclude(kind: Any) -> bool:
    return is_model(kind) and any(it.exclude or it.exclude_if for it in kind.model_fields.values())


def _lost_exclusions(models: Iterable[Any]) -> str | None:
    """The receiver gives an excluded field its default, so only another value is lost."""
    for model in models:
        kind: Any = type(model)
        for name in kind.model_fields.keys() & model.model_fields_set if _may_exclude(kind) else ():
            field = kind.model_fields[name]
            value = vars(model).get(name)
            if (field.exclude or (field.exclude_if and field.exclude_if(value))) and not are_equal(
                value, field.default
            ):
                return f"the excluded field {name!r} of {kind.__name__} does not travel: leave it unset"
    return None


def _is_record(node: TypeNode) -> bool:
    """Returns true for a class that the receiver makes of its fields. `BaseModel` itself stands for any model."""
    kind = node.kind
    if is_model(kind):
        return is_model(kind.__base__) or bool(node.fields)
    return isinstance(kind, type) and (bool(node.fields) or is_record(kind) or hasattr(kind, "_fields"))


def _drops_unknown(node: TypeNode) -> bool:
    """A model can say what it does with unknown fields, or read them in code of its own."""
    kind = node.kind
    if not _is_record(node) or node.options or node.positions:
        return False
    if not is_model(kind):
        return True
    validators = kind.__pydantic_decorators__.model_validators.values()
    reads_input = kind.__pydantic_custom_init__ or any(it.info.mode != "after" for it in validators)
    return kind.model_config.get("extra") is None and not reads_input


@functools.lru_cache(maxsize=1024)
def _known_keys(node: TypeNode) -> Set[str | None]:
    if is_model(node.kind):
        return restorer_of(node.kind).keys
    if issubclass(node.kind, msgspec.Struct):
        return {*node.kind.__struct_encode_fields__, node.kind.__struct_config__.tag_field}
    return set(field_names(node.kind)) if is_record(node.kind) else node.fields.keys()
