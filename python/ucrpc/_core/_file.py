"""A range of a file, as the source or the target of attachments."""

import io
import operator
import os
from typing import IO, Any

from .. import _native
from ._errors import NotFound
from ._reactor import finish

# The metadata with which a caller asks for a file, and a server confirms an empty one. `wire-format.md` defines it.
FILE_KEY = "ucrpc-file"

# The largest offset in a file.
_MAX_OFFSET = (1 << 63) - 1


class File:
    """`length` bytes of a file from `offset` on, which the library reads or writes.

    `file` is a path, a binary file object or a descriptor. A path is opened at each use, and created for writing. A
    file object is flushed at each use. An open file is duplicated now, so you may close it. The exception is one on
    which this process has a lock of `lockf`, because closing the duplicate would release that: keep it open. Any
    use of its path releases such a lock, as `open` and `close` would.

    - As the `attachment` of a call, of `Context.send` or of `Attached`, the range is one block within `max_message`.
      `ucrpc.future` and the streams of `AsyncChannel` read it before they return, as they copy arrays.
    - As an item of a stream, it may have any length. It becomes many empty messages whose attachments are its blocks.
    - As the `into` of a call, or in a stream's `write_to`, it receives at most `length` bytes.

    Reading neither uses nor moves a file's position, so without `offset` it begins at the start. Without `length`, it
    ends where the file does when the reading begins. A stream, or a range without `length`, is one version of the file
    or raises `Aborted`. With `allow_changes`, the file may be written meanwhile, as a log is.

    A path without `offset` and `length` is replaced as a whole, or not at all. The new file gets the owner, group, mode
    and ACL of the old one. If that is impossible, an `OSError` says so before the transfer. With either argument, the
    range is written in place. An open file is written as `write` would: at its position, which advances, unless there
    is an `offset`. After an exception, what was written in place has arbitrary content.

    A path is synced to the disk before the call succeeds, and an open file is not. `sync` chooses otherwise.

    A range beyond the end, a file that shrinks and a full disk raise an `RpcError` with the cause. A path that cannot
    be opened raises an `OSError`. A handler's caller then gets `NotFound` if the file is missing, and never the path.
    """

    _allows_changes = False
    _syncs: bool | None = None

    def __init__(
        self,
        file: str | os.PathLike[str] | IO[bytes] | int,
        offset: int | None = None,
        length: int | None = None,
        *,
        allow_changes: bool = False,
        sync: bool | None = None,
    ):
        self._file: Any = file
        self._offset = _checked("offset", offset)
        self._length = _checked("length", length)
        self._allows_changes = bool(allow_changes)
        self._syncs = None if sync is None else bool(sync)
        self._duplicate = None if isinstance(file, str | os.PathLike) else _native.Descriptor(_descriptor_of(file))

    def __repr__(self) -> str:
        return f"File({self._file!r}, offset={self._offset}, length={self._length})"

    def _named(self) -> _native.Descriptor | str:
        if self._duplicate is None:
            return os.fsdecode(self._file)
        if not getattr(self._file, "closed", True):
            self._file.flush()
        return self._duplicate

    def _for_reading(self) -> _native.OpenFile:
        return _native.OpenFile(self._named(), self._offset or 0, self._length, self._allows_changes)

    async def _for_reading_on_loop(self) -> Any:
        if not isinstance(path := self._named(), str):
            return self._for_reading()
        return await finish(_native.OpenFile.open(path, self._offset or 0, self._length, self._allows_changes))

    def _read_now(self) -> Any:
        """The bytes of the range, for a call that starts after its caller has gone on."""
        return self._for_reading().read().wait() or b""

    def _for_writing(self) -> _native.OpenTarget:
        # A buffered file remembers its position, and would seek to the wrong bytes unless `tell` refreshed that.
        refresh = getattr(self._file, "tell", None)
        return _native.OpenTarget(self._named(), self._offset, self._length, self._syncs, refresh)


def for_writing(file: File) -> _native.OpenTarget:
    """Opens the argument of a stream's `write_to`."""
    if not isinstance(file, File):
        raise TypeError(f"write_to takes a ucrpc.File, not {type(file).__name__}")
    return file._for_writing()


async def for_writing_on_loop(file: File) -> Any:
    """As `for_writing`, but other tasks run while a path's disk is slow."""
    if not (isinstance(file, File) and isinstance(path := file._named(), str)):
        return for_writing(file)
    return await finish(_native.OpenTarget.open(path, file._offset, file._length, file._syncs))


def not_found() -> NotFound:
    """What a caller gets for a handler's `FileNotFoundError`, whose own text has the server's path."""
    return NotFound("no such file or directory")


def _checked(name: str, number: int | None) -> int | None:
    if number is not None and not 0 <= (number := operator.index(number)) <= _MAX_OFFSET:
        raise ValueError(f"the {name} of a File cannot be {number}")
    return number


def _descriptor_of(file: Any) -> int:
    if type(file) is int:
        return file
    if hasattr(file, "encoding"):
        raise TypeError('the file is open in text mode: use a binary mode, such as "rb"')
    # tempfile wraps its files. Other objects, such as a GzipFile, may have a descriptor whose bytes are not theirs.
    inner = getattr(file, "file", file)
    if not isinstance(getattr(inner, "raw", inner), io.FileIO):
        raise TypeError(f"a File takes a path, a file from open() or a descriptor, not {type(file).__name__}")
    if file.closed:
        raise ValueError("the file is closed")
    return int(file.fileno())
