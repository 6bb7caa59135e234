"""Metadata between dictionaries and the bytes of the wire."""

from collections.abc import Collection, Mapping
from typing import Any, TypeAlias

from .. import _native

Entries: TypeAlias = list[tuple[bytes, bytes]]
Metadata: TypeAlias = Mapping[str, str | bytes] | Collection[tuple[str, str | bytes]]

# As in gRPC, the values of keys with this ending are bytes.
_BINARY = b"-bin"
# Peers may also send any bytes under other keys. With this handler, they survive being passed on.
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


def to_dict(given: Metadata) -> dict[str, str | bytes]:
    """Copies metadata in any of its forms, without checking its entries."""
    return dict((given if type(given) is dict or isinstance(given, Mapping) else _as_mapping(given)).items())


encode = _native.encode_metadata


def decode(entries: Entries) -> dict[str, Any]:
    return {
        key.decode(errors=_ERRORS): value if key.endswith(_BINARY) else value.decode(errors=_ERRORS)
        for key, value in entries
    }


def as_text(metadata: Metadata) -> dict[str, str]:
    """Converts all values to strings, for JSON. A byte that is not UTF-8 becomes a lone surrogate."""
    return {key.decode(errors=_ERRORS): value.decode(errors=_ERRORS) for key, value in encode(metadata)}
