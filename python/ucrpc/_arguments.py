"""Compares the arguments that a peer has sent with the signature of a function."""

import inspect
import types
import typing
from collections.abc import Callable
from typing import Any

import numpy as np

from ._errors import InvalidArgument

# The annotations that are checked, and the types that each accepts.
_ACCEPTED: dict[Any, tuple[type, ...]] = {
    bool: (bool,),
    int: (int,),
    float: (int, float),
    str: (str,),
    bytes: (bytes,),
    list: (list,),
    dict: (dict,),
    types.NoneType: (types.NoneType,),
}


class Parameters:
    def __init__(self, function: Callable[..., Any]):
        parameters = inspect.signature(function).parameters.values()
        if any(it.kind in (it.POSITIONAL_ONLY, it.VAR_POSITIONAL) for it in parameters):
            raise TypeError("arguments travel by name, so a method cannot have *args or positional-only parameters")
        named = [it for it in parameters if it.kind != it.VAR_KEYWORD]
        self.positional = [it.name for it in named if it.kind == it.POSITIONAL_OR_KEYWORD]
        self._known = {it.name for it in named} if len(named) == len(parameters) else None
        self._required = {it.name for it in named if it.default is it.empty}
        try:
            hints = typing.get_type_hints(function)
        except (NameError, TypeError):
            # The annotations name something that exists only for the type checker.
            hints = {}
        self._checks = {it.name: (hints[it.name], _check_for(hints[it.name])) for it in named if it.name in hints}

    def check(self, arguments: Any) -> None:
        if not isinstance(arguments, dict):
            raise InvalidArgument("the message must be a JSON object with the arguments")
        if not self._required <= arguments.keys():
            raise InvalidArgument(f"the argument {min(self._required - arguments.keys())!r} is missing")
        if self._known is not None and not arguments.keys() <= self._known:
            raise InvalidArgument(f"there is no parameter {min(arguments.keys() - self._known)!r}")
        for name, (hint, fits) in self._checks.items():
            if name in arguments and not fits(value := arguments[name]):
                found = f"an array of {value.dtype}" if isinstance(value, np.ndarray) else type(value).__name__
                raise InvalidArgument(f"the argument {name!r} must be {inspect.formatannotation(hint)}, not {found}")


def _check_for(hint: Any) -> Callable[[Any], bool]:
    """Checks the outermost type and the dtype of an array. Other annotations accept everything."""
    origin = typing.get_origin(hint) or hint
    if origin in (typing.Union, types.UnionType):
        checks = [_check_for(member) for member in typing.get_args(hint)]
        return lambda value: any(fits(value) for fits in checks)
    # Depending on NumPy's version, `NDArray` is an alias with a value.
    if origin is np.ndarray or typing.get_origin(getattr(origin, "__value__", None)) is np.ndarray:
        scalar = _scalar_type(hint) or np.generic
        return lambda value: isinstance(value, np.ndarray) and issubclass(value.dtype.type, scalar)
    accepted = _ACCEPTED.get(origin, object) if isinstance(origin, type) else object
    return lambda value: isinstance(value, accepted)


def _scalar_type(hint: Any) -> type | None:
    origin = typing.get_origin(hint) or hint
    if isinstance(origin, type) and issubclass(origin, np.generic):
        return origin
    is_union = origin in (typing.Union, types.UnionType)
    return None if is_union else next(filter(None, map(_scalar_type, typing.get_args(hint))), None)
