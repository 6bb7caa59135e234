"""A range of a file, as the source or the target of attachments."""

import contextlib
import fcntl
import io
import operator
import os
import stat
from typing import IO, Any

from .. import _native
from ._errors import NotFound

# The largest offset in a file.
_MAX_OFFSET = (1 << 63) - 1


class File:
    """`length` bytes of a file from `offset` on, which the library reads or writes on threads of its own.

    `file` is a path, a binary file object or a descriptor. A path is opened at each use, and created for writing. The
    others are duplicated now, so you may close them. A file object is flushed at each use. Its position is neither
    used nor moved, so without `offset` the range begins at the file's start.

    - As the `attachment` of a call, of `Context.send` or of `Attached`, the range is one block within `max_message`.
    - As an item of a stream, it may have any length. It becomes many empty messages whose attachments are its blocks.
    - As the `into` of a call, or in a stream's `write_to`, it receives at most `length` bytes. A path without `offset`
      and `length` is replaced: the data goes into a new file in its folder, which is renamed over it when all has
      arrived. In all other cases, the range is written in place, and has arbitrary content after an exception.
      Nothing is synced to the disk.

    Without `length`, a range that is read ends where the file does when the reading begins. A range beyond the end, a
    file that shrinks and a full disk raise an `RpcError` with the cause. A path that cannot be opened raises an
    `OSError`. A handler's caller then gets `NotFound` if the file is missing, and never learns the path.
    """

    __slots__ = ("_duplicate", "_file", "_length", "_offset")

    def __init__(
        self, file: str | os.PathLike[str] | IO[bytes] | int, offset: int | None = None, length: int | None = None
    ):
        self._file: Any = file
        self._offset = _checked("offset", offset)
        self._length = _checked("length", length)
        self._duplicate = None if isinstance(file, str | os.PathLike) else self._range_of(_descriptor_of(file))

    def __repr__(self) -> str:
        return f"File({self._file!r}, offset={self._offset}, length={self._length})"

    def _range_of(self, descriptor: int) -> _native.OpenFile:
        return _native.OpenFile(descriptor, self._offset or 0, self._length, None)

    def _open(self, flags: int) -> _native.OpenFile:
        if self._duplicate is not None:
            if not getattr(self._file, "closed", True):
                self._file.flush()
            return self._duplicate

        # Without O_NONBLOCK, opening a named pipe would wait for its other end.
        descriptor = os.open(self._file, flags | os.O_NONBLOCK, 0o666)
        try:
            return self._range_of(descriptor)
        finally:
            os.close(descriptor)

    def _for_reading(self) -> _native.OpenFile:
        opened = self._open(os.O_RDONLY)
        if fcntl.fcntl(opened, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY:
            raise ValueError('the file is not open for reading: use the mode "rb" or "r+b"')
        mode = os.fstat(opened.fileno()).st_mode
        if not (stat.S_ISREG(mode) or (self._length is not None and (stat.S_ISBLK(mode) or stat.S_ISCHR(mode)))):
            raise ValueError("only a regular file can be sent, or a device with a length")
        return opened

    def _for_writing(self) -> _native.OpenFile:
        is_whole_path = self._duplicate is None and self._offset is None and self._length is None
        if is_whole_path and (os.path.isfile(self._file) or not os.path.exists(self._file)):
            return _replacement_for(self._file)

        opened = self._open(os.O_WRONLY | os.O_CREAT)
        flags = fcntl.fcntl(opened, fcntl.F_GETFL)
        if flags & os.O_ACCMODE == os.O_RDONLY:
            raise ValueError('the file is not open for writing: use the mode "wb" or "r+b"')
        if flags & os.O_APPEND:
            raise ValueError('a file that appends would ignore the offset: use the mode "wb" or "r+b"')
        return opened


def _replacement_for(path: str | os.PathLike[str]) -> _native.OpenFile:
    """Opens a temporary file that will take the place and the permissions of the one to which `path` leads."""
    target, mode = os.path.realpath(path), None
    with contextlib.suppress(FileNotFoundError):
        # A rename would also replace a file that is protected against writing.
        os.close(os.open(target, os.O_WRONLY))
        mode = stat.S_IMODE(os.stat(target).st_mode)

    temporary = os.path.join(os.path.dirname(target), f".ucrpc-{os.urandom(8).hex()}.part")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666 if mode is None else 0o600)
    try:
        opened = _native.OpenFile(descriptor, 0, None, (temporary, target))
        if mode is not None:
            os.fchmod(descriptor, mode & 0o777)
        return opened
    finally:
        os.close(descriptor)


def for_writing(file: File) -> _native.OpenFile:
    """Opens the argument of a stream's `write_to`."""
    if not isinstance(file, File):
        raise TypeError(f"write_to takes a ucrpc.File, not {type(file).__name__}")
    return file._for_writing()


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
