"""Converts between a program's values and JSON with arrays, for typed services.

msgspec does the work, and the hooks here add arrays, tensors, Arrow's data, paths and pydantic's models. Only the
receiver's own annotations choose the classes. torch, pyarrow and pydantic are used only if the program imports them.
"""

import array
import collections
import datetime
import enum
import functools
import inspect
import mmap
import operator
import pathlib
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from typing import Any, NoReturn

import msgspec
import msgspec.inspect as kinds
import numpy as np

from .. import _native
from .._arrays import _arrow, _dlpack, _dtypes, _ndarrays
from .._arrays._device import OnDevice, Unfilled
from .._arrays._dtypes import Array
from .._arrays._layout import Malformed
from . import _json, _unset
from ._pydantic_models import Restorer, restorer_of
from ._records import caches_of, lost_attribute, reader_of
from ._type_tree import has_hook, is_model, is_record
from ._unset import NOTHING, Unset

_SCALARS: tuple[type, ...] = (str, bytes, int, float)
_BYTES = (bytes, bytearray, memoryview)
_UNCHANGED = (*_BYTES, np.ndarray, OnDevice, Unfilled)
# Sequences that do not travel as lists. The items of a `UserString` are again such strings, without end.
_NO_CONTAINERS = (str, bytes, bytearray, array.array, collections.UserString)

# The attributes in which the containers of `collections` keep their items. An `OrderedDict` of torch's `state_dict` has
# the versions of its modules, which travel in the notes.
_STORAGE: dict[type, set[str]] = {
    collections.UserDict: {"data"},
    collections.UserList: {"data"},
    collections.ChainMap: {"maps"},
    collections.OrderedDict: {"_metadata"},
}

# NumPy's scalars, and the types of Python that they travel as.
_NUMBERS = {np.dtype(code).type: type(np.zeros((), code).item()) for code in "?bhilBHILefd"}

# The keys that come back from a JSON object as they were.
_KEYS = (
    kinds.AnyType,
    kinds.StrType,
    kinds.IntType,
    kinds.FloatType,
    kinds.EnumType,
    kinds.LiteralType,
    kinds.UUIDType,
    kinds.DateType,
    kinds.DateTimeType,
)

_WITH_ARRAYS = (kinds.AnyType, kinds.CustomType, kinds.BytesType, kinds.ByteArrayType, kinds.MemoryViewType)


def is_tensor(kind: Any) -> bool:
    return kind is getattr(sys.modules.get("torch"), "Tensor", ())


def scalar_type(hint: Any) -> type | None:
    """The type of the elements in an annotation such as `NDArray[np.float32]`."""
    origin = typing.get_origin(hint) or hint
    if isinstance(origin, type) and issubclass(origin, np.generic):
        return origin
    is_union = origin in (typing.Union, types.UnionType)
    return None if is_union else next(filter(None, map(scalar_type, typing.get_args(hint))), None)


def encode(value: Any) -> tuple[bytes, dict[str, Array]]:
    """The JSON, and the arrays that it refers to."""
    return _native.encode(value, simplifier, key_text)[:2]


def key_text(key: Any) -> str:
    """For `_native.encode`."""
    if type(key) is int:
        return str(key)
    if isinstance(key, datetime.datetime | datetime.time):
        return _time_text(key)
    return _json.key_text(next(iter(_to_builtins({key: None}))))


@functools.lru_cache(maxsize=1024)
def simplifier(kind: Any) -> Callable[[Any], Any]:
    """For `_native.encode`: what turns an instance into one of JSON's types, `bytes` or an array. Its members stay.

    msgspec gets no containers, because it would silently merge keys and drop attributes inside them.
    """
    if issubclass(kind, np.ndarray | memoryview) or is_tensor(kind):
        return _ndarrays.to_array
    if _arrow.is_arrow(kind):
        return _arrow.to_array
    if issubclass(kind, enum.Enum):
        return operator.attrgetter("value")
    if is_record(kind):
        return reader_of(kind).struct if issubclass(kind, msgspec.Struct) else reader_of(kind).whole
    if is_model(kind):
        return _dumper(kind)
    if issubclass(kind, datetime.datetime | datetime.time):
        return _time_text
    if not (issubclass(kind, Mapping) or is_collection(kind)):
        return _to_builtins

    if kind.__dictoffset__ and _is_named(kind):
        return _items_of_tuple
    if kind.__module__ == "collections" and not _is_named(kind):
        return _only_items
    return _refuse_container if _is_own_container(kind) else dict if issubclass(kind, Mapping) else list


