"""Arrow's batches and tables in typed services."""

import asyncio
import dataclasses
import decimal
import functools
import os
import random
import re
import struct
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pydantic
import pytest
from support import PATIENCE, listen_address, run_script

import ucrpc
from ucrpc import _native
from ucrpc._arrays import _arrow, _arrow_check, _layout

WORDS = ["a", None, "ü", "longer than twelve bytes", "a"]
MIXED = pa.record_batch(
    {
        "number": pa.array([1, None, 3, 4, 5], pa.int16()),
        "flag": [True, False, None, True, True],
        "text": WORDS,
        "view": pa.array(WORDS, pa.string_view()),
        "category": pa.array(WORDS).dictionary_encode(),
        "nested": [[{"x": 1.5, "tags": ["a"]}], None, [], [{"x": None, "tags": None}], [None]],
        "map": pa.array([[("k", 1)], [], None, [("a", 2), ("b", None)], []], pa.map_(pa.string(), pa.int8())),
        "price": [decimal.Decimal("1.25"), None, None, None, decimal.Decimal("-3.00")],
        "time": pa.array(range(5), pa.timestamp("s", "UTC")),
        "tensor": pa.FixedShapeTensorArray.from_numpy_ndarray(np.arange(20).reshape(5, 2, 2)),
    },
    metadata={"source": "test"},
)
LARGE = pa.record_batch({"x": np.arange(1 << 17)})
BATCHES = [MIXED, MIXED.slice(1, 3), MIXED.slice(5), LARGE, LARGE.slice(3, 1000)]
# Each chunk has a dictionary of its own.
CHUNKED = pa.table({"category": pa.chunked_array([pa.array(it).dictionary_encode() for it in (["a"], ["b", "c"])])})
TABLES = [pa.Table.from_batches([MIXED, MIXED.slice(2)]), CHUNKED, pa.Table.from_batches([], MIXED.schema)]


@dataclasses.dataclass
class Shard:
    mask: np.ndarray[Any, Any]
    rows: pa.RecordBatch | None


class Model(pydantic.BaseModel, arbitrary_types_allowed=True):
    table: pa.Table


def is_received(batch: Any) -> bool:
    """Returns true if the first column lies in read-only memory. A copy of NumPy's or pyarrow's would be writable."""
    return not batch.column(0).buffers()[1].is_mutable


class Data:
    def batch(self, value: pa.RecordBatch) -> pa.RecordBatch:
        return value

    def table(self, value: pa.Table) -> pa.Table:
        return value

    def model(self, value: Model) -> Model:
        return value

    def array(self, value: np.ndarray[Any, Any]) -> None: ...

    def is_in_place(self, value: pa.RecordBatch) -> bool:
        address = ucrpc.context().views["value"].ctypes.data
        return bool(address % 8 or 0 < value.column(0).buffers()[1].address - address < 1024)

    def batches(self, values: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        yield from values

    async def tables(self, values: AsyncIterator[pa.Table]) -> AsyncIterator[pa.Table]:
        async for value in values:
            yield value

    def shards(self, values: Iterable[Shard]) -> Iterator[Shard]:
        yield from values

    def count(self, values: Iterable[pa.RecordBatch]) -> int:
        return sum(it.num_rows for it in values if is_received(it))

    def scan(self, count: int) -> Iterator[pa.RecordBatch]:
        reader: Iterator[Any] = pa.RecordBatchReader.from_batches(MIXED.schema, [MIXED] * count)
        return reader

    def reuse(self) -> Iterator[pa.RecordBatch]:
        column = np.zeros(1 << 14)
        for value in range(20):
            column[:] = value
            yield pa.record_batch({"x": column})


@pytest.fixture(scope="module")
def channel(transport: str) -> Iterator[ucrpc.Channel]:
    with (
        ucrpc.Server(listen_address(transport), ucrpc.Service.of(Data(), "test.Data")) as server,
        ucrpc.Channel(server.address, timeout=PATIENCE) as it,
    ):
        yield it


def assert_same(received: Iterable[Any], sent: list[Any]) -> None:
    for ours, theirs in zip(received, sent, strict=True):
        assert type(ours) is type(theirs) and ours.schema.equals(theirs.schema, check_metadata=True)
        # A dictionary loses the values that no row uses, and `equals` would compare those.
        assert ours.equals(theirs) or ours.to_pydict() == theirs.to_pydict()


def ipc(value: Any, **options: Any) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, value.schema, options=pa.ipc.IpcWriteOptions(**options)) as writer:
        writer.write(value)
    return bytes(sink.getvalue())


