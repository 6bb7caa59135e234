"""Arrow's batches and tables, each as one stream of Arrow's IPC format. `docs/internals/wire-format.md` has the rules.

pyarrow is never imported here. A program that has one of its values or annotations has done that.
"""

import functools
import struct
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

import numpy as np

from .. import _native
from ._arrow_check import is_quick, validate
from ._arrow_parts import has_width, is_text, refers
from ._arrow_trim import trim
from ._dtypes import ARROW, Array
from ._layout import Malformed

# The IPC format aligns its buffers to so many bytes from the start of the stream.
_ALIGNMENT = 8
_END = b"\xff\xff\xff\xff\0\0\0\0"

# pyarrow's writers and readers of streams take longer to start than a small batch takes to travel. So each side keeps
# this many schemas, whose messages have at most `_MAX_SCHEMA` bytes, and handles only the message of the batch.
_SCHEMAS = 8
_MAX_SCHEMA = 64 << 10
# That costs the sender a second copy, which is cheaper than a writer for up to this many bytes.
_SMALL = 256 << 10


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


class _Written(NamedTuple):
    """A schema that needs only its own message before that of a batch."""

    schema: Any
    message: bytes
    max_rows: float
    """A batch with more rows probably has more than `_SMALL` bytes."""
    row_bytes: int
    """The bytes of the numbers and offsets in one row, or -1 if it has other types."""
    texts: list[int]
    """The positions of the columns with offsets."""
    is_flat: bool
    """No column has children, so only nulls can hide data."""


# The schemas that were written last. Threads replace the whole tuple.
_recent: tuple[_Written, ...] = ()


@functools.cache
def _options() -> Any:
    """Without explicit options, variables of the environment could select an old format."""
    return sys.modules["pyarrow"].ipc.IpcWriteOptions()


def write(value: Any) -> Any:
    """Copies a batch or a table into a buffer. Its columns may be views of arrays that the program will change."""
    global _recent
    pyarrow, schema = sys.modules["pyarrow"], value.schema
    is_new_batch = type(value) is pyarrow.RecordBatch
    for known in _recent if is_new_batch else ():
        if known.schema.equals(schema, True):
            if (rows := value.num_rows) <= known.max_rows:
                size = rows * known.row_bytes
                for at in known.texts if rows and size > 0 else ():
                    size += 4 + struct.unpack_from("i", value.column(at).buffers()[1], 4 * rows)[0]
                # With a bitmap or with further rows, the buffers are larger.
                if value.get_total_buffer_size() != size:
                    # At this size, a copy is the quickest way to leave other rows behind.
                    is_plain = known.is_flat and not any([it.null_count for it in value.columns])
                    value = pyarrow.concat_batches([value]) if is_plain else trim(value)
                return _native.copy_of([known.message, value.serialize(), _END])
            is_new_batch = False
            break

    pieces = _Pieces()
    writer = pyarrow.RecordBatchStreamWriter(pyarrow.PythonFile(pieces, "w"), schema, options=_options())
    writer.write(trim(value))
    writer.close()
    stream = _native.copy_of(pieces.written)

    if is_new_batch and len(stream) <= _SMALL and value.num_rows and (message := _lone_schema(stream)):
        types = schema.types
        if not any(map(refers, types)):
            texts = [at for at, it in enumerate(types) if is_text(it)]
            widths = [it.byte_width for it in types if has_width(it)] + [4] * len(texts)
            row_bytes = sum(widths) if len(widths) == len(types) else -1
            is_flat = not any(it.num_fields for it in types)
            known = _Written(schema, message, _SMALL * value.num_rows / len(stream), row_bytes, texts, is_flat)
            _recent = (known, *_recent[: _SCHEMAS - 1])
    return stream


def with_schema(items: Any) -> Any:
    """Gives a `RecordBatchReader` without batches an empty one, which carries its schema. Other items stay."""
    is_reader = isinstance(items, getattr(sys.modules.get("pyarrow"), "RecordBatchReader", ()))
    return _at_least_one(items) if is_reader else items


def _at_least_one(reader: Any) -> Iterator[Any]:
    is_empty = True
    for batch in reader:
        is_empty = False
        yield batch
    if is_empty:
        pyarrow = sys.modules["pyarrow"]
        yield pyarrow.RecordBatch.from_arrays(
            [pyarrow.nulls(0, it) for it in reader.schema.types], schema=reader.schema
        )


def _lone_schema(stream: Any) -> bytes | None:
    """Checks a stream. Returns the message of its schema if that may be cached, and only one batch follows it.

    Extension types are left out, because two that differ may compare as equal, and a program may register one later.
    """
    message = _native.check_arrow(stream, _MAX_SCHEMA)
    return None if message is None or b"ARROW:extension:" in message else message


@functools.lru_cache(maxsize=_SCHEMAS)
def _parse_schema(message: bytes) -> tuple[Any, bool]:
    """The schema, and whether pyarrow's own validation takes linear time for one batch of it."""
    pyarrow = sys.modules["pyarrow"]
    schema = pyarrow.ipc.read_schema(pyarrow.py_buffer(message))
    return schema, is_quick(schema.types, 1)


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
        schema = _lone_schema(stream)
        buffer = pyarrow.py_buffer(stream)
        if buffer.address % _ALIGNMENT:
            buffer = pyarrow.py_buffer(_native.copy_of([stream]))

        parsed, is_flat = (None, False) if schema is None else _parse_schema(schema)
        if kind is pyarrow.Table:
            value = pyarrow.RecordBatchStreamReader(pyarrow.BufferReader(buffer)).read_all()
        elif schema is None:
            value = _only_batch(list(pyarrow.RecordBatchStreamReader(pyarrow.BufferReader(buffer))))
        else:
            value = pyarrow.ipc.read_record_batch(buffer.slice(len(schema)), parsed)

        if is_flat:
            value.validate(full=True)
        else:
            validate(value, buffer.size)
    except (pyarrow.ArrowException, OSError, ValueError) as error:
        raise Malformed(f"the data of Arrow is refused: {error!s:.500}") from None
    return value


def _only_batch(batches: list[Any]) -> Any:
    if len(batches) != 1:
        raise ValueError(f"it has {len(batches)} batches, which only a Table can hold")
    return batches[0]
