"""Metadata between dictionaries and the bytes of the wire."""

from collections.abc import Collection, Mapping
from typing import Any, TypeAlias

Entries: TypeAlias = list[tuple[bytes, bytes]]
Metadata: TypeAlias = Mapping[str, str] | Collection[tuple[str, str]]

# Peers may send any bytes. With this handler, they survive being passed on.
_ERRORS = "surrogateescape"


def _as_mapping(metadata: Any) -> Any:
    """Converts pairs, as grpcio takes them. Its `aio.Metadata` has `items` too, but with lists as their values."""
    # An iterator would be empty at the second call of a bound function.
    if isinstance(metadata, Collection) and all(isinstance(it, tuple | list) and len(it) == 2 for it in metadata):
        mapping = {}
        for key, value in metadata:
            if key in mapping:
                raise ValueError(f"metadata has one value for each key, but has {key!r} twice: join its values")
            mapping[key] = value
        return mapping

    if not hasattr(metadata, "items"):
        raise TypeError(
            f'write metadata as {{"key": "value"}} or [("key", "value")], not as this {type(metadata).__name__}'
        )
    return metadata


def encode(given: Metadata) -> Entries:
    metadata = given if type(given) is dict or isinstance(given, Mapping) else _as_mapping(given)
    for key, value in metadata.items():
        if not isinstance(key, str) or not isinstance(value, str):
            raise TypeError(f"metadata maps str to str, but has {key!r}: {value!r}")
    return [(key.encode(errors=_ERRORS), value.encode(errors=_ERRORS)) for key, value in metadata.items()]


def decode(entries: Entries) -> dict[str, str]:
    return {key.decode(errors=_ERRORS): value.decode(errors=_ERRORS) for key, value in entries}