@functools.lru_cache(maxsize=1024)
def may_lose_its_class(kind: Any) -> bool:
    """Returns true for a container that is refused unless it is only its items."""
    return simplifier(kind) in (_refuse_container, _items_of_tuple, _only_items)


def _is_own_container(kind: Any) -> bool:
    """Returns false for the containers of the standard library, named tuples and torch's `Size`."""
    is_size = kind is getattr(sys.modules.get("torch"), "Size", None)
    return not (kind.__module__ in ("builtins", "collections") or is_size or _is_named(kind))


def _is_named(kind: Any) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def is_array(kind: Any) -> bool:
    """Returns true for the classes that travel beside the JSON, except for `bytes` and `bytearray`."""
    is_buffer = issubclass(kind, np.ndarray | memoryview | array.array | mmap.mmap | OnDevice)
    return is_buffer or hasattr(kind, "__dlpack__") or _arrow.is_arrow(kind)


def is_collection(kind: Any) -> bool:
    """Returns true for the classes that travel as lists."""
    return issubclass(kind, Sequence | Set) and not issubclass(kind, _NO_CONTAINERS) and not hasattr(kind, "__dlpack__")


def needs_annotation(sent: str, got: str) -> str:
    return f"a {sent:.80} would become a {got}: annotate its class, or convert it yourself"


def _refuse_container(value: Any) -> NoReturn:
    base = "dict" if isinstance(value, Mapping) else "set" if isinstance(value, Set) else "list"
    raise Malformed(f"a {type(value).__name__:.80} would become a {base}: send {base}(value)")


def _items_of_tuple(value: Any) -> list[Any]:
    """For a subclass of a named tuple, which can have attributes."""
    kind: Any = type(value)
    if lost := vars(value).keys() - caches_of(kind):
        raise Malformed(lost_attribute(kind.__name__, min(lost)))
    return list(value)


def _only_items(value: Any) -> dict[Any, Any] | list[Any]:
    """For a container of the module `collections`, which can have attributes, a factory or a limit."""
    kind = type(value)
    if kind is collections.defaultdict and value.default_factory is not None:
        raise Malformed(lost_attribute(kind.__name__, "default_factory"))
    if kind is collections.deque and value.maxlen is not None:
        raise Malformed("a deque would lose its maxlen: send list(value)")
    base = dict if isinstance(value, Mapping) else list
    if lost := getattr(value, "__dict__", {}).keys() - _STORAGE.get(kind, ()):
        raise Malformed(
            f"the attribute {min(lost)!r:.80} of {kind.__name__} does not travel: send {base.__name__}(value)"
        )
    return base(value)


def _time_text(time: datetime.datetime | datetime.time) -> str:
    """The text has an offset in whole minutes or none, and cannot say which pass of a repeated hour it means."""
    if time.tzinfo is None:
        loss = "a local time in the hour that repeats would become the earlier one" if time.fold else ""
    elif (offset := time.tzinfo.utcoffset(None)) is None:
        loss = "a time zone would become a fixed offset"
    else:
        loss = "an offset would lose its seconds" if offset.seconds % 60 or offset.microseconds else ""
    if loss:
        raise Malformed(f"{loss}: send time.astimezone(datetime.UTC), and the zone's key if you need it")
    text: str = msgspec.to_builtins(time, enc_hook=_simplify)
    return text


def _to_builtins(value: Any) -> Any:
    return msgspec.to_builtins(value, builtin_types=_UNCHANGED, str_keys=True, enc_hook=_simplify)


