"""A stream's end counts for its server, and an idle timeout ends one that hangs."""

import asyncio
import math
import threading
import time
from collections.abc import AsyncIterator
from typing import Any

import numpy as np
import pytest
from support import PATIENCE

import ucrpc


def worker(is_dead: bool = False, cancelled: threading.Event | None = None) -> ucrpc.Service:
    service = ucrpc.Service("test.Worker")

    @service.method
    async def tokens(pause: float) -> AsyncIterator[int]:
        yield 1
        if is_dead:
            raise ucrpc.Unavailable("the engine is dead")
        try:
            await asyncio.sleep(pause)
        except asyncio.CancelledError:
            if cancelled is not None:
                cancelled.set()
            raise
        yield 2

    @service.method
    def slow_sum(values: np.ndarray[Any, Any]) -> int:
        time.sleep(0.2)
        return int(values.sum())

    return service


def test_an_idle_timeout_ends_a_stream_that_hangs() -> None:
    cancelled = threading.Event()
    with ucrpc.Server("auto://127.0.0.1:0", worker(cancelled=cancelled), workers=1) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        # On a busy machine, a short timeout may end the stream before its first token.
        received: list[int] = []
        idle_timeout = 0.05
        while not received and idle_timeout < PATIENCE:
            with pytest.raises(ucrpc.DeadlineExceeded, match="idle_timeout"):
                received.extend(channel.stream("test.Worker/tokens", idle_timeout=idle_timeout)(pause=PATIENCE))
            idle_timeout *= 2
        assert received == [1]
        assert cancelled.wait(PATIENCE)


def test_a_channels_idle_timeout_applies_only_to_streams_without_their_own() -> None:
    with ucrpc.Server("auto://127.0.0.1:0", worker(), workers=1) as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE, idle_timeout=0.01)
        with pytest.raises(ucrpc.DeadlineExceeded, match="idle_timeout"):
            list(channel.stream("test.Worker/tokens")(pause=PATIENCE))

        assert list(channel.stream("test.Worker/tokens", idle_timeout=math.inf)(pause=0.2)) == [1, 2]
        # A call of this size travels on a stream.
        assert channel.bind("test.Worker/slow_sum")(values=np.ones(80 << 20, "u1")) == 80 << 20


def test_a_server_whose_streams_fail_is_ejected() -> None:
    with (
        ucrpc.Server("auto://127.0.0.1:0", worker(), workers=1) as sound,
        ucrpc.Server("auto://127.0.0.1:0", worker(is_dead=True), workers=1) as dead,
    ):
        channel = ucrpc.Channel(f"list://{sound.address},{dead.address}", timeout=PATIENCE, balance="rr")
        tokens = channel.stream("test.Worker/tokens")
        failures = 0
        for _ in range(200):
            try:
                assert list(tokens(pause=0)) == [1, 2]
            except ucrpc.Unavailable:
                failures += 1
        assert 0 < failures < 50
