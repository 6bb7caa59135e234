"""The task of a process. `benches/wide/src/workload.rs` explains the fields and the members of the enums."""

import json
from dataclasses import dataclass
from enum import Enum
from typing import Self


class Library(Enum):
    PROTO = "Proto"
    GRPCIO = "Grpcio"
    TYPED = "Typed"
    PYZMQ = "Pyzmq"


class Op(Enum):
    ECHO = "Echo"
    DOWN = "Down"
    UP = "Up"
    PING_PONG = "PingPong"
    CHURN = "Churn"


class Kind(Enum):
    BYTES = "Bytes"
    TEXT = "Text"
    RECORDS = "Records"
    FLOATS = "Floats"
    BLOBS = "Blobs"
    DICTS = "Dicts"
    MODELS = "Models"
    WORDS = "Words"
    LINES = "Lines"
    LISTS = "Lists"
    ARRAY = "Array"
    ARRAYS = "Arrays"


@dataclass(frozen=True)
class Job:
    is_server: bool
    library: Library
    targets: list[str]
    seconds: float
    op: Op
    kind: Kind
    len: int
    blob_len: int
    messages: int
    callers: int
    fails: bool
    metadata: bool
    asyncio: bool

    @classmethod
    def parse(cls, role: str) -> Self:
        """Reads the JSON of the Rust type `Role`."""
        [(side, job)] = json.loads(role).items()
        workload = job["workload"]
        return cls(
            is_server=side == "Server",
            library=Library(job["library"]["Python"]),
            targets=job["targets"],
            seconds=job["millis"] / 1000,
            op=Op(workload["op"]),
            kind=Kind(workload["kind"]),
            len=workload["len"],
            blob_len=workload["blob_len"],
            messages=workload["messages"],
            callers=workload["callers"],
            fails=workload["work"] == "Fail",
            metadata=workload["metadata"],
            asyncio=workload["asyncio"],
        )
