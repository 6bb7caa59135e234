"""Watches that a typed value arrives as it was sent.

A model that would change is refused, and so is a value that violates a constraint of pydantic. What is lost by a
documented rule gets one warning. That goes to the log, because `-W error` would stop a program that works.
"""

import contextlib
import dataclasses
import datetime
import functools
import importlib
import re
import sys
import typing
import zoneinfo
from collections.abc import Callable, Iterator, Mapping, Set
from typing import Any

import msgspec

from . import _device, _json, _unset, _values
from ._dtypes import Array
from ._layout import Malformed
from ._logging import log
from ._models import restorer_of
from ._shapes import COLLECTIONS, Search, Shape, is_model, shape_of

_INTEGER_KEY = re.compile(rb'"-?[0-9]+":')
# pydantic's other metadata parses the input of a constructor, or looks at the machine, as `FilePath` does.
_CONSTRAINTS = ("AfterValidator", "AllowInfNan", "FieldInfo", "StringConstraints", "UuidVersion")
_AMBIGUOUS = "let JSON tell the members of the union apart, as a Literal field does"
# This and a byte for each argument may follow the JSON of a call by name. Other readers see only white space.
_FLAGS = b"\r"
_CHANGES = b"\t"
_STAYS = b" "
_SCALARS = frozenset([str, bytes, int, float, bool, type(None)])


class Audit:
    """The rules for the values of one annotation. `what` names its parameter or result."""

    def __init__(self, hint: Any, what: str):
        self._what = what
        root = shape_of(hint)
        self._models = Search(root, lambda it: is_model(it.kind) and restorer_of(it.kind).may_change, False)
        self._checks: dict[Shape, Callable[[Any], object]] = {}
        self._constrained = Search(root, self._add_check, False)

        # Each is dropped after its warning.
        self._untyped = Search(root, lambda it: Any in (it.kind, it.keys and it.keys.kind)) or None
        self._excluding = Search(root, lambda it: is_model(it.kind) and _may_exclude(it.kind)) or None
        self._outermost = Search(root, lambda it: is_model(it.kind), False)
        has_inner = any(is_model(it.kind) for it in Search(root, lambda it: is_model(it.kind)).above)
        self._nesting = Search(root, lambda it: is_model(it.kind)) if has_inner else None
        self._times = Search(root, lambda it: it.kind is datetime.datetime) or None
        self._records = Search(root, lambda it: it.fields and _ignores_unknown(it.kind)) or None

        self.may_change = bool(self._models)
        """The annotation has a model with unions or validators."""
        self.watches_sending = bool(self._models or self._untyped or self._excluding or self._nesting or self._times)
        self.watches_receiving = bool(self._constrained or self._records)

    def sending(self, value: Any, message: bytes) -> None:
        """Raises `Malformed` if the value would arrive as another. `message` has its JSON."""
        if self._models:
            for shape, model in self._models.find(value):
                if isinstance(model, shape.kind) and (change := _change_in(model, shape.kind)):
                    raise Malformed(f"{self._what} would not arrive as it is: {change}")

        untyped = self._untyped
        if untyped and _INTEGER_KEY.search(message) and any(_has_integer_keys(*it) for it in untyped.find(value)):
            self._untyped = None
            self._warn("has integer keys under Any, which arrive as strings: annotate them, as in dict[int, Any]")

        for shape, model in self._excluding.find(value, samples=True) if self._excluding else ():
            if isinstance(model, shape.kind) and (names := _lost_by_exclusion(shape.kind, model)):
                self._excluding = None
                self._warn(f"has the excluded field {min(names)!r} of {shape.kind.__name__}, which does not travel")
                break

        if self._nesting and (inner := self._inner_subclass(self._nesting, value)):
            self._nesting = None
            self._warn(f"has a {inner}, whose further fields do not travel: annotate that class")

        times = self._times.find(value, samples=True) if self._times else ()
        if any(isinstance(getattr(it, "tzinfo", None), zoneinfo.ZoneInfo) for _, it in times):
            self._times = None
            self._warn("has a time zone, which arrives as a fixed offset: send its key too")

    def _inner_subclass(self, models: Search, value: Any) -> str | None:
        """pydantic dumps a model inside another as its annotated class, so the receiver never sees the other fields."""
        for shape, model in models.find(value, samples=True):
            kind = type(model)
            if kind is shape.kind or not isinstance(model, shape.kind):
                continue
            has_more = kind.model_fields.keys() - shape.kind.model_fields.keys()
            if has_more and not any(it is model for _, it in self._outermost.find(value, samples=True)):
                return f"{kind.__name__} in place of {shape.kind.__name__}"
        return None

    def received(self, plain: Any, value: Any) -> None:
        """Raises `Malformed` if `value`, which was made of `plain`, violates a constraint."""
        for shape, member in self._constrained.find(value) if self._constrained else ():
            try:
                self._checks[shape](member)
            except ValueError as error:
                raise Malformed(_reason(error)) from None
            except (TypeError, AttributeError):
                # The check was made for another type, such as the text that a validator parses.
                continue

        for shape, fields in self._records.find(plain, samples=True) if self._records else ():
            if isinstance(fields, dict) and (names := fields.keys() - _known_keys(shape)):
                self._records = None
                self._warn(f"has arrived with the field {min(names)!r:.80}, which {shape.kind.__name__} does not have")
                break

    def _warn(self, text: str) -> None:
        log.warning("%s %s", self._what, text)

    def _add_check(self, shape: Shape) -> bool:
        """msgspec makes these values, and knows nothing of pydantic's constraints."""
        if dataclasses.is_dataclass(shape.kind) and hasattr(shape.kind, "__pydantic_validator__"):
            self._checks[shape] = functools.partial(_check_dataclass, shape.kind)
        elif shape.kind is typing.Annotated and (constraints := list(filter(_is_constraint, shape.hint.__metadata__))):
            # A method stays valid if pydantic is missing, or cannot check this type.
            with contextlib.suppress(ImportError, TypeError, RuntimeError, NameError):
                hint = typing.Annotated[shape.hint.__origin__, *constraints]  # type: ignore[name-defined]
                adapter = importlib.import_module("pydantic").TypeAdapter(
                    tuple[hint], config={"arbitrary_types_allowed": True}
                )
                self._checks[shape] = lambda value: adapter.validate_python((value,))
        return shape in self._checks


