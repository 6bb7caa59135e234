"""Written against release b3e077ae. Never edit it. `python services.py ADDRESS...` serves, and prints where."""

import asyncio
import contextlib
import sys
from collections.abc import Iterator

import numpy as np
import pydantic

import ucrpc


class Cat(pydantic.BaseModel):
    lives: int


class Dog(pydantic.BaseModel):
    tricks: list[str]


class Patch(pydantic.BaseModel):
    name: str = "none"
    top_k: int = pydantic.Field(1, alias="topK")
    pet: Cat | Dog | None = None


def new_state(value):
    return {f"layers.{n}": np.full(10_000, value, "float32") for n in range(8)}


class Engine:
    def __init__(self):
        self.state = new_state(0)
        self.step = None
        self._lock = asyncio.Lock()

    @contextlib.asynccontextmanager
    async def _guard(self, method: str, cx: ucrpc.Context):
        async with self._lock:
            try:
                yield
            except BaseException:
                if cx.has_written:
                    self.step = None
                raise

    async def _arrays(self):
        await asyncio.sleep(0)
        return {"state": self.state}

    def load(self, step: int, state: dict[str, np.ndarray]) -> None:
        if step < 0:
            raise ucrpc.InvalidArgument("no such step")
        assert all((it == step).all() for it in self.state.values())
        self.step = step

    async def weights(self) -> dict[str, np.ndarray]:
        if self.step is None:
            raise ucrpc.PermissionDenied("no whole model is loaded")
        return self.state

    def patch(self, patch: Patch) -> Patch:
        return patch

    def tokens(self, count: pydantic.PositiveInt) -> Iterator[int]:
        return iter(range(count))


page = np.zeros(10_000)
cache = ucrpc.Service("depot.Cache", typed=True)


@cache.method(into=lambda: {"pages": {"first": page}}, exact_into=True)
async def put(pages: dict[str, np.ndarray]) -> tuple[float, float]:
    before = float(page[0])
    await asyncio.sleep(0.002)
    return before, float(page[-1])


def server(addresses):
    engine = Engine()
    service = ucrpc.Service.of(engine, "depot.Engine", into={"load": engine._arrays}, exact_into=True)

    def guard(method, cx):
        return engine._guard(method, cx) if "Engine" in method else contextlib.nullcontext()

    return ucrpc.Server(addresses, service, cache, workers=4, interceptors=[guard])


if __name__ == "__main__":
    with server(sys.argv[1:]) as running:
        print(*running.addresses, flush=True)
        sys.stdin.read()