def _dumper(kind: Any) -> Callable[[Any], Any]:
    """Calls the serializer directly unless the class overrides `model_dump`, which would double the time."""
    overrides = kind.model_dump is not sys.modules["pydantic.main"].BaseModel.model_dump
    opener = _unset.opener(lambda value: reader_of(value.__class__).whole(value), _checker(restorer_of(kind)))

    def dump(model: Any) -> Any:
        to_python = kind.model_dump if overrides else kind.__pydantic_serializer__.to_python
        dumped = to_python(model, by_alias=False, round_trip=True)
        _native.note_unset(model, dumped, opener)
        return dumped

    return dump


def _checker(restorer: Restorer) -> Callable[[Any], Callable[[Any], object] | None]:
    """Finds what a dump drops for good: the classes of containers, and the attributes of classes under `Any`."""

    def check(value: Any) -> None:
        kind: Any = type(value)
        if lost := value.__pydantic_private__ if is_model(kind) else reader_of(kind).attributes(value):
            raise Malformed(lost_attribute(kind.__name__, min(lost)))

    def for_class(kind: Any) -> Callable[[Any], object] | None:
        if kind is collections.defaultdict and restorer.makes_factories:
            return None
        if not is_model(kind) and may_lose_its_class(kind):
            return simplifier(kind)
        has_state = kind.__private_attributes__ if is_model(kind) else is_record(kind) and has_hook(kind)
        return check if has_state and restorer.classes.isdisjoint(kind.__mro__) else None

    return for_class


def _simplify(value: Any) -> Any:
    if isinstance(value, np.generic) and (value.dtype.kind in "biufSU" or value.dtype.name in _dtypes.EXTENDED):
        return value.item()
    if isinstance(value, np.generic | array.array | mmap.mmap) or hasattr(value, "__dlpack__"):
        return _ndarrays.to_array(value)
    if isinstance(value, pathlib.PurePath) or type(value).__module__ == "pydantic.networks":
        return str(value)

    for scalar in _SCALARS:
        if isinstance(value, scalar):
            # The subclass may override this method. The notes of the message have its name.
            return getattr(scalar, f"__{scalar.__name__}__")(value)
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"{type(value).__name__} does not travel: send get_secret_value() in a field of its type")
    remedy = "make a list or a dict of it" if isinstance(value, Iterator) else "use a dataclass"
    raise TypeError(f"{type(value).__name__} cannot travel, and nothing is pickled: {remedy}")


def are_equal(sent: Any, got: Any) -> bool:
    try:
        return sent is got or (sent == got) is True
    except (ValueError, TypeError, RuntimeError, ArithmeticError):
        # Arrays inside have no truth value.
        return False