def replaced(data: bytes, old: bytes, new: bytes) -> bytes:
    assert data.count(old) == 1
    return data.replace(old, new)


@pytest.mark.usefixtures("size")
def test_arguments_and_results_keep_everything(channel: ucrpc.Channel) -> None:
    remote = channel.proxy(Data, "test.Data")
    assert_same(map(remote.batch, BATCHES), BATCHES)
    assert_same(map(remote.table, TABLES), TABLES)
    assert_same([remote.model(Model(table=CHUNKED)).table], [CHUNKED])


def test_streams_keep_everything(channel: ucrpc.Channel) -> None:
    remote: Any = channel.proxy(Data, "test.Data")
    assert_same(remote.batches(BATCHES), BATCHES)
    assert_same(remote.tables(TABLES), TABLES)

    # After a mask of 3 bytes, the batch is not aligned.
    shards = list(remote.shards(Shard(np.ones(it, bool), None if it == 1 else MIXED) for it in (0, 1, 3)))
    assert_same([shards[0].rows, shards[2].rows], [MIXED] * 2)
    assert [(it.mask.sum(), it.mask.flags.writeable) for it in shards] == [(0, True), (1, True), (3, True)]
    assert shards[2].rows.column(0).buffers()[1].address % 8 == 0


def test_a_reader_without_batches_sends_its_schema(channel: ucrpc.Channel) -> None:
    remote = channel.proxy(Data, "test.Data")
    assert_same(remote.scan(0), [MIXED.slice(5)])
    assert_same(remote.scan(2), [MIXED] * 2)
    assert_same(remote.batches(pa.RecordBatchReader.from_batches(MIXED.schema, [])), [MIXED.slice(5)])


def test_one_batch_in_place_of_a_stream_names_the_remedy(channel: ucrpc.Channel) -> None:
    with pytest.raises(TypeError, match="to_batches"):
        channel.proxy(Data, "test.Data").count(MIXED)


def test_arrow_on_asyncio(transport: str) -> None:
    async def main() -> None:
        async with (
            ucrpc.AsyncServer(listen_address(transport), ucrpc.Service.of(Data(), "test.Data")) as server,
            ucrpc.AsyncChannel(server.address, timeout=PATIENCE) as channel,
        ):
            remote: Any = channel.proxy(Data, "test.Data")
            assert_same([await remote.batch(MIXED)], [MIXED])
            assert_same([it async for it in remote.tables(remote.tables(TABLES))], TABLES)
            assert await remote.count([MIXED, LARGE]) == MIXED.num_rows + LARGE.num_rows

    asyncio.run(main())


def test_the_receiver_makes_no_copy(channel: ucrpc.Channel) -> None:
    remote = channel.proxy(Data, "test.Data")
    assert remote.is_in_place(LARGE)
    assert is_received(remote.batch(LARGE)) and is_received(next(remote.batches([LARGE])))
    assert is_received(next(remote.shards([Shard(np.ones(8, bool), LARGE)])).rows)

    buffer = _arrow.write(LARGE)
    offset = _arrow.read(pa.RecordBatch, buffer).column(0).buffers()[1].address - pa.py_buffer(buffer).address
    assert 0 < offset < 1024


