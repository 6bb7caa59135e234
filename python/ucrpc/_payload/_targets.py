"""The arrays of `into`, and how they match those of a message."""

import itertools
from collections.abc import Mapping
from typing import Any

import numpy as np

from .. import _native
from .._arrays import _dtypes, _ndarrays
from .._arrays._layout import PLAIN
from .._arrays._ndarrays import ArrayLike
from .._codec import _json

# The peer chooses the paths among which an error finds its example, so their number and length have limits.
_MAX_EXAMPLES = 10_000
_MAX_EXAMPLE_LENGTH = 200
_MAX_LIST_LENGTH = 1000


def by_path(container: Any, prefix: str = "") -> dict[str, Any]:
    """The innermost members of mappings, lists and tuples, by paths such as "layers.0.keys"."""
    found: dict[str, Any] = {}
    for key, member in container.items() if isinstance(container, Mapping) else enumerate(container):
        if type(member) is not np.ndarray and isinstance(member, Mapping | list | tuple):
            found |= by_path(member, f"{prefix}{key}.")
        else:
            found[f"{prefix}{key}"] = member
    return found


def to_targets(into: Mapping[str, ArrayLike]) -> _native.Spans:
    return _ndarrays.to_spans(into, are_targets=True)


def to_buffer(into: Any) -> _native.Spans:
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
    return _native.Spans({PLAIN: target.reshape(-1).view(np.uint8)}, are_targets=True)


def match(into: _native.Spans, forms: _native.Forms, message: bytes, what: str, parsed: Any) -> list[str]:
    """The name of the source for each target. Raises `ValueError` unless all of them fit."""
    # An array that is nested, or is under several keys, has another name on the wire.
    paths, positions = list(into.arrays), forms.positions
    missing = [path for path in paths if path not in positions]
    names = list(map(_json.names_at(message, missing, parsed).get, paths, paths)) if missing else paths
    if (at := forms.misfit(into, names)) is None:
        return names

    path = paths[at]
    if (sent := forms.outline(names[at])) is None:
        others = _others(path, into.arrays, positions, message)
        raise ValueError(f"into names the array {path!r}, but the {what} has {others}")
    own = _form(_dtypes.name_of(into.arrays[path].dtype), into.arrays[path].shape)
    raise ValueError(f"into[{path!r}] is {own}, but the {what} has {_form(*sent)}")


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


def _form(dtype: str, shape: tuple[int, ...]) -> str:
    return f"{dtype} with shape {shape}"
