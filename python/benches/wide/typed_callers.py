"""The values and the callers of the typed service. `timing` describes what a caller is."""

import itertools
import os
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np

from .job import Job, Kind, Op
from .typed_service import Point, Record

# One of this many answers is compared in full, beginning with the first. The others must have the right length.
FULL_CHECKS = 64


def _tags(index: int) -> list[str]:
    return ["gold", f"zone-{index % 17}"]


def _value(job: Job) -> Any:
    items = range(job.len)
    match job.kind:
        case Kind.RECORDS:
            return [Record(i, f"customer {i}", Point(i + 0.25, i * 3.5), _tags(i), True) for i in items]
        case Kind.DICTS:
            return [
                {"id": i, "name": f"customer {i}", "at": {"x": i + 0.25, "y": i * 3.5}, "tags": _tags(i)} for i in items
            ]
        case Kind.MODELS:
            from .typed_models import Customer

            return [Customer(id=i, name=f"customer {i}", tags=_tags(i)) for i in items]
        case Kind.LISTS:
            return [list(range(i, i + 16)) for i in items]
        case Kind.FLOATS:
            return [i * 0.37 for i in items]
        case Kind.WORDS:
            return [f"word number {i}" for i in items]
        case Kind.LINES:
            return [f"Zeile {i}: schöne Grüße aus München, 你好世界\n" for i in items]
        case Kind.TEXT:
            line = 'A line of "text", naïve.\n'
            return (line * (job.len // len(line) + 1))[: job.len]
        case Kind.BYTES:
            return os.urandom(job.len)
        case Kind.BLOBS:
            return [os.urandom(job.blob_len) for _ in items]
        case Kind.ARRAY:
            return np.arange(job.len, dtype=np.float32)
        case Kind.ARRAYS:
            return {f"layer.{i}": np.full(64, i, np.float32) for i in items}


def _are_equal(kind: Kind, got: Any, sent: Any) -> bool:
    if kind is Kind.ARRAYS:
        return got.keys() == sent.keys() and all(np.array_equal(got[name], sent[name]) for name in sent)
    return bool(np.array_equal(got, sent) if kind is Kind.ARRAY else got == sent)


def caller(job: Job, method: Callable[..., Any]) -> Iterator[int]:
    """Returns the caller of a job. `method` takes the arguments of the service's method, and calls the server."""
    return _reading(job, method) if job.op is Op.DOWN else _echoing(job, method)


def _echoing(job: Job, method: Callable[[Any], Any]) -> Iterator[int]:
    sent = _value(job)
    for step in itertools.count():
        got = method(sent)
        assert len(got) == len(sent) and (step % FULL_CHECKS or _are_equal(job.kind, got, sent)), "an answer is wrong"
        yield 1


def _reading(job: Job, method: Callable[[int, int], Iterable[Any]]) -> Iterator[int]:
    length = job.len
    last = "t" if job.kind is Kind.TEXT else 1
    while True:
        intact = sum(1 for item in method(job.messages, length) if item[length - 1] == last)
        assert intact == job.messages, "a stream has the wrong number of intact messages"
        yield intact
