"""No call succeeds on arrays that a failed load has left partly written."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any

import numpy as np
import pytest
from support import PATIENCE, listen_address
from test_ownership import NAME, break_off, model, steps_in

import ucrpc
from ucrpc._arrays._dtypes import Array


class Engine:
    def __init__(self) -> None:
        self.state = model(1)
        self.prompt = np.zeros(1)

    def load(self, step: int, state: dict[str, Array]) -> None:
        if step < 0:
            raise ucrpc.InvalidArgument("this step is refused")

    def load_layer(self, name: str, layer: Array) -> None:
        pass

    def steps(self) -> set[int]:
        return steps_in(self.state)

    async def awaited_steps(self) -> set[int]:
        return self.steps()

    async def follow(self) -> AsyncIterator[set[int]]:
        while True:
            yield self.steps()
            await asyncio.sleep(0.001)

    def predict(self, prompt: Array) -> set[int]:
        return self.steps()


@contextlib.contextmanager
def serving(is_partial: bool = False, is_fresh: bool = False) -> Iterator[tuple[str, Any]]:
    engine = Engine()
    into: Any = {
        "load": lambda: {"state": model(0) if is_fresh else engine.state},
        "load_layer": lambda name: {"layer": engine.state[name]},
        "predict": lambda: {"prompt": engine.prompt},
    }
    service = ucrpc.Service.of(engine, NAME, into=into, partial_into=is_partial)
    with ucrpc.Server(listen_address("tcp"), service) as server:
        yield server.address, ucrpc.Channel(server.address, timeout=PATIENCE).proxy(Engine, NAME)


def damage(address: str) -> None:
    asyncio.run(break_off(ucrpc.AsyncChannel(address, timeout=PATIENCE), 2))


def assert_is_out_of_service(remote: Any) -> None:
    for call in (remote.steps, remote.awaited_steps, remote.follow, lambda: remote.predict(np.ones(1))):
        with pytest.raises(ucrpc.Unavailable, match=r"Engine/load has failed.*partial_into=True"):
            call()


@pytest.mark.parametrize("failure", ["transfer", "handler"])
def test_a_failed_load_stops_the_service_until_the_next_succeeds(failure: str) -> None:
    with serving() as (address, remote):
        with pytest.raises(ucrpc.InvalidArgument, match="int64"):
            remote.load(2, model(2, "int64"))
        running = remote.follow()
        assert next(running) == remote.steps() == {1}

        if failure == "transfer":
            damage(address)
        else:
            with pytest.raises(ucrpc.InvalidArgument, match="refused"):
                remote.load(-1, model(2))
        assert_is_out_of_service(remote)
        with pytest.raises(ucrpc.Unavailable):
            list(running)

        remote.load(3, model(3))
        assert remote.steps() == remote.predict(np.ones(1)) == {3}


def test_loads_of_parts_must_cover_all_of_the_damage() -> None:
    with serving() as (address, remote):
        damage(address)
        for name, layer in model(3).items():
            assert_is_out_of_service(remote)
            remote.load_layer(name, layer)
        assert remote.steps() == {3}


def test_a_load_into_new_memory_replaces_the_failed_one() -> None:
    with serving(is_fresh=True) as (address, remote):
        damage(address)
        remote.load(3, model(3))
        assert remote.steps() == {1}


def test_partial_writes_can_be_declared_harmless() -> None:
    with serving(is_partial=True) as (address, remote):
        damage(address)
        assert remote.steps() == {1, 2}