def test_schemas_that_differ_a_little_are_not_confused(channel: ucrpc.Channel) -> None:
    plain = pa.record_batch({"x": [[1]]})
    fields = [plain.schema[0].with_metadata({"unit": "m"}), pa.field("x", pa.list_(pa.field("other", pa.int64())))]
    similar = [plain, plain.replace_schema_metadata({"epoch": "1"}), *(plain.cast(pa.schema([it])) for it in fields)]
    similar += [pa.record_batch({"x": pa.array([it]).dictionary_encode()}) for it in "ab"]
    assert_same(channel.proxy(Data, "test.Data").batches(similar * 3), similar * 3)


def test_a_generator_may_reuse_the_memory_of_a_batch(channel: ucrpc.Channel) -> None:
    batches = list(channel.proxy(Data, "test.Data").reuse())
    assert [set(it["x"].to_numpy()) for it in batches] == [{it} for it in range(20)]


def test_an_item_is_an_empty_message_with_a_stream_of_the_ipc_format(channel: ucrpc.Channel) -> None:
    sent = [ucrpc.Attached(b"", ipc(it)) for it in BATCHES]
    messages, streams = zip(*channel.open("test.Data/batches", sent).with_attachments(), strict=True)
    assert set(messages) == {b""}
    assert_same([batch for it in streams for batch in pa.ipc.open_stream(it.tobytes())], BATCHES)


def test_a_call_by_name_sends_a_batch_and_gets_its_bytes(channel: ucrpc.Channel) -> None:
    assert_same(pa.ipc.open_stream(channel.bind("test.Data/batch")(value=MIXED).tobytes()), [MIXED])


def test_values_that_do_not_fit_are_refused(channel: ucrpc.Channel) -> None:
    remote = channel.proxy(Data, "test.Data")
    with pytest.raises(ucrpc.InvalidArgument, match="2 batches, which only a Table can hold"):
        remote.batch(CHUNKED)
    with pytest.raises(ucrpc.InvalidArgument, match="got Arrow's data"):
        remote.array(MIXED)
    with pytest.raises(ucrpc.InvalidArgument, match="does not fit"):
        remote.batch(np.ones(8, np.uint8))
    with pytest.raises(TypeError, match="cannot have a second one"):
        remote.count([ucrpc.Attached(MIXED, b"x")])


def repeated_names() -> bytes:
    """A schema whose 200 fields all refer to one long name."""
    names = ["x" * 20_000, *[f"{it:03}" for it in range(199)]]
    data = bytearray(pa.schema([(it, pa.int8()) for it in names]).serialize())
    long, *short = (data.index(struct.pack("<I", len(it)) + it.encode() + b"\0") for it in names)
    for target in short:
        at = next(at for at in range(target - 4, 0, -4) if at + struct.unpack_from("<I", data, at)[0] == target)
        struct.pack_into("<I", data, at, long - at)
    return bytes(data)


def numbers(*values: int, form: str = "q") -> bytes:
    return struct.pack(f"<{len(values)}{form}", *values)


STRINGS = ipc(pa.record_batch({"text": ["abc", "defg"]}))
GROWING = pa.chunked_array([pa.array(it).dictionary_encode() for it in (["a"], ["a", "b"])])
CATEGORIES = pa.DictionaryArray.from_arrays([0, 1000], ["a"], safe=False)
VIEWS = ipc(pa.record_batch({"view": pa.array(["x" * 20, "y"], pa.string_view())}))
MALFORMED = {
    "[Oo]ffset": replaced(STRINGS, numbers(0, 3, 7, form="i"), numbers(0, 1 << 30, 7, form="i")),
    "Invalid UTF8": replaced(STRINGS, b"abc", b"a\xffc"),
    "out of bounds": ipc(pa.RecordBatch.from_arrays([CATEGORIES], ["category"])),
    "[Dd]ictionar": bytes(CHUNKED.schema.serialize()) + bytes(CHUNKED.to_batches()[0].serialize()),
    "no stream of the IPC format": STRINGS[:-20],
    "goes on after its end": STRINGS + bytes(8),
    "is compressed": ipc(LARGE, compression="zstd"),
    "compressed: write": ipc(CHUNKED, compression="lz4"),
    "version 5": ipc(LARGE, metadata_version=pa.ipc.MetadataVersion.V4),
    "delta of a dictionary": ipc(pa.table({"category": GROWING}), emit_dictionary_deltas=True),
    "more bytes than their message": replaced(STRINGS, numbers(16, 7), numbers(0, 24)),
    "more buffers than it has": replaced(VIEWS, struct.pack("<IqI", 1, 1, 0), struct.pack("<IqI", 1, 1 << 30, 0)),
    "repeats the same parts": repeated_names(),
}


