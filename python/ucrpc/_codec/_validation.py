"""Watches that a typed value arrives as it was sent.

The sender refuses a value that would change. The receiver refuses one that violates a constraint of pydantic or that
its conversion has changed, and an argument with a field that its class does not have.
"""

import collections
import contextlib
import dataclasses
import datetime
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
from .._arrays import _device
from .._arrays._dtypes import Array
from .._arrays._layout import Malformed
from . import _json, _unset, _values
from ._pydantic_models import restorer_of
from ._round_trip import RoundTrip, changes, changes_as_own_class, lost_private
from ._type_tree import COLLECTIONS, Search, TypeNode, is_model, tree_of
from ._values import Converter, are_equal, have_one_form

# What JSON makes of keys that are numbers, dates, UUIDs or constants. The values of other messages are not searched.
_OTHER_KEY = re.compile(rb'"(?:(?:[-0-9]|[0-9a-f]{8}-)[^"]*+|true|false|null|Infinity)":')
# pydantic's other metadata parses the input of a constructor, or looks at the machine, as `FilePath` does.
_CONSTRAINTS = ("AfterValidator", "AllowInfNan", "FieldInfo", "StringConstraints", "UuidVersion")
_AMBIGUOUS = "let JSON tell the members of the union apart, as a Literal field does"
# Two rows of flags may follow the JSON of a call by name. Each has this byte, and then one for each argument. Other
# readers see only white space.
_ROW = b"\r"
_CHANGES = b"\t"
_STAYS = b" "
ENDS_OF_FLAGS = (_CHANGES, _STAYS)
_TIMES = (datetime.datetime, datetime.time)
_SCALARS = frozenset([str, bytes, int, float, bool, type(None)])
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
        self._round_trip = RoundTrip(converter) if converter.has_post_init else None
        self._models = Search(root, lambda it: is_model(it.kind) and restorer_of(it.kind).may_change, False) or None
        self._checks: dict[TypeNode, Callable[[Any], object]] = {}
        self._constrained = Search(root, self._add_check, False) or None
        self._text_keys = Search(root, lambda it: it.kind is Any or (it.keys and it.keys.kind in (Any, str))) or None
        self._lossy = Search(root, lambda it: _has_times(it) or _is_record(it)) or None
        self._closed = Search(root, lambda it: is_argument and _drops_unknown(it)) or None
        self._floats = Search(root, lambda it: it.kind is float or isinstance(it.kind, typing.TypeVar)) or None
        self._parsed_keys = Search(root, lambda it: it.keys and it.keys.kind not in (Any, str)) or None

        self.watches_sending = bool(self._models or self._text_keys or self._lossy or self._round_trip)
        self.watches_receiving = bool(self._constrained or self._closed or self._floats or self._parsed_keys)

    def sending(self, value: Any, may_lose_keys: bool) -> None:
        """Raises `Malformed` if the value would arrive as another. `may_lose_keys` comes from `has_changed_keys`."""
        for node, values in self._lossy.columns(value) if self._lossy else ():
            self._refuse(_lost_zone(values) if _has_times(node) else _lost_fields(node, values))

        for node, model in self._models.find(value) if self._models else ():
            if isinstance(model, node.kind):
                self._refuse(_change_in(model, node.kind))

        if self._text_keys and may_lose_keys:
            self._refuse(_lost_keys(self._dictionaries(value)))

        if self._round_trip:
            self._refuse(self._round_trip.change_in(value))

    def check_flags(self, plain: Any, has_other_keys: bool, has_changing_model: bool) -> None:
        """Raises `Malformed` if what `encode_by_name` has found in an argument matters under this annotation."""
        if has_changing_model and (self._models or self._round_trip):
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


def has_changed_keys(message: bytes) -> bool:
    """Returns true if a key in the JSON looks like a number, a date, a UUID or a constant."""
    return _OTHER_KEY.search(message, _native.text_start(message)) is not None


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
    """Raises `Malformed` for what no annotation could keep. It flags what would change under some annotations.

    Only the server knows if it converts the keys of an argument back, or makes a model of it again.
    """
    try:
        message, arrays, has_other_keys = _native.encode(arguments, _json.simplifier, _json.key_text)
        if not (has_other_keys and has_changed_keys(message)):
            return message, arrays
    except TypeError:
        # A name does not say whether its service is typed, and only a typed one can expect these values.
        message, arrays = _values.encode(arguments)

    keys = []
    models = []
    for name, value in arguments.items():
        parts = list(_everything_in([value]))
        outside = list(_everything_in([value], enters_models=False))
        outermost = [it for it in outside if is_model(type(it))]
        if lost := _lost_zone(parts) or next(filter(None, map(_lost_inside, outermost)), None):
            raise Malformed(f"the argument {name!r} would not arrive as it is: {lost}")

        keys.append(_lost_keys(it for it in parts if isinstance(it, Mapping)))
        models.append(any(map(_changes_itself, outermost)) or changes_as_own_class(outside))

    if any(keys) or any(models):
        message += b"".join(_ROW + b"".join(_CHANGES if it else _STAYS for it in row) for row in (keys, models))
    return message, arrays


def _changes_itself(model: Any) -> bool:
    kind: Any = type(model)
    return restorer_of(kind).may_change and _change_in(model, kind) is not None


def flags_in(message: bytes) -> dict[str, tuple[bool, bool]]:
    """For each argument, whether `encode_by_name` has found keys that are no strings, and a value that would change."""
    rows = message[len(message.rstrip(_ROW + _CHANGES + _STAYS)) :].split(_ROW)[1:]
    if not rows:
        return {}
    keys, models = [b"", *rows][-2:]
    return {
        name: (keys[at : at + 1] == _CHANGES, models[at : at + 1] == _CHANGES)
        for at, name in enumerate(_json.parse(message))
    }


