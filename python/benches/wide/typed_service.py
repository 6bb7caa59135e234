"""The typed service, which has a method for each kind of value."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np

from .job import Job, Kind, Op


@dataclass
class Point:
    x: float
    y: float


@dataclass
class Record:
    id: int
    name: str
    at: Point
    tags: list[str]
    active: bool


class Functions:
    def records(self, value: list[Record]) -> list[Record]:
        return value

    def dicts(self, value: list[dict[str, Any]]) -> list[dict[str, Any]]:
        return value

    def lists(self, value: list[list[int]]) -> list[list[int]]:
        return value

    def floats(self, value: list[float]) -> list[float]:
        return value

    def strings(self, value: list[str]) -> list[str]:
        return value

    def text(self, value: str) -> str:
        return value

    def blob(self, value: bytes) -> bytes:
        return value

    def blobs(self, value: list[bytes]) -> list[bytes]:
        return value

    def array(self, value: np.ndarray) -> np.ndarray:
        return value

    def arrays(self, value: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
        return value

    def tokens(self, count: int, length: int) -> Iterator[str]:
        token = "t" * length
        for _ in range(count):
            yield token

    def frames(self, count: int, length: int) -> Iterator[np.ndarray]:
        frame = np.ones(length, np.float32)
        for _ in range(count):
            yield frame


ECHOES = {
    Kind.RECORDS: "records",
    Kind.DICTS: "dicts",
    Kind.MODELS: "models",
    Kind.LISTS: "lists",
    Kind.FLOATS: "floats",
    Kind.WORDS: "strings",
    Kind.LINES: "strings",
    Kind.TEXT: "text",
    Kind.BYTES: "blob",
    Kind.BLOBS: "blobs",
    Kind.ARRAY: "array",
    Kind.ARRAYS: "arrays",
}
STREAMS = {Kind.TEXT: "tokens", Kind.ARRAY: "frames"}


def interface(job: Job) -> type[object]:
    """The class that has the job's method."""
    if job.kind is Kind.MODELS:
        from .typed_models import Models

        return Models
    return Functions


def method_name(job: Job) -> str:
    return (STREAMS if job.op is Op.DOWN else ECHOES)[job.kind]