@pytest.mark.parametrize("reason", MALFORMED)
def test_malformed_data_fails_the_call(channel: ucrpc.Channel, reason: str) -> None:
    data = MALFORMED[reason]
    with pytest.raises(ucrpc.InvalidArgument, match=reason):
        channel.upload("test.Data/count", [ucrpc.Attached(b"", data)])

    metadata = {"ucrpc-arrays": f'[["value","arrow",[{len(data)}]]]'}
    with pytest.raises(ucrpc.InvalidArgument, match=reason):
        channel.call("test.Data/table", b'{"value":{"$array":"value"}}', attachment=data, metadata=metadata)


@pytest.mark.parametrize("dropped", [[], ["category", "tensor"]], ids=["whole", "with a cached schema"])
def test_damaged_data_is_refused_or_safe_to_use(dropped: list[str]) -> None:
    whole, draw, refused = ipc(MIXED.drop_columns(dropped)), random.Random(0), 0
    for _ in range(3000):
        data = bytearray(whole)
        data[draw.randrange(len(data))] = draw.choice([0, 1, 0x7F, 0x80, 0xFF, draw.randrange(256)])
        try:
            batch = _arrow.read(pa.RecordBatch, _native.copy_of([data]))
        except _layout.Malformed:
            refused += 1
        else:
            pa.concat_batches([batch, batch]).validate(full=True)
    assert 0 < refused < 3000


ROWS = 1000
MAILS = [f"customer-{it:04}@example.org" for it in range(ROWS)]
STEPS = pa.array(range(ROWS + 1), pa.int32())
LEAVES = {
    "string": pa.array(MAILS),
    "large": pa.array(MAILS, pa.large_string()),
    "view": pa.array(MAILS, pa.string_view()),
    "dictionary": pa.array(MAILS).dictionary_encode(),
    "dictionary of views": pa.DictionaryArray.from_arrays(STEPS[:ROWS], pa.array(MAILS, pa.string_view())),
}
ZEROS = pa.array([0] * ROWS, pa.int8())
NESTINGS: dict[str, Callable[[Any], Any]] = {
    "alone": lambda it: it,
    "list": lambda it: pa.ListArray.from_arrays(STEPS, it),
    "list view": lambda it: pa.ListViewArray.from_arrays(STEPS[:ROWS], [1] * ROWS, it),
    "fixed list": lambda it: pa.FixedSizeListArray.from_arrays(it, 1),
    "struct": lambda it: pa.StructArray.from_arrays([ZEROS, it, it], ["a", "b", "c"]),
    "map": lambda it: pa.MapArray.from_arrays(STEPS, STEPS[:ROWS], it),
    "dense union": lambda it: pa.UnionArray.from_dense(ZEROS, STEPS[:ROWS], [it, ZEROS]),
    "sparse union": lambda it: pa.UnionArray.from_sparse(ZEROS, [it, ZEROS]),
    "runs": lambda it: pa.RunEndEncodedArray.from_arrays(STEPS[1:], it),
    "extension": lambda it: pa.ExtensionArray.from_storage(pa.opaque(it.type, "mail", "test"), it),
    "dictionary": lambda it: pa.DictionaryArray.from_arrays(STEPS[:ROWS], pa.StructArray.from_arrays([it], ["a"])),
}


