"""What must hold for any bytes that a peer sends. `python parsers.py [OPTION...] FOLDER...` fuzzes that with atheris.

An input is a message of a stream, because that passes through all parsers: JSON, a description, and the arrays.
The check of Arrow's data gets the same bytes.
"""

import contextlib
import json
import sys

from ucrpc import ResourceExhausted, _native
from ucrpc._arrays import _layout
from ucrpc._codec import _json, _unset
from ucrpc._core import _sans_io
from ucrpc._payload import _chunked


def lines_of(item: bytes) -> list[bytes]:
    """The JSON, the description and the arrays, as far as they exist. Packed values are left out."""
    return item[_native.text_start(item) :].split(b"\n", 2)


def in_pieces(item: bytes) -> bytes | None:
    """The bytes of the arrays, if the item is accepted as a whole stream with a cut among them."""
    contents = b"".join(lines_of(item)[2:])
    cut = len(item) - len(contents) // 2
    sender, stream = _native.pipe()
    for piece in filter(None, (item[:cut], item[cut:])):
        sender.send(piece).wait()
    sender.finish()

    try:
        incoming = _sans_io.run(_chunked.Incoming.begin(stream, None, 1 << 20, "server"))
        _sans_io.run(incoming.read())
        _sans_io.run(incoming.end())
    except (_layout.Malformed, ResourceExhausted):
        return None
    assert b"".join(array.tobytes() for array in incoming.arrays.values()) == contents
    return contents


def is_accepted(item: bytes) -> bool:
    """Fails unless the item is refused as malformed, or its arrays are exactly those that it describes."""
    assert _json.names_at(item.partition(b"\n")[0], {"a", "b.0"}).keys() <= {"a", "b.0"}
    with contextlib.suppress(ValueError):
        assert item.startswith(_native.check_arrow(item, len(item)) or b"")
    streamed = in_pieces(item)
    try:
        message, arrays = _json.from_item(_native.Unread(item))
        _unset.find(message, _json.decode(message, arrays))
    except _layout.Malformed:
        return False
    if len(lines := lines_of(item)) == 3:
        _, description, attachment = lines
        text = description.decode(errors="replace")
        arrays = _layout.views(text, attachment)
        if text.isdigit():
            end = len(attachment) - int(text)
            text = attachment[end:].decode(errors="replace")
            attachment = attachment[:end]
        elif len(item) < 1 << 20:
            assert streamed == attachment
        assert [[name, array.dtype.name, list(array.shape)] for name, array in arrays.items()] == json.loads(text)
        assert b"".join(array.tobytes() for array in arrays.values()) == attachment
    return True


if __name__ == "__main__":
    import atheris  # type: ignore[import-not-found, import-untyped, unused-ignore]

    for function in (
        _json.decode,
        _json.from_item,
        _unset.find,
        _layout.views,
        _layout._parse.__wrapped__,
        _layout._is_shape,
        _layout.forms_in,
        _layout._form,
        _json.parse,
        _chunked.Incoming.begin,
        _chunked.Incoming.read_until,
        _json.names_at,
    ):
        atheris.instrument_func(function)
    atheris.Setup(sys.argv, is_accepted)
    atheris.Fuzz()
