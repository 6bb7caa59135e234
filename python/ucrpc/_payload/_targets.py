"""The arrays of `into`, and how they match those of a message."""

import itertools
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from .._arrays import _dtypes, _ndarrays
from .._arrays._dtypes import Array
from .._arrays._layout import PLAIN, Form
from .._arrays._ndarrays import ArrayLike
from .._codec import _json

# The peer chooses the paths among which an error finds its example, so their number and length have limits.
_MAX_EXAMPLES = 10_000
_MAX_EXAMPLE_LENGTH = 200
_MAX_LIST_LENGTH = 1000


def by_path(container: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, member in container.items() if isinstance(container, Mapping) else enumerate(container):
        if isinstance(member, Mapping | list | tuple):
            yield from by_path(member, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", member


def to_targets(into: Mapping[str, ArrayLike]) -> dict[str, Array]:
    targets = _ndarrays.to_arrays(into, are_targets=True)
    for name, array in targets.items():
        if not array.flags.writeable:
            raise ValueError(f"into[{name!r}] is read-only")
        if 0 in array.strides and _repeats_elements(array):
            raise ValueError(f"into[{name!r}] is broadcast or expanded, so its elements share their memory")
    return targets


def to_buffer(into: Any) -> dict[str, Array]:
    """The target for `into=buffer`, which is one array of all its bytes."""
    try:
        target = _ndarrays.to_array(into, is_target=True)
    except TypeError as error:
        raise TypeError(f'into takes a buffer, or arrays with names as in {{"x": x}}: {error}') from None
    if not isinstance(target, np.ndarray):
        raise TypeError('a tensor on a device needs a name, as in into={"x": x}')
    if not target.flags.writeable:
        raise ValueError("into is read-only")
    if not target.flags.c_contiguous:
        raise ValueError("into must be contiguous to receive an attachment")
    return {PLAIN: target.reshape(-1).view(np.uint8)}


def _repeats_elements(array: Array) -> bool:
    return array.size > 0 and any(
        stride == 0 and size > 1 for stride, size in zip(array.strides, array.shape, strict=True)
    )


def match(into: dict[str, Array], sources: Mapping[str, Array | Form], message: bytes, what: str) -> dict[str, str]:
    """The name of the source for each target. Raises `ValueError` unless all of them fit."""
    # An array that is nested, or is under several keys, has another name on the wire.
    missing = into.keys() - sources.keys()
    renamed = _json.names_at(message, missing) if missing else {}
    names = {path: renamed.get(path, path) for path in into}

    for path, target in into.items():
        source = sources.get(names[path])
        if source is None:
            others = _others(path, into, sources, message)
            raise ValueError(f"into names the array {path!r}, but the {what} has {others}")
        if target.shape != source.shape or _dtypes.name_of(target.dtype) != _dtypes.name_of(source.dtype):
            raise ValueError(f"into[{path!r}] is {_form(target)}, but the {what} has {_form(source)}")
    return names


def _others(missing: str, into: Mapping[str, object], sources: Mapping[str, object], message: bytes) -> str:
    is_nested = any(name.startswith("$") for name in sources)
    if not is_nested and len(listed := repr(list(sources))) <= _MAX_LIST_LENGTH:
        return f"only {listed}"

    # The names that nested arrays have on the wire would tell the reader nothing. A similar path that `into` lacks
    # shows what a wrapper such as torch.compile has added.
    keys = set(missing.split("."))
    names = (name[:_MAX_EXAMPLE_LENGTH] for name in sources)
    paths = itertools.islice(_json.paths_in(message, _MAX_EXAMPLE_LENGTH) if is_nested else names, _MAX_EXAMPLES)
    example = max(paths, key=lambda it: (it not in into, len(keys.intersection(it.split(".")))), default=None)
    if example == missing:
        return "several at that path"
    return f"none at that path: it has, for example, {example!r}" if example else "none at that path"


def _form(array: Array | Form) -> str:
    return f"{_dtypes.name_of(array.dtype)} with shape {array.shape}"