class Converter:
    """Makes the values of one annotation. Raises `TypeError` if no message could satisfy that."""

    def __init__(self, hint: Any, what: str):
        self.hint = hint
        try:
            parts = list(_parts(kinds.type_info(hint), set()))
            for part in parts:
                _check(part)
        except (NameError, TypeError) as error:
            remedy = " A union of models can be a field of another model." if "custom type" in str(error) else ""
            remedy += " A Service with typed=False ignores such annotations."
            raise TypeError(
                f"{what} cannot arrive as {inspect.formatannotation(hint)}: {str(error).rstrip('.')}.{remedy}"
            ) from None

        self.has_models = any(is_model(getattr(it, "cls", None)) for it in parts)
        has_arrow = any(_arrow.is_arrow(getattr(it, "cls", None)) for it in parts)
        self.may_copy = self.has_models or has_arrow or any(isinstance(it, kinds.ByteArrayType) for it in parts)
        """Each reference to an array may become a copy of it, or cost its validation."""
        has_classes = any(isinstance(it, kinds.DataclassType | kinds.StructType) for it in parts)
        self.runs_code = self.has_models or has_arrow or has_classes
        """pyarrow, a validator or a `__post_init__` may see the values."""
        classes = (it.cls for it in parts if isinstance(it, kinds.DataclassType | kinds.StructType))
        self._has_record_hooks = any(has_hook(typing.get_origin(it) or it) for it in classes)
        self._models = [it.cls for it in parts if is_model(getattr(it, "cls", None))]
        self.may_have_arrays = any(isinstance(it, _WITH_ARRAYS) for it in parts)

        # Values of this type need no conversion, unless they are arrays with other elements.
        is_array = isinstance(parts[0], kinds.CustomType) and parts[0].cls is np.ndarray
        self._ready = np.ndarray if is_array else hint if hint in _SCALARS else None
        self._elements = scalar_type(hint) if is_array else None
        # Neither do lists whose innermost items all have this type.
        self._items, self._depth = _innermost(hint)
        # pydantic validates a whole list of these models in one call.
        items = typing.get_args(hint) if typing.get_origin(hint) in (list, Sequence) else ()
        self._model = items[0] if items and is_model(items[0]) else None
        # msgspec would inspect this class for each value, only to pass it to `_restore`.
        self._is_model = isinstance(parts[0], kinds.CustomType) and is_model(hint)

    @functools.cached_property
    def has_hooks(self) -> bool:
        """Returns true if the program's code sees values while they are made. A model must be complete by now."""
        return self._has_record_hooks or any(restorer_of(it).runs_code for it in self._models)

    def convert(self, plain: Any, unset: Unset) -> Any:
        """Raises `Malformed` if the value does not fit."""
        if type(plain) is self._ready and (self._ready is not np.ndarray or self._has_elements(plain)):
            return plain
        if self._items is not None and _native.is_list_of(plain, self._items, self._depth):
            return plain

        try:
            if self._model is not None and type(plain) is list and not _fields_with_tensors(self._model):
                return restorer_of(self._model).restore_list(plain, unset)
            if not (self._is_model and type(plain) is dict):
                return convert(plain, self.hint, unset)
            if not isinstance(model := restore_model(self.hint, plain, unset), self.hint):
                raise TypeError(f"Expected `{self.hint.__name__}`, got `{type(model).__name__}`")
            return model
        except IndexError:
            # msgspec takes an array for a mapping, and looks up fields in it.
            raise Malformed("Expected `object`, got an array") from None
        except (msgspec.ValidationError, ValueError, TypeError, ArithmeticError, RecursionError) as error:
            raise Malformed(str(error)) from None

    def _has_elements(self, plain: Array) -> bool:
        return plain.dtype.names is None if self._elements is None else plain.dtype.type is self._elements


def _innermost(hint: Any) -> tuple[type | None, int]:
    """For an annotation such as `list[list[int]]`, the type that needs no conversion, and the number of lists."""
    depth = 0
    while typing.get_origin(hint) is list and typing.get_args(hint):
        [hint] = typing.get_args(hint)
        depth += 1
    kind = dict if hint == dict[str, Any] else hint
    return kind if depth and kind in (*_SCALARS, dict) else None, depth


def _parts(part: Any, seen: set[int]) -> Iterator[Any]:
    """All types in msgspec's description of one, which may have cycles."""
    if id(part) in seen or not isinstance(part, tuple | kinds.Type | kinds.Field):
        return
    seen.add(id(part))
    yield part
    for member in part if isinstance(part, tuple) else msgspec.structs.astuple(part):
        yield from _parts(member, seen)


def _check(part: Any) -> None:
    if isinstance(part, kinds.DictType) and not isinstance(part.key_type, _KEYS):
        raise TypeError("the keys of a dictionary must be strings, numbers or enums, of one type")
    if isinstance(part, kinds.DataclassType) and _caches_hash(typing.get_origin(part.cls) or part.cls):
        raise TypeError(f"{part.cls.__name__} would arrive without the attribute for its hash: remove cache_hash=True")
    if not isinstance(part, kinds.CustomType) or part.cls in (object, np.ndarray):
        return

    kind = part.cls
    if is_model(kind):
        _check_pydantic()
    elif _arrow.is_arrow(kind):
        _arrow.check_version()
    elif not (is_tensor(kind) or kind in _NUMBERS or issubclass(kind, pathlib.PurePath)):
        raise TypeError(f"{kind.__name__} is not supported, and nothing is pickled")


