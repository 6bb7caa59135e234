"""The methods of a `Service` as both sides know them: a path, a function and its signature."""

import functools
import inspect
from collections.abc import Callable
from typing import Any, Generic, ParamSpec, TypeVar

from ._arguments import Signature, TypedSignature

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class Method(Generic[P, R_co]):
    """A function that `Service.method` has added. Calling it runs the function here, and `bind` makes it remote."""

    def __init__(self, path: str, function: Callable[P, R_co], *, typed: bool = True):
        functools.update_wrapper(self, function)
        self._path = path
        self._function = function
        self._signature = TypedSignature(function) if typed else Signature(function)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        return self._function(*args, **kwargs)


def public_methods(kind: type) -> list[str]:
    """The names of the instance methods of a class. No property is evaluated."""
    members = inspect.getmembers_static(kind, _is_instance_method)
    names = [name for name, _ in members if not name.startswith("_")]
    if not names:
        raise TypeError(f"{kind.__name__} has no public methods")
    return names


def _is_instance_method(member: Any) -> bool:
    return not isinstance(member, staticmethod | classmethod) and inspect.isfunction(inspect.unwrap(member))
