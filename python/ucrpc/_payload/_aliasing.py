"""Checks that arrays of `into` which share memory have not overwritten each other's values."""

from collections.abc import Iterable

import numpy as np

from .._arrays import _ndarrays
from .._arrays._cursor import have_same_bytes
from .._arrays._device import OnDevice
from .._arrays._dtypes import Array
from .._core._sans_io import Steps
from .._gpu import _staging


def are_identical(arrays: list[Array]) -> bool:
    """Returns true if the arrays have each element at the same address, as tied weights do."""
    places = {(_staging.device_of([it]), _ndarrays.address(it), it.shape, it.strides, it.dtype) for it in arrays}
    return len(places) == 1


def conflict(path: str, group: Iterable[str], what: str) -> str:
    """The text of the error for an array of `group` that does not hold what the request or response has for it."""
    other = next(it for it in group if it != path)
    return (
        f"into[{path!r}] shares memory with others, such as {other!r}, but the {what} has different values for them: "
        "give each its own memory, or tie them at the sender too"
    )


def holds(target: Array, source: Array) -> Steps[bool]:
    """Compares a filled target with its source, which is on the host."""
    if isinstance(target, OnDevice):
        copy: Array = np.empty(source.shape, source.dtype)
        yield from _staging.copy([copy], [target])
        target = copy
    return have_same_bytes(target, source)
