"""The annotations of streams, such as `Iterator[X]`."""

import functools
import operator
import types
import typing
from collections import abc
from collections.abc import Callable
from typing import Any, TypeVar

from .._core._file import File
from ._decorators import is_generator, signature_of
from ._stream_items import Attached

C = TypeVar("C", bound=type)

_STREAMS: list[type] = [
    abc.Iterator,
    abc.Iterable,
    abc.Generator,
    abc.AsyncIterator,
    abc.AsyncIterable,
    abc.AsyncGenerator,
]


def declares_stream(kind: C) -> C:
    """Decorates a class of this package that means a stream in an annotation."""
    _STREAMS.append(kind)
    return kind


def is_stream(hint: Any) -> bool:
    return (typing.get_origin(hint) or hint) in _STREAMS


def message_of(stream: Any) -> Any:
    """Returns the annotation of a stream's messages, which is that of its items without `File` and `Attached`."""
    item = _argument_of(stream)
    options = typing.get_args(item) if typing.get_origin(item) in (typing.Union, types.UnionType) else (item,)
    messages = [
        _argument_of(it) if (typing.get_origin(it) or it) is Attached else it for it in options if it is not File
    ]
    if messages == list(options):
        return item
    return functools.reduce(operator.or_, dict.fromkeys(messages)) if messages else None


def _argument_of(generic: Any) -> Any:
    return next(iter(typing.get_args(generic)), Any)


def sides_of_raw(function: Callable[..., Any]) -> tuple[bool, bool]:
    """Returns whether the client and whether the server streams in the calls of a raw handler."""
    try:
        hints = typing.get_type_hints(function)
    except (NameError, TypeError):
        # The annotations name something that exists only for the type checker.
        hints = {}
    request = next(iter(signature_of(function).parameters), "")
    return is_stream(hints.get(request)), is_generator(function) or is_stream(hints.get("return"))
