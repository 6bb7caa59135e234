"""The types of elements that can travel, with their names on the wire and their codes in DLPack."""

import functools
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

Array: TypeAlias = NDArray[Any]
Dtype: TypeAlias = np.dtype[Any]

# DLPack's code and bits for each name.
STANDARD = {
    "bool": (6, 8),
    **{f"int{bits}": (0, bits) for bits in (8, 16, 32, 64)},
    **{f"uint{bits}": (1, bits) for bits in (8, 16, 32, 64)},
    **{f"float{bits}": (2, bits) for bits in (16, 32, 64)},
    **{f"complex{bits}": (5, bits) for bits in (64, 128)},
}
# NumPy gets these from the package ml_dtypes.
EXTENDED = {
    "bfloat16": (4, 16),
    "float8_e3m4": (7, 8),
    "float8_e4m3": (8, 8),
    "float8_e4m3b11fnuz": (9, 8),
    "float8_e4m3fn": (10, 8),
    "float8_e4m3fnuz": (11, 8),
    "float8_e5m2": (12, 8),
    "float8_e5m2fnuz": (13, 8),
    "float8_e8m0fnu": (14, 8),
}

ARROW_NAME = "arrow"
ARROW: Dtype = np.dtype([(ARROW_NAME, np.uint8)])
"""The bytes of a stream in Arrow's IPC format. No other dtype that travels has fields, so `dtype.names` tells it."""


@functools.cache
def by_name(name: str) -> Dtype:
    """The little-endian dtype with this name. Raises `KeyError` if it cannot travel."""
    if name in STANDARD:
        return np.dtype(name).newbyteorder("<") if not np.little_endian else np.dtype(name)
    if name == ARROW_NAME:
        return ARROW
    if name not in EXTENDED:
        raise KeyError(name)
    import ml_dtypes

    dtype: Dtype = np.dtype(getattr(ml_dtypes, name))
    return dtype


@functools.cache
def name_of(dtype: Dtype) -> str:
    """The name of a dtype of any byte order. Raises `TypeError` if it cannot travel."""
    if dtype == ARROW:
        return ARROW_NAME
    if dtype.name not in STANDARD and dtype.name not in EXTENDED:
        raise TypeError(f"arrays of dtype {dtype} cannot travel: use booleans, integers, floats or complex numbers")
    return dtype.name
