"""Metadata between dictionaries and the bytes of the wire."""

from collections.abc import Mapping
from typing import TypeAlias

Entries: TypeAlias = list[tuple[bytes, bytes]]

# Peers may send any bytes. With this handler, they survive being passed on.
_ERRORS = "surrogateescape"


def encode(metadata: Mapping[str, str]) -> Entries:
    for key, value in metadata.items():
        if not isinstance(key, str) or not isinstance(value, str):
            raise TypeError(f"metadata maps str to str, but has {key!r}: {value!r}")
    return [(key.encode(errors=_ERRORS), value.encode(errors=_ERRORS)) for key, value in metadata.items()]


def decode(entries: Entries) -> dict[str, str]:
    return {key.decode(errors=_ERRORS): value.decode(errors=_ERRORS) for key, value in entries}