def _everything_in(values: Iterable[Any], enters_models: bool = True, skips_scalars: bool = True) -> Iterator[Any]:
    """These values and all inside them, whatever their annotations are. `skips_scalars` lets it omit most scalars."""
    pending = list(values)
    while pending:
        yield (value := pending.pop())
        members: Iterable[Any] = ()
        if isinstance(value, Mapping):
            members = value.values()
        elif isinstance(value, COLLECTIONS):
            members = value
        elif isinstance(value, msgspec.Struct):
            members = msgspec.structs.astuple(value)
        elif dataclasses.is_dataclass(type(value)):
            members = [getattr(value, it.name, None) for it in dataclasses.fields(value)]
        elif enters_models and is_model(type(value)):
            members = [*vars(value).values(), value.model_extra]
        if not (skips_scalars and _SCALARS.issuperset(map(type, members))):
            pending += members


def _lost_keys(dictionaries: Iterable[Mapping[Any, Any]]) -> str | None:
    kinds = set(map(type, itertools.chain.from_iterable(dictionaries)))
    if name := min((it.__name__ for it in kinds if not issubclass(it, str)), default=None):
        return f"keys of the type {name} would become strings: annotate them, as in dict[int, Any], or send strings"
    return None


def _has_times(node: TypeNode) -> bool:
    return (node.keys or node).kind in _TIMES


def _lost_zone(values: Iterable[Any]) -> str | None:
    """Looks at `values`, and at the keys of those that are dictionaries. A zone with one offset loses nothing."""
    times = itertools.chain.from_iterable(it if isinstance(it, dict) else (it,) for it in values)
    zones = (it.tzinfo for it in times if isinstance(it, _TIMES) and it.tzinfo is not None)
    if any(it.utcoffset(None) is None for it in zones):
        return "a time zone would become a fixed offset: send time.astimezone(datetime.UTC), and the zone's key"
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
        elif dataclasses.is_dataclass(kind):
            names = [it.name for it in dataclasses.fields(kind)]
        elif is_model(kind):
            names = kind.model_fields
        if _drops_unknown(node) and (unknown := _unknown_field(node, names)):
            return unknown

    if is_model(node.kind) and _may_exclude(node.kind):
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
    return any(it.exclude or it.exclude_if for it in kind.model_fields.values())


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
    return isinstance(kind, type) and (
        bool(node.fields)
        or dataclasses.is_dataclass(kind)
        or issubclass(kind, msgspec.Struct)
        or hasattr(kind, "_fields")
    )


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
    if dataclasses.is_dataclass(node.kind):
        return {it.name for it in dataclasses.fields(node.kind)}
    return node.fields.keys()


def _change_in(model: Any, kind: Any) -> str | None:
    """Does what the receiver will do, and compares."""
    restorer = restorer_of(kind)
    message, arrays = _values.encode(model)
    # A validator may change an array in place.
    copies = {name: _device.unwrap(it.copy() if restorer.runs_code else it) for name, it in arrays.items()}

    def restore() -> Any:
        plain = _json.decode(message, copies)
        return _values.restore_model(kind, plain, _unset.find(message, plain))

    try:
        restored = restore()
    except Exception:
        # The receiver decides whether it is valid there, and gives the reason.
        return None

    difference = _difference(restorer.tree, model, restored, kind.__name__)
    if not restorer.has_hook:
        return difference
    return next(changes(model, restored, arrays, copies), None) or difference or lost_private(model, restored, restore)


def _difference(node: TypeNode, sent: Any, got: Any, path: str) -> str | None:
    """Never has the values, which may be secrets. Their types matter only where the annotation allows several."""
    if node.kind is Any or are_equal(sent, got):
        return None

    ours = list(node.members(sent))
    theirs = list(node.members(got))
    is_record = is_model(type(sent)) or dataclasses.is_dataclass(sent)
    is_option = len(node.options) > 1 and type(sent) in map(_class_of, node.options)
    if (is_option and type(got) is not type(sent)) or (is_record and not isinstance(sent, type(got))):
        return f"{path} has the type {type(sent).__name__}, and would get {type(got).__name__}: {_AMBIGUOUS}"

    if is_model(node.kind) and isinstance(sent, node.kind):
        for name, extra in (sent.model_extra or {}).items():
            if name in node.fields and not are_equal(extra, vars(sent).get(name)):
                return f"an extra field of that name would replace {path}.{name}: set the field by its alias"

    changed = f"a validator or a serializer changes {path}: validating a valid value again must keep it"
    if not (ours and theirs) or isinstance(sent, Set):
        return None if (is_record and not node.fields) or have_one_form(sent, got) else changed
    if node.fields:
        by_name = {name: it for name, _, it in theirs}
        theirs = [(name, part, by_name.get(name)) for name, part, _ in ours]
    if len(ours) != len(theirs):
        return changed

    for (key, part, member), (other_key, _, other) in zip(ours, theirs, strict=True):
        if node.keys and (found := _difference(node.keys, key, other_key, f"a key of {path}")):
            return found
        inner = path if key is None else f"{path}.{key}" if node.fields else f"{path}[...]"
        if found := _difference(part, member, other, inner):
            return found
    return None


def _class_of(node: TypeNode) -> Any:
    return _class_of(node.options[0]) if node.kind is typing.Annotated else node.kind
