"""Draws Arrow's types and rows. A stream has the same rows, and its bytes depend on nothing that those do not show."""

import decimal
import itertools
import os
import random
import struct
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from ucrpc._arrays import _arrow

SEEDS = 10_000 if os.environ.get("UCRPC_LONG") else 400
FIXED = [pa.int8(), pa.uint16(), pa.int32(), pa.int64(), pa.binary(3), pa.binary(0), pa.month_day_nano_interval()]
TEXTS = [pa.string(), pa.large_string(), pa.binary(), pa.large_binary(), pa.string_view(), pa.binary_view()]
NESTED = ["struct", "fixed list", "list", "large list", "list view", "sparse", "dense", "runs", "dictionary"]


class Builder:
    """Two builders with one `seed` make equal arrays. They differ in all data that no row shows, by their `secret`."""

    def __init__(self, seed: int, secret: int):
        self._draw = random.Random(seed)
        self._secret = secret

    def array(self, shown: list[bool], depth: int, is_dictionary: bool = False) -> Any:
        """A slice of a longer array. Each of its rows that is not `shown` has secrets."""
        before, after = (self._draw.choice([0, 0, 1, 8, 11]) for _ in range(2))
        rows = [False] * before + shown + [False] * after
        ways = ["fixed", "text", "text", "bool", "null", "decimal", *(NESTED * 2 if depth else ())]
        way = self._draw.choice([it for it in ways if not (is_dictionary and it == "dictionary")])
        share = self._draw.choice([0, 0, 0.2, 0.9])
        valid = [self._draw.random() >= share for _ in rows]
        whole = self._whole(way, rows, valid, depth - 1)
        return whole.slice(before, len(shown))

    def _whole(self, way: str, rows: list[bool], valid: list[bool], depth: int) -> Any:
        draw, count = self._draw, len(rows)
        shown = [row and is_valid for row, is_valid in zip(rows, valid, strict=True)]
        numbers = [[self._secret, draw.randrange(100)][it] for it in shown]

        def made(kind: Any, *buffers: Any, **children: Any) -> Any:
            # Whether a row is null is a secret too, unless it is shown.
            bits = [is_valid if row else self._secret % 2 == 0 for row, is_valid in zip(rows, valid, strict=True)]
            bitmap = pa.array(bits, pa.bool_()).buffers()[1]
            return pa.Array.from_buffers(kind, count, [bitmap, *buffers], **children)

        def buffer(values: Any, dtype: str) -> Any:
            return pa.py_buffer(np.array(values, dtype))

        if way == "null":
            return pa.nulls(count)
        if way == "fixed":
            kind = draw.choice(FIXED)
            return made(kind, buffer(np.repeat(numbers, kind.byte_width), "uint8"))
        if way in ("bool", "decimal", "text"):
            texts = [f"ü{it:03}" * draw.randrange(5) for it in numbers]
            decimals = draw.choice([pa.decimal32, pa.decimal64, pa.decimal128, pa.decimal256])(5)
            values, kind = {
                "bool": ([it % 2 == 1 for it in numbers], pa.bool_()),
                "decimal": (list(map(decimal.Decimal, numbers)), decimals),
                "text": (texts, draw.choice(TEXTS)),
            }[way]
            return made(kind, *pa.array(values, kind).buffers()[1:])

        if way == "struct":
            children = [self.array(shown, depth) for _ in "ab"]
            return made(pa.struct(zip("ab", [it.type for it in children], strict=True)), children=children)
        if way == "fixed list":
            size = draw.randrange(3)
            child = self.array(np.repeat(shown, size).tolist(), depth)
            return made(pa.list_(child.type, size), children=[child])
        if way in ("list", "large list"):
            sizes = [draw.randrange(3) for _ in rows]
            child = self.array([it for it, size in zip(shown, sizes, strict=True) for _ in range(size)], depth)
            maker, dtype = (pa.list_, "int32") if way == "list" else (pa.large_list, "int64")
            return made(maker(child.type), buffer([0, *itertools.accumulate(sizes)], dtype), children=[child])
        if way == "list view":
            starts, sizes = ([draw.randrange(limit) for _ in rows] for limit in (count + 1, 3))
            used = {
                start + at for it, start, size in zip(shown, starts, sizes, strict=True) if it for at in range(size)
            }
            child = self.array([it in used for it in range(count + 3)], depth)
            return made(pa.list_view(child.type), buffer(starts, "int32"), buffer(sizes, "int32"), children=[child])
        if way == "dictionary":
            size, dtype = draw.choice([1, 3, 120, 1000]), draw.choice(["int16", "uint16", "int32", "int64"])
            indices = [[self._secret % size, draw.randrange(size)][it] for it in shown]
            used = set(itertools.compress(indices, shown))
            values = self.array([it in used for it in range(size)], depth if size < 100 else 0, is_dictionary=True)
            return pa.DictionaryArray.from_arrays(made(pa.from_numpy_dtype(dtype), buffer(indices, dtype)), values)
        return self._without_bitmap(way, rows, depth)

    def _without_bitmap(self, way: str, rows: list[bool], depth: int) -> Any:
        choices = [self._draw.randrange(2) for _ in rows]
        # A row shares the value of the one before it if its step is zero.
        places = list(itertools.accumulate(self._draw.choice([0, 1, 1]) for _ in rows))
        if way == "runs":
            runs = [
                [row for _, row in it] for _, it in itertools.groupby(zip(places, rows, strict=True), lambda it: it[0])
            ]
            ends = pa.array(itertools.accumulate(map(len, runs)), pa.int32())
            return pa.RunEndEncodedArray.from_arrays(ends, self.array(list(map(any, runs)), depth))

        places = places if way == "dense" else list(range(len(rows)))
        used = set(itertools.compress(zip(choices, places, strict=True), rows))
        size = len(rows) + (way == "dense")
        children = [self.array([(at, it) in used for it in range(size)], depth) for at in range(2)]
        codes = pa.array([[5, 2][it] for it in choices], pa.int8())
        if way == "dense":
            return pa.UnionArray.from_dense(codes, pa.array(places, pa.int32()), children, type_codes=[5, 2])
        return pa.UnionArray.from_sparse(codes, children, type_codes=[5, 2])


