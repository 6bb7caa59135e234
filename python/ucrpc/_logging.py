"""Passes the log lines of the native library on to the logger "ucrpc"."""

import logging
import os
import threading

from . import _native

log = logging.getLogger("ucrpc")

_lock = threading.Lock()
_pipe: tuple[int, int] | None = None


def forward() -> None:
    """Starts forwarding, and applies the logger's level. Each new channel and server calls this."""
    global _pipe
    with _lock:
        if _pipe is None:
            _pipe = os.pipe()
            os.set_blocking(_pipe[1], False)
            threading.Thread(target=_read, args=(_pipe[0],), name="ucrpc-log", daemon=True).start()
        _native.log_to(_pipe[1], max(0, min(log.getEffectiveLevel(), logging.CRITICAL)))


def _read(pipe: int) -> None:
    rest = b""
    while data := os.read(pipe, 1 << 16):
        *lines, rest = (rest + data).split(b"\0")
        for line in lines:
            level, _, text = line.partition(b" ")
            log.log(int(level), "%s", text.decode(errors="replace"))


def _after_fork() -> None:
    global _lock, _pipe
    _lock = threading.Lock()
    if _pipe is not None:
        _native.log_to(-1, logging.CRITICAL)
        for end in _pipe:
            os.close(end)
        _pipe = None


os.register_at_fork(after_in_child=_after_fork)