def mails_in(stream: Any) -> set[int]:
    return {int(it) for it in re.findall(rb"customer-(\d{4})", bytes(stream))}


@pytest.mark.parametrize("nesting", NESTINGS)
@pytest.mark.parametrize("leaf", LEAVES)
def test_a_slice_carries_only_its_own_rows(leaf: str, nesting: str) -> None:
    whole = pa.record_batch({"x": NESTINGS[nesting](LEAVES[leaf])})
    # The second batch of a schema may be written with a schema from the cache.
    for rows in ([7], [8], [], range(3, 900), range(ROWS)):
        sent = whole.slice(min(rows, default=5), len(rows))
        stream = _arrow.write(sent)
        assert mails_in(stream) == set(rows) and len(stream) < 2500 + 120 * len(rows)
        assert_same([_arrow.read(pa.RecordBatch, stream)], [sent])

    table = pa.Table.from_batches([whole.slice(900, 2), whole.slice(7, 1)])
    stream = _arrow.write(table)
    assert mails_in(stream) == {7, 900, 901}
    assert_same([_arrow.read(pa.Table, stream)], [table])


@pytest.mark.parametrize("nesting", NESTINGS)
def test_an_ordered_dictionary_stays_whole(nesting: str) -> None:
    """pandas joins the dictionaries of chunks in the order in which it meets their values."""
    scale = pa.DictionaryArray.from_arrays(STEPS[:ROWS], MAILS, ordered=True)
    whole = pa.record_batch({"x": NESTINGS[nesting](scale)})
    for sent in (whole.slice(900, 2), whole.slice(7, 1), whole.slice(7, 0)):
        stream = _arrow.write(sent)
        got = _arrow.read(pa.RecordBatch, stream)
        assert mails_in(stream) == set(range(ROWS))
        assert_same([got], [sent])
        assert nesting != "alone" or got.equals(sent)


def test_a_categorical_of_pandas_keeps_its_codes_or_is_refused() -> None:
    described = '{"columns": [{"field_name": "label", "pandas_type": "categorical"}]}'
    labels = pa.DictionaryArray.from_arrays([1, 0, 2, 2], ["cat", "dog", "fox"])
    whole = pa.record_batch(
        {"label": labels, "mail": pa.array(MAILS[:4]).dictionary_encode()}, metadata={"pandas": described}
    )
    chunks = [whole.slice(0, 1), whole.slice(1, 0), whole.slice(1, 2)]
    own = chunks[2].set_column(0, "label", pa.DictionaryArray.from_arrays([0, 2], ["cat", "dog", "fox"]))
    for sent in (whole.slice(0, 3), pa.Table.from_batches(chunks), pa.Table.from_batches([chunks[0], own])):
        stream = _arrow.write(sent)
        assert mails_in(stream) == {0, 1, 2}
        assert _arrow.read(pa.Table, stream)["label"].combine_chunks().equals(labels[:3])

    empty = whole.slice(0, 0).set_column(0, "label", pa.DictionaryArray.from_arrays(labels.indices[:0], ["ant"]))
    for sent in (
        whole.slice(2),
        pa.Table.from_batches([whole, whole]).slice(2, 3),
        pa.Table.from_batches([empty, whole]),
    ):
        with pytest.raises(ValueError, match=r"'label' would lose its unused categories.*as_ordered"):
            _arrow.write(sent)


@pytest.mark.parametrize("nesting", NESTINGS)
def test_views_from_a_cast_of_short_texts_arrive(nesting: str) -> None:
    """Exporting them crashes a pyarrow before 25, which the job `oldest` has."""
    views = pa.array([str(it) for it in range(ROWS)]).cast(pa.string_view())
    whole = pa.record_batch({"x": NESTINGS[nesting](views), "mail": LEAVES["view"]})
    for sent in (whole.slice(7, 1), pa.Table.from_batches([whole]).slice(7, 1)):
        stream = _arrow.write(sent)
        assert mails_in(stream) == {7}
        assert_same([_arrow.read(type(sent), stream)], [sent])


