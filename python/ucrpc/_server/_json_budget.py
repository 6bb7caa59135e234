"""Limits the memory that a server's requests take once their JSON is decoded, before it is.

Three bytes of JSON can be an instance of any class. `_decoded_size` does the same for protobuf, which the native module
counts.
"""

import contextlib
import re
from collections.abc import Iterator

from .. import _native
from .._core._errors import ResourceExhausted
from .._core._threads import new_lock

UNCOUNTED = 16 << 10
"""A message of at most this many bytes is not looked at."""

# The bytes of a list, and of a member with its slot. A packed member has at least four bytes in the message.
_LIST = 128
_MEMBER = 64
_PER_PACKED_BYTE = _MEMBER // 4
_BLOCK = 1 << 20
_PACKED_LIST = re.compile(rb'"list\[\w{1,5}\]"\s*+,\s*+-?(\d{1,19})\s*+,\s*+(\d{1,19})')
_ESCAPED_LETTER = re.compile(rb"\\u00[5-7]")


class JsonBudget:
    """Has the limits that protobuf's requests have. Any thread may use it."""

    def __init__(self, max_message: int):
        self._left = max(2 * max_message, 1 << 30)
        self._most = self._left // 2
        self._lock = new_lock()

    def check(self, message: bytes, object_size: int) -> int:
        """Returns the estimate, unless that is too much for one request. `object_size` is the bytes of one instance."""
        if len(message) <= UNCOUNTED:
            return 0
        start = _native.text_start(message)
        # Counting the marks inside strings too is several times faster, and is exact enough for nearly all messages.
        if (size := _weight(message, start, object_size)) > self._most // 16:
            size = sum(_weight(it, 0, object_size) for it in _outside_strings(message[start:]))
        size += _PER_PACKED_BYTE * _packed_lists(message, start)
        if size > self._most:
            raise ResourceExhausted(
                f"a message of {len(message)} bytes would take more than {self._most} when it is decoded: "
                "send fewer values in one message, send arrays, or raise the server's max_message"
            )
        return size

    @contextlib.contextmanager
    def taking(self, message: bytes, object_size: int) -> Iterator[None]:
        size = self.check(message, object_size)
        with self._lock:
            if size > self._left:
                raise ResourceExhausted("the decoded requests have twice the server's max_message: try again later")
            self._left -= size
        try:
            yield
        finally:
            with self._lock:
                self._left += size


def _weight(text: bytes, start: int, object_size: int) -> int:
    members = text.count(b",", start) + text.count(b":", start)
    return _MEMBER * members + _LIST * text.count(b"[", start) + object_size * text.count(b"{", start)


def _packed_lists(message: bytes, start: int) -> int:
    """The bytes of the lists among the packed values, which end at `start`. An escape could hide the form of one."""
    if not start or _ESCAPED_LETTER.search(message, start):
        return start
    return min(start, sum(abs(int(it[2]) - int(it[1])) for it in _PACKED_LIST.finditer(message, start)))


def _outside_strings(text: bytes) -> Iterator[bytes]:
    text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    is_inside = False
    for start in range(0, len(text), _BLOCK):
        parts = text[start : start + _BLOCK].split(b'"')
        yield b"".join(parts[is_inside::2])
        is_inside ^= len(parts) % 2 == 0
