"""Arrow's batches and tables, each as one stream of Arrow's IPC format. `docs/internals/wire-format.md` has the rules.

pyarrow is never imported here. A program that has one of its values or annotations has done that.
"""

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from .. import _native
from . import _device
from ._arrow_check import lacks_text_buffer, validate, validator_for
from ._dtypes import ARROW, Array
from ._layout import Malformed

# The IPC format aligns its buffers to so many bytes from the start of the stream.
_ALIGNMENT = 8

# Writing or reading a schema takes a good part of a small batch's time. So each side keeps this many schemas, whose
# messages have at most `_MAX_SCHEMA` bytes.
_SCHEMAS = 8
_MAX_SCHEMA = 64 << 10
# A schema with this text is not kept. Extension types that differ may compare as equal, and a program may register one
# later.
_EXTENSION = b"ARROW:extension:"
# pandas describes its columns in the metadata of a schema.
_CATEGORICAL = b'"categorical"'

# Before this version, a cast of short texts to views leaves a buffer out, and exporting the result crashes the process.
# That is Arrow's issue 49740.
_EXPORTS_ALL_VIEWS = 25


def is_arrow(kind: Any) -> bool:
    """Returns true for the classes `RecordBatch` and `Table`."""
    pyarrow = sys.modules.get("pyarrow")
    return kind is getattr(pyarrow, "RecordBatch", ()) or kind is getattr(pyarrow, "Table", ())


@functools.lru_cache(maxsize=1)
def _major(version: str) -> int:
    return int(version.partition(".")[0])


def check_version() -> None:
    """pyarrow is no dependency, so pip does not check its version. Old ones unpickle the types that a peer names."""
    version = sys.modules["pyarrow"].__version__
    if _major(version) < 21:
        raise TypeError(f"Arrow's data needs pyarrow 21 or newer, not {version}: run pip install --upgrade pyarrow")


# The schemas that were written last, with their messages. Threads replace the whole tuple.
_recent: tuple[tuple[Any, bytes], ...] = ()


def write(value: Any) -> Any:
    """Copies what the rows of a batch or a table show into a buffer. The program may change its columns afterwards."""
    message = _message_of(value.schema)
    stream = _write(value, message)
    if _CATEGORICAL not in message or not (names := _lost_categories(value, stream)):
        return stream

    if type(value) is sys.modules["pyarrow"].Table:
        # Each chunk from Parquet has its own dictionary, and another chunk may use what it does not.
        for at, field in enumerate(value.schema):
            if field.name in names:
                # Together, the categories may be too many for the type of the indices.
                with contextlib.suppress(sys.modules["pyarrow"].ArrowInvalid):
                    value = value.set_column(at, field, value.column(at).unify_dictionaries())
        names = _lost_categories(value, stream := _write(value, message))
    if names:
        raise Malformed(
            f"the column {names[0]!r:.80} would lose its unused categories, and get other codes: "
            "send them all with cat.as_ordered(), or only the values with astype(str)"
        )
    return stream


def _write(value: Any, message: bytes) -> Any:
    pyarrow = sys.modules["pyarrow"]
    batches = [value] if type(value) is pyarrow.RecordBatch else value.to_batches()
    if _major(pyarrow.__version__) < _EXPORTS_ALL_VIEWS and any(
        lacks_text_buffer(column) for it in batches for column in it.columns
    ):
        batches = _with_all_buffers(value)
    if "torch" in sys.modules and _device.started_devices():
        _wait_if_pinned(batches)
    return _native.write_arrow(message, batches)


def _wait_if_pinned(batches: list[Any]) -> None:
    """A column may be a view of pinned memory that a GPU has yet to fill."""
    buffers = (it for batch in batches for column in batch.columns for it in column.buffers())
    if any(it is not None and _device.is_pinned(it.address, it.address + it.size) for it in buffers):
        _device.synchronize(_device.current_streams())