@pytest.mark.parametrize("nesting", [it for it in NESTINGS if it != "extension"])
def test_an_extension_type_arrives_with_any_storage(nesting: str) -> None:
    sent = pa.record_batch({"x": NESTINGS["extension"](NESTINGS[nesting](LEAVES["string"]))})
    assert_same([_arrow.read(pa.RecordBatch, _arrow.write(sent))], [sent])


def test_a_field_inside_a_dictionary_keeps_its_own_metadata() -> None:
    for unit in (b"m", b"km"):
        values = pa.array([{"a": 1}], pa.struct([pa.field("a", pa.int8(), metadata={"unit": unit})]))
        lists = pa.ListArray.from_arrays([0, 1], pa.DictionaryArray.from_arrays([0], values))
        got = _arrow.read(pa.RecordBatch, _arrow.write(pa.record_batch({"x": lists})))
        assert got.schema[0].type.value_type.value_type[0].metadata == {b"unit": unit}


HIDDEN = np.arange(ROWS) % 3 == 1
MASKS: dict[str, Callable[[Any], Any]] = {
    "struct": lambda it: pa.StructArray.from_arrays([it], ["a"], mask=pa.array(HIDDEN)),
    "required": lambda it: pa.StructArray.from_arrays(
        [it], fields=[pa.field("a", it.type, False)], mask=pa.array(HIDDEN)
    ),
    "list": lambda it: pa.ListArray.from_arrays(STEPS, it, mask=pa.array(HIDDEN)),
    "large list": lambda it: pa.LargeListArray.from_arrays(STEPS.cast("int64"), it, mask=pa.array(HIDDEN)),
    "list view": lambda it: pa.ListViewArray.from_arrays(STEPS[:ROWS], [1] * ROWS, it, mask=pa.array(HIDDEN)),
    "fixed list": lambda it: pa.FixedSizeListArray.from_arrays(it, 1, mask=pa.array(HIDDEN)),
    "map": lambda it: pa.MapArray.from_arrays(STEPS, STEPS[:ROWS], it, mask=pa.array(HIDDEN)),
    "sparse union": lambda it: pa.UnionArray.from_sparse(pa.array(HIDDEN.astype("int8")), [it, ZEROS]),
}
FIXED = pa.array([it.encode() for it in MAILS], pa.binary(25))


def masked(leaf: Any) -> Any:
    """Only the bitmap changes, as in `pyarrow.array(values, mask=...)`."""
    buffers = [pa.array(~HIDDEN).buffers()[1], *leaf.buffers()[1:]]
    if isinstance(leaf, pa.DictionaryArray):
        return pa.DictionaryArray.from_buffers(leaf.type, ROWS, buffers, leaf.dictionary)
    return pa.Array.from_buffers(leaf.type, ROWS, buffers)


def assert_hidden(column: Any) -> None:
    # pyarrow 24 and older misread the nulls in a slice of a sparse union, so the expected rows come from the whole.
    whole, expected = pa.record_batch({"x": column}), column.to_pylist()
    for rows in (range(ROWS), range(2, 30), range(2, 30), range(1, 2)):
        sent = whole.slice(rows[0], len(rows))
        for value in (sent, pa.Table.from_batches([sent])):
            stream = _arrow.write(value)
            assert mails_in(stream) == {it for it in rows if not HIDDEN[it]}
            got = _arrow.read(type(value), stream)
            assert got.schema.equals(value.schema, check_metadata=True)
            assert got.equals(value) or got["x"].to_pylist() == expected[rows.start : rows.stop]