def encode_by_name(arguments: dict[str, Any]) -> tuple[bytes, dict[str, Array]]:
    """Only the server knows if an argument becomes a model again, so this flags those that would then change."""
    message, arrays = _values.encode(arguments)
    changing = [name for name, value in arguments.items() if any(_change_in(it, type(it)) for it in _unstable(value))]
    if changing:
        message += _FLAGS + b"".join(_CHANGES if name in changing else _STAYS for name in arguments)
    return message, arrays


def is_flagged(message: bytes, name: str) -> bool:
    """Returns true if `encode_by_name` has found that this argument would change."""
    before = message.rstrip(_CHANGES + _STAYS)
    if not before.endswith(_FLAGS):
        return False
    flags = dict(zip(_json.parse(message), message[len(before) :], strict=False))
    return flags.get(name) == _CHANGES[0]


def _unstable(value: Any) -> Iterator[Any]:
    """The outermost models in a value, if they have unions or validators."""
    pending = [value] if "pydantic" in sys.modules else []
    while pending:
        value = pending.pop()
        kind: Any = type(value)
        if is_model(kind):
            if restorer_of(kind).may_change:
                yield value
        elif isinstance(value, Mapping):
            pending.append(list(value.values()))
        elif isinstance(value, COLLECTIONS) and not _SCALARS.issuperset(map(type, value)):
            pending += value
        elif isinstance(value, msgspec.Struct):
            pending += msgspec.structs.astuple(value)
        elif dataclasses.is_dataclass(kind):
            pending += [getattr(value, it.name, None) for it in dataclasses.fields(value)]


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
        elif field.init is not False and not _are_equal(member, field.default):
            given[name] = member

    valid = kind.__pydantic_validator__.validate_python(given, strict=False, by_alias=False, by_name=True)
    for name in missing:
        object.__setattr__(value, name, getattr(valid, name))


def _reason(error: Any) -> str:
    """pydantic's own text would name the adapter."""
    first = error.errors()[0] if hasattr(error, "errors") else {"msg": error, "loc": ()}
    return " at ".join([str(first["msg"]), *(f"`{it}`" for it in first["loc"][-1:] if isinstance(it, str))])


def _may_exclude(kind: Any) -> bool:
    return any(it.exclude or it.exclude_if for it in kind.model_fields.values())


def _lost_by_exclusion(kind: Any, model: Any) -> set[str]:
    lost = set()
    for name in kind.model_fields.keys() & model.model_fields_set:
        field = kind.model_fields[name]
        condition = field.exclude_if
        value = vars(model).get(name)
        if field.exclude or (condition and condition(value) and not _are_equal(value, field.default)):
            lost.add(name)
    return lost


