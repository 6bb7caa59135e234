"""Values as JSON, with their arrays beside it. `docs/wire-format.md` defines the format."""

import collections
import json
import math
from collections.abc import Set
from typing import Any

import numpy as np

from . import _arrays, _layout
from ._dtypes import Array
from ._layout import Malformed

_ARRAY = "$array"
_BYTES = "$bytes"


def encode(value: Any) -> tuple[bytes, dict[str, Array]]:
    """The JSON, and the arrays that it refers to. An array in a top-level dictionary has its key as its name."""
    arrays: dict[str, Array] = {}
    names: dict[int, str] = {}
    references = 0

    def refer(item: Any) -> Any:
        nonlocal references
        if isinstance(item, np.generic) and item.dtype.kind in "biuf":
            return item.item()
        if not names:
            members = value.items() if isinstance(value, dict) else [("result", value)]
            names.update({id(member): key for key, member in members if isinstance(key, str)})
        try:
            array = _arrays.to_array(item)
        except TypeError:
            if hasattr(item, "__dlpack__"):
                raise
            raise TypeError(
                f"{type(item).__name__} is neither JSON nor an array, and nothing is pickled: see typed=True"
            ) from None
        name = names.get(id(item))
        if name is None:
            name = f"${len(arrays)}"
            while isinstance(value, dict) and name in value:
                name += "$"
        arrays[name] = array
        references += 1
        return {_BYTES if isinstance(item, bytes | bytearray) else _ARRAY: name}

    text = json.dumps(value, separators=(",", ":"), default=refer)
    if text.count(f'{{"{_ARRAY}":') + text.count(f'{{"{_BYTES}":') != references:
        raise ValueError(f"the keys {_ARRAY} and {_BYTES} are reserved")
    return text.encode(), arrays


def decode(message: bytes, arrays: dict[str, Array], max_repeated: float = math.inf) -> Any:
    """Raises `Malformed` if the peer has made a mistake, or refers again to more than `max_repeated` bytes."""
    copies: dict[str, bytes] = {}
    used: set[str] = set()
    repeated = 0

    def resolve(members: dict[str, Any]) -> Any:
        nonlocal repeated
        if len(members) != 1 or not (_ARRAY in members or _BYTES in members):
            return members
        [(kind, name)] = members.items()
        if not isinstance(name, str) or name not in arrays:
            raise ValueError("it refers to an array that was not sent")

        if name in used:
            repeated += arrays[name].nbytes
            if repeated > max_repeated:
                raise ValueError(f"it repeats more than {max_repeated} bytes of its arrays: pass copies of them")
        used.add(name)

        if kind == _ARRAY:
            return arrays[name]
        # A peer may refer to one array any number of times.
        if name not in copies:
            copies[name] = arrays[name].tobytes()
        return copies[name]

    try:
        text = message.decode()
        return json.loads(text, object_hook=resolve) if '"$' in text else json.loads(text)
    except (ValueError, RecursionError) as error:
        raise Malformed(f"the message is not valid JSON: {error}") from None


def names_at(message: bytes, paths: Set[str]) -> dict[str, str]:
    """The names of the arrays at paths such as "layers.0.keys". A path with no array or with several is left out."""
    try:
        pending = [("", json.loads(message))]
    except (ValueError, RecursionError):
        return {}

    # Only these are followed, because all paths of a message could take far more memory than the message itself.
    prefixes = {path[: at + 1] for path in paths for at, character in enumerate(path) if character == "."}
    found = collections.defaultdict(set)
    while pending:
        prefix, value = pending.pop()
        members = value.items() if isinstance(value, dict) else enumerate(value if isinstance(value, list) else ())
        for key, member in members:
            if key in (_ARRAY, _BYTES) and isinstance(member, str):
                found[prefix[:-1]].add(member)
            elif (path := f"{prefix}{key}") in paths or f"{path}." in prefixes:
                pending.append((f"{path}.", member))
    return {path: names.pop() for path, names in found.items() if path in paths and len(names) == 1}


def encode_item(value: Any) -> bytes:
    """A message of a stream. It has no attachment, so its arrays follow the JSON."""
    message, found = encode(value)
    if not found:
        return message
    arrays = _arrays.to_arrays(found)
    contents = [_arrays.packed(array).reshape(-1).view(np.uint8).data for array in arrays.values()]
    text, trailer = _layout.describe(arrays)
    return b"".join([message, b"\n", text.encode(), b"\n", *contents, trailer])


def decode_item(item: bytes, max_repeated: float = math.inf) -> Any:
    first = item.find(b"\n")
    second = item.find(b"\n", first + 1)
    if second < 0:
        return decode(item, {})
    views = _layout.views(item[first + 1 : second].decode(errors="replace"), memoryview(item)[second + 1 :])
    return decode(item[:first], {name: view.copy() for name, view in views.items()}, max_repeated)