@pytest.mark.parametrize("nesting", NESTINGS)
def test_nothing_travels_under_a_null_or_in_an_unselected_slot(nesting: str) -> None:
    for number, leaf in enumerate([*LEAVES.values(), FIXED]):
        assert_hidden(NESTINGS[nesting](masked(leaf)))
        for mask in list(MASKS.values())[slice(None) if os.environ.get("UCRPC_LONG") else slice(number % 3, None, 3)]:
            assert_hidden(mask(NESTINGS[nesting](leaf)))
    for mask in MASKS.values():
        assert_hidden(NESTINGS[nesting](mask(LEAVES["string"])))


@pytest.mark.parametrize(
    "kind",
    [pa.bool_(), pa.int8(), pa.float16(), pa.float64(), pa.timestamp("s"), pa.month_day_nano_interval()],
    ids=str,
)
def test_the_bytes_of_a_batch_do_not_depend_on_its_hidden_numbers(kind: Any) -> None:
    def written(hidden: int, rows: int) -> bytes:
        is_hidden = HIDDEN | (np.arange(ROWS) >= rows)
        data = np.where(is_hidden, hidden, 1).astype("uint8")
        data = np.packbits(data > 0, bitorder="little") if kind == pa.bool_() else np.repeat(data, kind.byte_width)
        column = masked(pa.Array.from_buffers(kind, ROWS, [None, pa.py_buffer(data)]))
        return bytes(_arrow.write(pa.record_batch({"x": column}).slice(0, rows)))

    for rows in (ROWS, 997, 3):
        assert written(0, rows) == written(7, rows) == written(0, rows)


def test_a_field_that_is_not_nullable_gets_no_nulls() -> None:
    for leaf in (*LEAVES.values(), NESTINGS["struct"](FIXED), NESTINGS["list"](FIXED)):
        batch = _arrow.read(pa.RecordBatch, _arrow.write(pa.record_batch({"x": MASKS["required"](leaf)})))
        assert batch["x"].field(0).null_count == 0


def views_of(text: bytes, ranges: Sequence[tuple[int, int] | None]) -> Any:
    def view(start: int, length: int) -> bytes:
        part = text[start : start + min(length, 12)]
        return struct.pack("<i4sii", length, part, 0, start) if length > 12 else struct.pack("<i12s", length, part)

    valid = pa.array([it is not None for it in ranges]).buffers()[1]
    views = pa.py_buffer(b"".join(view(*it or (0, len(text))) for it in ranges))
    return pa.Array.from_buffers(pa.string_view(), len(ranges), [valid, views, pa.py_buffer(text)])


def test_filtered_rows_and_the_numbers_after_a_slice_stay_behind() -> None:
    text = "".join(MAILS).encode()
    scattered = views_of(text, [(25 * 9, 25), None, (25 * 2, 50), (25 * 3, 25), (0, 5)])
    lists = pa.ListViewArray.from_arrays([9, 2, 3], [1, 2, 1], LEAVES["string"])
    for column in (scattered, lists, LEAVES["dictionary"].take([9, None, 3, 2])):
        stream = _arrow.write(sent := pa.record_batch({"x": column}))
        assert mails_in(stream) == {2, 3, 9}
        assert_same([_arrow.read(pa.RecordBatch, stream)], [sent])

    salaries = pa.record_batch({"salary": [1, 2, 0x0123456789ABCDEF]})
    for sent in (salaries.slice(0, 2), salaries.slice(1, 1), pa.table(salaries).slice(0, 2)):
        assert numbers(0x0123456789ABCDEF) not in bytes(_arrow.write(sent))