def table_for(seed: int, secret: int) -> Any:
    draw, builder = random.Random(seed), Builder(seed, secret)
    shown = [True] * draw.choice([0, 1, 5, 70, 150])
    batch = pa.record_batch([builder.array(shown, 2) for _ in "ab"], names=["a", "b"])
    cut = draw.randrange(len(shown) + 1)
    return pa.Table.from_batches(draw.choice([[batch], [batch.slice(cut), batch.slice(0, cut)]]))


def test_a_stream_has_its_rows_and_depends_on_nothing_else() -> None:
    for seed in range(SEEDS):
        table, twin = table_for(seed, 100), table_for(seed, 101)
        stream = bytes(_arrow.write(table))
        assert stream == bytes(_arrow.write(twin)), f"seed {seed}"

        got = _arrow.read(pa.Table, stream)
        got.validate(full=True)
        assert got.schema == table.schema and got.to_pydict() == table.to_pydict(), f"seed {seed}"


@pytest.mark.parametrize(
    "kind",
    [
        *(pa.uint8(), pa.int16(), pa.uint32(), pa.uint64(), pa.float16(), pa.float32(), pa.float64(), pa.date64()),
        *(pa.time32("s"), pa.time32("ms"), pa.time64("us"), pa.time64("ns"), pa.uuid(), pa.json_(), pa.bool8()),
        *(maker(unit) for maker in (pa.timestamp, pa.duration) for unit in ("s", "ms", "us", "ns")),
        *(pa.date32(), pa.timestamp("ns", "+01:00")),
        *(pa.large_list_view(pa.int8()), pa.struct([]), pa.dictionary(pa.uint8(), pa.string())),
    ],
    ids=str,
)
def test_the_types_that_are_not_drawn_arrive(kind: Any) -> None:
    sent = pa.record_batch({"x": pa.nulls(9, kind), "y": range(9)})
    assert _arrow.read(pa.RecordBatch, _arrow.write(sent)).equals(sent)


def test_memory_that_other_rows_share_hides_nothing() -> None:
    """The buffers have as many bytes as the rows would need, because two columns have one buffer."""
    numbers = pa.array([1, 0x0123456789ABCDEF], pa.int64())
    batch = pa.record_batch({"a": numbers, "b": numbers})
    for sent in (batch.slice(0, 1), batch.slice(0, 1), pa.table(batch).slice(0, 1)):
        assert struct.pack("q", 0x0123456789ABCDEF) not in bytes(_arrow.write(sent))

    text = pa.array(["secret" * 4, "a" * 24, "b" * 24])
    hidden = pa.Array.from_buffers(text.type, 3, [pa.py_buffer(b"\6"), *text.buffers()[1:]])
    for _ in range(2):
        assert b"secret" not in bytes(_arrow.write(pa.record_batch({"a": hidden, "b": hidden})))


@pytest.mark.parametrize(
    ("right", "wrong"),
    [(struct.pack("3i", 0, 3, 7), struct.pack("3i", 0, 3, 200)), (struct.pack("2q", 16, 7), struct.pack("2q", 16, 2))],
    ids=["offset", "buffer"],
)
def test_a_batch_from_a_damaged_file_is_not_read_beyond_its_buffers(right: bytes, wrong: bytes) -> None:
    batch = pa.record_batch({"x": ["abc", "defg"]})
    data = bytes(batch.serialize()).replace(right, wrong) + b"neighbour" * 50
    with pytest.raises(ValueError, match="offsets"):
        _arrow.write(pa.ipc.read_record_batch(pa.py_buffer(data), batch.schema))


def test_an_index_or_a_view_that_is_out_of_bounds_stops_the_sender() -> None:
    view = pa.py_buffer(struct.pack("i4sii", 20, b"aaaa", 0, 1))
    for column in (
        *(pa.DictionaryArray.from_arrays(pa.array([it], pa.int8()), range(300), safe=False) for it in (-1, -128)),
        pa.DictionaryArray.from_arrays([0, 2], ["a", "b"], safe=False),
        pa.Array.from_buffers(pa.string_view(), 1, [None, view, pa.py_buffer(b"a" * 20)]),
    ):
        with pytest.raises(ValueError, match="out of bounds"):
            _arrow.write(pa.record_batch({"x": column}))
