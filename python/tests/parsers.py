"""What must hold for any bytes that a peer sends. `python parsers.py [OPTION...] FOLDER...` fuzzes that with atheris.

An input is a message of a stream, because that passes through all parsers: JSON, a description, and the arrays.
"""

import json
import sys

from ucrpc import _json, _layout


def is_accepted(item: bytes) -> bool:
    """Fails unless the item is refused as malformed, or its arrays are exactly those that it describes."""
    assert _json.names_at(item.partition(b"\n")[0], {"a", "b.0"}).keys() <= {"a", "b.0"}
    try:
        _json.decode_item(item)
    except _layout.Malformed:
        return False
    if item.count(b"\n") >= 2:
        _, description, attachment = item.split(b"\n", 2)
        text = description.decode(errors="replace")
        arrays = _layout.views(text, attachment)
        if text.isdigit():
            end = len(attachment) - int(text)
            text = attachment[end:].decode(errors="replace")
            attachment = attachment[:end]
        assert [[name, array.dtype.name, list(array.shape)] for name, array in arrays.items()] == json.loads(text)
        assert b"".join(array.tobytes() for array in arrays.values()) == attachment
    return True


if __name__ == "__main__":
    import atheris  # type: ignore[import-not-found, import-untyped, unused-ignore]

    for function in (
        _json.decode,
        _json.decode_item,
        _layout.views,
        _layout._parse.__wrapped__,
        _layout._is_shape,
        _layout._trailer,
        _json.names_at,
    ):
        atheris.instrument_func(function)
    atheris.Setup(sys.argv, is_accepted)
    atheris.Fuzz()