def _caches_hash(kind: Any) -> bool:
    """Only the constructor of such a class of attrs prepares the cache, and msgspec does not call that."""
    return "_attrs_cached_hash" in getattr(getattr(kind.__hash__, "__code__", None), "co_names", ())


def _check_pydantic() -> None:
    """It is no dependency, so pip does not check its version. An older one loses aliased fields in wrap validators."""
    version = sys.modules["pydantic"].VERSION
    if tuple(map(int, version.split(".")[:2])) < (2, 14):
        raise TypeError(f"models need pydantic 2.14 or newer, not {version}: run pip install --upgrade pydantic")


def convert(plain: Any, hint: Any, unset: Unset = NOTHING) -> Any:
    restore = functools.partial(_restore, unset=unset) if unset else _restore
    return msgspec.convert(plain, hint, builtin_types=_BYTES, str_keys=True, dec_hook=restore)


def _restore(hint: Any, plain: Any, unset: Unset = NOTHING) -> Any:
    """msgspec refuses a result that is no instance of the annotation."""
    if type(plain) is np.ndarray and not plain.dtype.names and issubclass(plain.dtype.type, _elements_of(hint)):
        return plain

    kind = typing.get_origin(hint) or hint
    if is_model(kind):
        return restore_model(kind, plain, unset)
    if issubclass(kind, pathlib.PurePath):
        return kind(plain)
    if kind in _NUMBERS:
        with np.errstate(over="raise"):
            number = kind(convert(plain, _NUMBERS[kind]))
        if number.item() != plain and not np.isnan(number):
            raise ValueError(f"a {kind.__name__} cannot hold this number: send np.{kind.__name__}(number)")
        return number
    if not isinstance(plain, np.ndarray):
        return plain

    if plain.dtype.names and kind is not object:
        if not _arrow.is_arrow(kind):
            raise TypeError(f"Expected `{kind.__name__}`, got Arrow's data")
        return _arrow.read(kind, plain)
    if is_tensor(kind):
        return _dlpack.to_torch(plain)
    if (scalar := scalar_type(hint)) and not issubclass(plain.dtype.type, scalar):
        raise TypeError(f"Expected an array of `{scalar.__name__}`, got one of `{plain.dtype}`")
    return plain


@functools.lru_cache(maxsize=1024)
def _elements_of(hint: Any) -> type | tuple[()]:
    """The elements with which an array of NumPy fits an annotation as it is. A model has thousands of such arrays."""
    return (scalar_type(hint) or np.generic) if (typing.get_origin(hint) or hint) is np.ndarray else ()


def restore_model(model: Any, plain: Any, unset: Unset) -> Any:
    restorer = restorer_of(model)
    hints = _fields_with_tensors(model) if isinstance(plain, dict) else {}
    converted = {name: convert(plain[name], hint, unset) for name, hint in hints.items() if name in plain}
    return restorer.restore(plain, converted, unset)


@functools.cache
def _fields_with_tensors(model: Any) -> dict[str, Any]:
    """The fields with tensors or Arrow's data. pydantic converts the other fields itself."""
    return {name: it.annotation for name, it in model.model_fields.items() if _has_tensors(it.annotation, set())}


def may_have_state_dict(kind: Any) -> bool:
    """Returns true for a model with a field such as `dict[str, torch.Tensor]`."""
    hints = _fields_with_tensors(kind).values() if is_model(kind) else ()
    return any(typing.get_origin(it) in (dict, collections.OrderedDict, Mapping) for it in hints)


def _has_tensors(hint: Any, seen: set[Any]) -> bool:
    members: Any = typing.get_args(hint)
    if is_model(hint) and hint not in seen:
        seen.add(hint)
        members = [field.annotation for field in hint.model_fields.values()]
    return is_tensor(hint) or _arrow.is_arrow(hint) or any(_has_tensors(member, seen) for member in members)
