"""Arrow's batches and tables, each as one stream of Arrow's IPC format. `docs/internals/wire-format.md` has the rules.

pyarrow is never imported here. A program that has one of its values or annotations has done that.
"""

import sys
from typing import Any

import numpy as np

from . import _native
from ._dtypes import ARROW, Array
from ._layout import Malformed

# The IPC format aligns its buffers to so many bytes from the start of the stream.
_ALIGNMENT = 8


def is_arrow(kind: Any) -> bool:
    """Returns true for the classes `RecordBatch` and `Table`."""
    pyarrow = sys.modules.get("pyarrow")
    return kind is getattr(pyarrow, "RecordBatch", ()) or kind is getattr(pyarrow, "Table", ())


def check_version() -> None:
    """pyarrow is no dependency, so pip does not check its version. Old ones unpickle the types that a peer names."""
    version = sys.modules["pyarrow"].__version__
    if int(version.partition(".")[0]) < 21:
        raise TypeError(f"Arrow's data needs pyarrow 21 or newer, not {version}: run pip install --upgrade pyarrow")


class _Pieces:
    """A file for pyarrow's writer, which passes the buffers of the columns without a copy."""

    closed = False

    def __init__(self) -> None:
        self.written: list[object] = []
        self.write = self.written.append


def write(value: Any) -> Any:
    """Copies a batch or a table into a buffer. Its columns may be views of arrays that the program will change."""
    pyarrow = sys.modules["pyarrow"]
    pieces = _Pieces()
    # Without explicit options, variables of the environment could select an old format.
    writer = pyarrow.RecordBatchStreamWriter(pieces, value.schema, options=pyarrow.ipc.IpcWriteOptions())
    writer.write(value)
    writer.close()
    return _native.copy_of(pieces.written)


def to_array(value: Any) -> Array:
    """The form of a batch or a table among the arrays of a message."""
    array: Array = np.frombuffer(write(value), ARROW)
    return array


def read(kind: Any, stream: Any) -> Any:
    """Returns an instance of `kind` that refers to the memory of `stream`, unless that is unaligned.

    Raises `Malformed` unless all its data is valid.
    """
    pyarrow = sys.modules["pyarrow"]
    try:
        _native.check_arrow(stream)
        buffer = pyarrow.py_buffer(stream)
        if buffer.address % _ALIGNMENT:
            buffer = pyarrow.py_buffer(_native.copy_of([stream]))

        reader = pyarrow.RecordBatchStreamReader(buffer)
        value = reader.read_all() if kind is pyarrow.Table else _only_batch(list(reader))
        value.validate(full=True)
    except (pyarrow.ArrowException, OSError, ValueError) as error:
        raise Malformed(f"the data of Arrow is refused: {error!s:.500}") from None
    return value


def _only_batch(batches: list[Any]) -> Any:
    if len(batches) != 1:
        raise ValueError(f"it has {len(batches)} batches, which only a Table can hold")
    return batches[0]
