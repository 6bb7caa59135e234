"""What the driver tells a process, and what a client reports."""

import dataclasses
import time
from collections.abc import Callable, Sequence

from turns import cpu_time
from wide.driver import say, wait_for_the_end
from wide.timing import Steps


@dataclasses.dataclass(frozen=True)
class Job:
    module: str
    library: str
    """Either ucrpc or a peer. The docstring of the module lists its peers and variants."""
    variant: str = ""
    count: int = 0
    size: int = 0
    scheme: str = "auto"
    """The scheme of ucrpc's addresses."""
    seconds: float = 0
    target: str = "127.0.0.1:0"
    server_pid: int | None = None

    @property
    def address(self) -> str:
        return f"{self.scheme}://{self.target}"

    @property
    def has_server(self) -> bool:
        return self.library != "local"


@dataclasses.dataclass(frozen=True)
class Figures:
    """The times are in us. The CPU times are for one unit of the row."""

    rate: float
    cpu: float
    client_cpu: float
    latency: float


class Window:
    """The clocks of both processes, from the creation of this object until `close`."""

    def __init__(self, job: Job):
        self._server_pid = job.server_pid
        self._start = self._end = self._read()

    def _read(self) -> tuple[float, float, float]:
        return time.perf_counter(), time.process_time(), cpu_time(self._server_pid) if self._server_pid else 0

    def close(self) -> None:
        self._end = self._read()

    def report(self, units: float, latencies: Sequence[float]) -> None:
        """Gives the figures to the driver, which then ends this process."""
        seconds, client, server = (end - start for start, end in zip(self._start, self._end, strict=True))
        median = sorted(latencies)[len(latencies) // 2]
        figures = Figures(units / seconds, (client + server) / units * 1e6, client / units * 1e6, median * 1e6)
        say(dataclasses.asdict(figures))
        wait_for_the_end()


def repeat(step: Callable[[], object], seconds: float) -> list[float]:
    """Makes steps back to back for `seconds`, but at least three, and returns their times."""
    steps = Steps(seconds)
    while True:
        step()
        if not steps.record(1) and steps.count >= 3:
            return steps.times


def measure(job: Job, step: Callable[[], object]) -> tuple[Window, list[float]]:
    """Warms up, and then times steps back to back."""
    repeat(step, job.seconds / 4)
    window = Window(job)
    times = repeat(step, job.seconds)
    window.close()
    return window, times