def _ignores_unknown(kind: Any) -> bool:
    return not is_model(kind) or kind.model_config.get("extra") != "allow"


@functools.lru_cache(maxsize=1024)
def _known_keys(shape: Shape) -> Set[str | None]:
    if is_model(shape.kind):
        return restorer_of(shape.kind).keys
    if issubclass(shape.kind, msgspec.Struct):
        return {*shape.kind.__struct_encode_fields__, shape.kind.__struct_config__.tag_field}
    return shape.fields.keys()


def _has_integer_keys(shape: Shape, value: Any) -> bool:
    if shape.keys:
        return isinstance(value, Mapping) and int in map(type, value)

    pending = [value]
    while pending:
        value = pending.pop()
        if isinstance(value, Mapping):
            if int in map(type, value):
                return True
            pending += value.values()
        elif isinstance(value, COLLECTIONS):
            pending += value
    return False


def _change_in(model: Any, kind: Any) -> str | None:
    """Does what the receiver will do, and compares."""
    restorer = restorer_of(kind)
    message, arrays = _values.encode(model)
    if restorer.runs_code:
        # A validator may change an array in place.
        arrays = {name: it.copy() for name, it in arrays.items()}

    try:
        plain = _json.decode(message, {name: _device.unwrap(it) for name, it in arrays.items()})
        restored = _values.restore_model(kind, plain, _unset.find(message, plain))
    except Exception:
        # The receiver decides whether it is valid there, and gives the reason.
        return None
    return _difference(restorer.shape, model, restored, kind.__name__)


def _difference(shape: Shape, sent: Any, got: Any, path: str) -> str | None:
    """Never has the values, which may be secrets. Their types matter only where the annotation allows several."""
    if shape.kind is Any or _are_equal(sent, got):
        return None

    ours = list(shape.members(sent))
    theirs = list(shape.members(got))
    is_record = is_model(type(sent)) or dataclasses.is_dataclass(sent)
    is_option = len(shape.options) > 1 and type(sent) in map(_class_of, shape.options)
    if (is_option and type(got) is not type(sent)) or (is_record and not isinstance(sent, type(got))):
        return f"{path} has the type {type(sent).__name__}, and would get {type(got).__name__}: {_AMBIGUOUS}"

    if is_model(shape.kind) and isinstance(sent, shape.kind):
        for name, extra in (sent.model_extra or {}).items():
            if name in shape.fields and not _are_equal(extra, vars(sent).get(name)):
                return f"an extra field of that name would replace {path}.{name}: set the field by its alias"
        if lost := _lost_by_exclusion(shape.kind, sent):
            ours = [it for it in ours if it[0] not in lost]
            if not ours:
                return None

    changed = f"a validator or a serializer changes {path}: validating a valid value again must keep it"
    if not (ours and theirs) or isinstance(sent, Set):
        return None if (is_record and not shape.fields) or _have_one_form(sent, got) else changed
    if shape.fields:
        by_name = {name: it for name, _, it in theirs}
        theirs = [(name, part, by_name.get(name)) for name, part, _ in ours]
    if len(ours) != len(theirs):
        return changed

    for (key, part, member), (other_key, _, other) in zip(ours, theirs, strict=True):
        if shape.keys and (found := _difference(shape.keys, key, other_key, f"a key of {path}")):
            return found
        inner = path if key is None else f"{path}.{key}" if shape.fields else f"{path}[...]"
        if found := _difference(part, member, other, inner):
            return found
    return None


def _class_of(shape: Shape) -> Any:
    return _class_of(shape.options[0]) if shape.kind is typing.Annotated else shape.kind


def _are_equal(sent: Any, got: Any) -> bool:
    try:
        return sent is got or (sent == got) is True
    except (ValueError, TypeError, RuntimeError, ArithmeticError):
        # Arrays inside have no truth value.
        return False


def _have_one_form(sent: Any, got: Any) -> bool:
    """This holds for NaN and for arrays, and for a default such as a string in a field of paths."""
    try:
        forms = [_values.encode(it) for it in (sent, got)]
    except (TypeError, ValueError):
        # Only the model's own serializers know this class, and it may not compare by value.
        return type(sent) is type(got) and not any("__eq__" in vars(it) for it in type(sent).__mro__[:-1])
    ours, theirs = (
        (message, [(it.dtype, it.shape, _content(it)) for it in arrays.values()]) for message, arrays in forms
    )
    return ours == theirs


def _content(array: Array) -> bytes | None:
    """Tensors on a device are compared only by their forms, because reading one would block."""
    return array.tobytes() if hasattr(array, "tobytes") else None
