"""Times callers that make steps back to back.

A caller is an endless generator. It makes one step for each item, checks the answers, and yields how many calls or
messages it has completed.
"""

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from .driver import on_each_line, say, wait_for_the_end


class Steps:
    """What one caller has done since this object was made."""

    def __init__(self, seconds: float):
        self.count = 0
        self.times: list[float] = []
        self._now = time.perf_counter()
        self._end = self._now + seconds

    def record(self, count: int) -> bool:
        """Records the step that ends now, and returns false when the time is up."""
        began, self._now = self._now, time.perf_counter()
        self.count += count
        self.times.append(self._now - began)
        return self._now < self._end


class Measurement:
    """The clocks of a client, and its part of the conversation with the driver."""

    def __init__(self) -> None:
        self._asked = threading.Event()
        self._began = self._cpu_before = 0.0
        on_each_line(self._asked.set)

    def begin(self) -> None:
        """Reports that the warm-up is over, and waits for the driver's signal."""
        say("ready")
        self._asked.wait()
        self._began, self._cpu_before = time.perf_counter(), time.process_time()

    def finish(self, callers: Sequence[Steps]) -> None:
        """Reports the timing, and keeps the connections open until the process ends."""
        seconds, cpu_seconds = time.perf_counter() - self._began, time.process_time() - self._cpu_before
        times = sorted(took for steps in callers for took in steps.times)
        count, p99 = sum(steps.count for steps in callers), times[len(times) * 99 // 100]
        say({"count": count, "seconds": seconds, "p99_us": p99 * 1e6, "cpu_seconds": cpu_seconds})
        wait_for_the_end()


def measure(callers: Sequence[Iterator[int]], seconds: float) -> None:
    """Measures blocking callers. A lone one runs on the main thread, and several get a thread each."""

    def run(caller: Iterator[int], seconds: float) -> Steps:
        steps = Steps(seconds)
        while steps.record(next(caller)):
            pass
        return steps

    threads = ThreadPoolExecutor(len(callers))

    def run_all(seconds: float) -> list[Steps]:
        if len(callers) == 1:
            return [run(callers[0], seconds)]
        return list(threads.map(run, callers, [seconds] * len(callers)))

    measurement = Measurement()
    run_all(seconds / 4)
    measurement.begin()
    measurement.finish(run_all(seconds))


async def measure_async(callers: Sequence[AsyncIterator[int]], seconds: float) -> None:
    """Measures callers on asyncio, each as a task."""

    async def run(caller: AsyncIterator[int], seconds: float) -> Steps:
        steps = Steps(seconds)
        while steps.record(await anext(caller)):
            pass
        return steps

    measurement = Measurement()
    await asyncio.gather(*(run(caller, seconds / 4) for caller in callers))
    measurement.begin()
    measurement.finish(await asyncio.gather(*(run(caller, seconds) for caller in callers)))