def _lost_categories(value: Any, stream: Any) -> list[str]:
    """The categoricals of pandas that have fewer categories in `stream`.

    pandas counts the categories to the type, and programs take their codes as labels. So unused ones may not be
    dropped. Nor may they travel, because they can be the texts of other rows.
    """
    pyarrow, described = sys.modules["pyarrow"], value.schema.pandas_metadata or {}
    names = {it.get("field_name") for it in described.get("columns", ()) if it.get("pandas_type") == "categorical"}
    batches = [value] if type(value) is pyarrow.RecordBatch else value.to_batches()
    sent = pyarrow.Table.from_batches(batches, value.schema)
    written = pyarrow.ipc.open_stream(pyarrow.py_buffer(stream)).read_all()
    return [
        field.name
        for field, given, ours, theirs in zip(sent.schema, value.columns, sent.columns, written.columns, strict=True)
        if field.name in names and not getattr(field.type, "ordered", True)
        if _categories(theirs) < _categories(ours) or _has_categories_without_rows(given)
    ]


def _has_categories_without_rows(column: Any) -> bool:
    """Returns true if an empty chunk has a dictionary of its own, from which pandas also takes categories."""
    chunks = getattr(column, "chunks", ())
    first = next(filter(len, chunks), None)
    return first is not None and any(not it.dictionary.equals(first.dictionary) for it in chunks if not len(it))


def _categories(column: Any) -> int:
    return sum(len(it.dictionary) for it in column.chunks if len(it))


def _with_all_buffers(value: Any) -> list[Any]:
    """Copies the batches through pyarrow's own writer, which makes an empty buffer of a missing one."""
    pyarrow = sys.modules["pyarrow"]
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, value.schema) as writer:
        writer.write(value)
    return list(pyarrow.ipc.open_stream(sink.getvalue()))


def _message_of(schema: Any) -> bytes:
    global _recent
    for known, message in _recent:
        if known.equals(schema, True):
            return message
    message = bytes(schema.serialize())
    if len(message) <= _MAX_SCHEMA and _EXTENSION not in message and not any(map(_hides_fields, schema.types)):
        _recent = ((schema, message), *_recent[: _SCHEMAS - 1])
    return message


def _hides_fields(kind: Any) -> bool:
    """Returns true if a dictionary's values have fields. Comparing two schemas ignores the metadata of those."""
    if isinstance(kind, sys.modules["pyarrow"].DictionaryType):
        return bool(kind.value_type.num_fields)
    return any(_hides_fields(kind.field(at).type) for at in range(kind.num_fields))


def with_schema(items: Any) -> Any:
    """Gives a `RecordBatchReader` without batches an empty one, which carries its schema. Other items stay."""
    if is_arrow(type(items)):
        raise TypeError("a stream would iterate over the columns of this value: pass [batch], or table.to_batches()")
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


@functools.lru_cache(maxsize=_SCHEMAS)
def _parse_schema(message: bytes) -> tuple[Any, Callable[[Any, int], None]]:
    """The schema, or `None` if it must not be kept, and the function that validates one batch of it."""
    if _EXTENSION in message:
        return None, validate
    pyarrow = sys.modules["pyarrow"]
    schema = pyarrow.ipc.read_schema(pyarrow.py_buffer(message))
    return schema, validator_for(schema.types)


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
        # This is the message of the schema, if only one batch follows it.
        message = _native.check_arrow(stream, _MAX_SCHEMA) or b""
        buffer = pyarrow.py_buffer(stream)
        if buffer.address % _ALIGNMENT:
            buffer = pyarrow.py_buffer(_native.copy_of([stream]))

        schema, check = _parse_schema(message) if message else (None, validate)
        if schema is not None:
            value = pyarrow.ipc.read_record_batch(buffer.slice(len(message)), schema)
        elif kind is pyarrow.Table:
            value = pyarrow.RecordBatchStreamReader(pyarrow.BufferReader(buffer)).read_all()
        else:
            value = _only_batch(list(pyarrow.RecordBatchStreamReader(pyarrow.BufferReader(buffer))))
        check(value, len(stream))
        if type(value) is not kind:
            value = kind.from_batches([value])
    except (pyarrow.ArrowException, OSError, ValueError) as error:
        raise Malformed(f"the data of Arrow is refused: {error!s:.500}") from None
    return value


def _only_batch(batches: list[Any]) -> Any:
    if len(batches) != 1:
        raise ValueError(f"it has {len(batches)} batches, which only a Table can hold")
    return batches[0]
