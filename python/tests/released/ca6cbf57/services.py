"""Written against release ca6cbf57. Never edit it. `python services.py ADDRESS...` serves, and prints where."""

import asyncio
import contextlib
import dataclasses
import datetime
import enum
import sys
import threading
import uuid
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple, Protocol, TypedDict

import numpy as np
import pydantic
from numpy.typing import NDArray

import ucrpc


class Mode(enum.Enum):
    GREEDY = "greedy"
    BEAM = "beam"


class Span(NamedTuple):
    start: int
    end: int | None


class Usage(TypedDict):
    spans: list[Span]


@dataclasses.dataclass
class Sampling:
    mode: Mode
    bias: dict[int, float]
    stop: tuple[bytes, ...] = ()


class Format(pydantic.BaseModel, extra="forbid"):
    layout: dict[str, Any] | None = pydantic.Field(None, alias="schema")
    strict: bool = False


class Prompt(pydantic.BaseModel, extra="forbid"):
    text: str
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    temperature: float = 1.0
    formats: list[Format] = []
    tenant: str = pydantic.Field("public", exclude=True)

    @pydantic.field_validator("text")
    @classmethod
    def strip(cls, text):
        return text.strip()


Mixed = tuple[Sampling, Usage, frozenset[int], datetime.date, Path, Literal["a", "b"], float]


class Interface(Protocol):
    def mixed(self, value: Mixed) -> Mixed: ...
    def prompts(self, prompt: Prompt, count: int) -> Iterator[Prompt]: ...


class Engine:
    """Its model has more than 10,000 arrays, so it travels in pieces."""

    def __init__(self):
        self.state = new_state(0)
        self.step = None

    def _begin_load(self):
        self.step = None
        return {"state": self.state}

    def load(self, step: int, state: dict[str, np.ndarray]) -> bool:
        self.step = step
        return all(state[name] is array for name, array in self.state.items())

    def weights(self) -> dict[str, np.ndarray]:
        return self.state

    def mixed(self, value: Mixed) -> Mixed:
        return value

    def prompt(self, prompt: Prompt) -> Prompt:
        return prompt

    def prompts(self, prompt: Prompt, count: int) -> Iterator[Prompt]:
        return iter([prompt] * count)

    def anything(self, value: Any) -> Any:
        return value

    def total(self, batch: Mapping[str, Sequence[float]], scale: NDArray[np.float32]) -> float:
        return sum(map(sum, batch.values())) * scale[0]

    async def who(self) -> tuple[str | None, str]:
        return ucrpc.context().identity, threading.current_thread().name

    async def rows(self, x: np.ndarray) -> AsyncIterator[np.ndarray]:
        for row in x:
            await asyncio.sleep(0)
            yield row


def new_state(value):
    return {f"layers.{n}": np.full(2, value, "float32") for n in range(10_001)}


pages = np.zeros((4, 10_000))
cache = ucrpc.Service("depot.Cache", typed=True)


@cache.method(into=lambda ids: {"kv": [pages[it] for it in ids]})
def put(ids: list[int], kv: list[np.ndarray]) -> list[float]:
    return pages[:, 0].tolist()


def authenticate(credentials: bytes, cx: ucrpc.Context) -> str:
    if credentials != b"token":
        raise ucrpc.Unauthenticated("unknown token")
    return "ada"


@contextlib.contextmanager
def guard(method: str, cx: ucrpc.Context):
    if "refuse" in cx.metadata:
        raise ucrpc.PermissionDenied(method)
    yield


def all_services():
    engine = Engine()
    whole = ucrpc.Service.of(engine, "depot.Engine", into={"load": engine._begin_load})
    return whole, ucrpc.Service.of(target=engine, name="depot.Narrow", interface=Interface), cache


if __name__ == "__main__":
    with ucrpc.Server(sys.argv[1:], *all_services(), authenticator=authenticate, interceptors=[guard]) as server:
        print(*server.addresses, flush=True)
        sys.stdin.read()