def test_shared_parts_travel_once_and_are_validated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[int] = []
    check = _arrow_check._Checker.check

    def counting(self: Any, chunks: list[Any]) -> None:
        checked.append(sum(map(len, chunks)))
        check(self, chunks)

    monkeypatch.setattr(_arrow_check._Checker, "check", counting)
    for nesting in ("alone", "struct"):
        checked.clear()
        table = pa.Table.from_batches(pa.table({"x": NESTINGS[nesting](LEAVES["dictionary"])}).to_batches(10))
        stream = _arrow.write(table)
        assert _arrow.read(pa.Table, stream).equals(table)
        assert bytes(stream).count(b"customer-0007") <= 2 and sum(checked) <= 3 * ROWS

    # Reading each of these views would take hours.
    text = "ü".encode() * (4 << 20)
    shared = pa.record_batch({"x": views_of(text, [(2 * it, len(text) - 2 * it) for it in range(100_000)] * 5)})
    stream = _arrow.write(shared)
    assert len(stream) < 3 * len(text)
    assert _arrow.read(pa.RecordBatch, stream)["x"][99_999].as_py() == text[199_998:].decode()


def is_valid(check: Callable[[], object]) -> bool:
    try:
        check()
    except (pa.ArrowException, OSError, ValueError):
        return False
    return True


def test_views_of_shared_text_are_valid_if_arrow_says_so() -> None:
    draw, verdicts = random.Random(0), []
    for _ in range(400):
        text = b"".join(draw.choices([b"a", "ü".encode(), "€".encode(), b"\xff"], [200, 20, 20, 1], k=150))
        ranges = [(draw.randrange(20), draw.choice([3, 130])) for _ in range(2)]
        batch = pa.record_batch({"x": views_of(text, [*ranges, None] * 20)})
        verdicts.append(is_valid(functools.partial(batch.validate, full=True)))
        assert is_valid(functools.partial(_arrow.read, pa.RecordBatch, ipc(batch))) == verdicts[-1]
    assert 50 < sum(verdicts) < 350


@pytest.mark.parametrize("kind", [pa.string_view(), pa.binary_view()], ids=str)
def test_damaged_views_get_the_verdict_of_arrow(kind: Any) -> None:
    words = ["ü€", None, "twelve bytes", "", "€" * 5, "more than twelve ü", None, "x" * 13]
    whole, verdicts = ipc(pa.record_batch({"x": pa.array(words, kind)})), []
    # These places reach from the end of the text back to the number of nulls in the metadata.
    for at in range(len(whole) - 208, len(whole) - 8):
        for byte in (0, 1, 13, 0x80, 0xFF):
            data = whole[:at] + bytes([byte]) + whole[at + 1 :]
            verdicts.append(is_valid(lambda: pa.ipc.open_stream(data).read_all().validate(full=True)))  # noqa: B023
            assert is_valid(functools.partial(_arrow.read, pa.Table, data)) == verdicts[-1], (at, byte)
    assert 100 < sum(verdicts) < 900


@pytest.mark.parametrize("nesting", NESTINGS)
def test_damaged_dictionaries_and_views_pass_only_if_arrow_accepts_them(nesting: str) -> None:
    draw, refused = random.Random(0), 0
    for leaf in ("view", "dictionary"):
        whole = bytes(_arrow.write(pa.record_batch({"x": NESTINGS[nesting](LEAVES[leaf])}).slice(3, 4)))
        for _ in range(200):
            data = bytearray(whole)
            data[-draw.randrange(9, 400)] = draw.choice([0, 1, 0x7F, 0xFF])
            try:
                batch = _arrow.read(pa.RecordBatch, _native.copy_of([data]))
            except _layout.Malformed:
                refused += 1
            else:
                batch.validate(full=True)
    assert 0 < refused < 400


def test_pyarrow_is_not_imported_for_a_peers_data() -> None:
    run_script("""
        import sys, ucrpc
        service = ucrpc.Service("test.Any")
        @service.method
        def size(value) -> int:
            return len(value)
        with ucrpc.Server("tcp://127.0.0.1:0", service) as server, ucrpc.Channel(server.address, timeout=60) as channel:
            metadata = {"ucrpc-arrays": '[["x","arrow",[8]]]'}
            reply = channel.call("test.Any/size", b'{"value":{"$array":"x"}}', attachment=bytes(8), metadata=metadata)
        assert reply.message == b"8" and "pyarrow" not in sys.modules
    """)
