"""Passes the log lines of the native library on to the logger "ucrpc".

The same thread frees the arrays that the library has dropped without the GIL. An empty line asks for that.
"""

import functools
import logging
import os

from .. import _native
from ._threads import new_lock, start_thread

log = logging.getLogger("ucrpc")

_lock = new_lock()
_pipe: tuple[int, int] | None = None


def forward() -> None:
    """Starts forwarding, and applies the logger's level. Each new channel and server calls this."""
    global _pipe
    with _lock:
        if _pipe is None:
            _pipe = os.pipe()
            os.set_blocking(_pipe[1], False)
            start_thread("ucrpc-log", functools.partial(_read, _pipe[0]))
        _native.log_to(_pipe[1], max(0, min(log.getEffectiveLevel(), logging.CRITICAL)))


def _read(pipe: int) -> None:
    rest = b""
    while data := os.read(pipe, 1 << 16):
        *lines, rest = (rest + data).split(b"\0")
        for line in lines:
            if not line:
                _native.release_deferred()
                continue
            level, _, text = line.partition(b" ")
            log.log(int(level), "%s", text.decode(errors="replace"))


def _after_fork() -> None:
    global _lock, _pipe
    _lock = new_lock()
    if _pipe is not None:
        _native.log_to(-1, logging.CRITICAL)
        for end in _pipe:
            os.close(end)
        _pipe = None


os.register_at_fork(after_in_child=_after_fork)
