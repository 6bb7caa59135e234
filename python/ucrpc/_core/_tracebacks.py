"""Keeps the traceback of a failed call from holding the caller's memory.

Its frames have arrays over that memory. While those live, an `mmap` cannot close and a `bytearray` cannot change its
size. Releasing their buffers would leave them dangling, so the frames lose their variables instead.
"""

import contextlib
import traceback
from types import TracebackType


def release_arrays(error: BaseException | None) -> None:
    """Only frames that have ended can be cleared, so the caller must keep no such array itself."""
    while error is not None:
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if frame.f_globals.get("__name__", "").startswith("ucrpc."):
                with contextlib.suppress(RuntimeError):
                    frame.clear()
        # `raise ... from None` hides the first exception, but keeps it.
        error = error.__context__ if error.__suppress_context__ else None


class _ReleasingArrays:
    """Calls `release_arrays` for the exception of a `with` block."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, frames: TracebackType | None) -> None:
        if error is not None:
            release_arrays(error)


releasing_arrays = _ReleasingArrays()
